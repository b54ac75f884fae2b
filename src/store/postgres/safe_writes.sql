-- The migration `safe_writes`: version checks for entity states, and commits that always wait for
-- the synchronous standby.
--
-- A function with the same signature as in `functions.sql` replaces the original for released nodes
-- too, and must therefore keep the original's contract.

-- Configures the transaction of a call that writes.
CREATE OR REPLACE FUNCTION tellwire.careful_2(patience text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- The caller may be gone, so the call must not wait for a lock indefinitely.
    PERFORM set_config('lock_timeout', patience, true),
        -- Planning takes longer than writing, so plans are cached. A plan that was made while a
        -- table was small must still look rows up by index when the table is large.
        set_config('plan_cache_mode', 'force_generic_plan', true),
        set_config('enable_seqscan', 'off', true),
        -- The cost penalty of a disabled plan type would trigger JIT compilation.
        set_config('jit', 'off', true),
        -- Only a warning tells the client that its wait for the standby was cancelled.
        set_config('client_min_messages', 'warning', true);
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Returns the outcome of an earlier attempt of the same call, and waits if that attempt is still
-- running. Otherwise registers the call and returns NULL.
--
-- The earlier attempt may have committed locally without reaching the standby. A transaction that
-- writes nothing does not wait for the standby, so the retry updates the row. The retry's commit
-- follows the earlier commit in the WAL, and therefore waits until the standby has both.
CREATE OR REPLACE FUNCTION tellwire.again_2(of_store text, batch bigint)
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    earlier bigint[];
BEGIN
    INSERT INTO tellwire.batches AS it (store, number, time) VALUES (of_store, batch, now())
        ON CONFLICT (store, number) DO UPDATE SET time = excluded.time
        RETURNING it.outcome INTO earlier;
    RETURN earlier;
END $$;

-- Moves the sequence of journal ids past the ids in use. Logical replication copies rows but not
-- sequences. Runs as its owner, because roles that use the store have no grant on the sequence.
CREATE OR REPLACE FUNCTION tellwire.advance_ids_2() RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ids CONSTANT regclass := pg_get_serial_sequence('tellwire.journals', 'id');
    highest CONSTANT bigint := (SELECT max(id) FROM tellwire.journals);
BEGIN
    IF highest > coalesce(pg_sequence_last_value(ids), 0) THEN
        PERFORM setval(ids, highest);
    END IF;
END $$;

-- Creates new journals and formats, in a transaction of their own.
CREATE OR REPLACE FUNCTION tellwire.name_2(new_journals text[], of_formats text[], new_formats text[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    format text;
    first integer;
BEGIN
    PERFORM tellwire.careful_2('5s');
    PERFORM pg_advisory_xact_lock(hashtextextended('tellwire names', 0));
    -- The id is derived from the name, so a cached id stays valid if a failover loses its row.
    FOR format IN SELECT DISTINCT it.name FROM unnest(new_formats) it (name)
        WHERE it.name NOT IN (SELECT label FROM tellwire.formats) ORDER BY it.name LOOP
        first := ('x' || left(encode(sha256(convert_to(format, 'UTF8')), 'hex'), 4))
            ::bit(16)::integer;
        INSERT INTO tellwire.formats (id, name, hashes)
            SELECT (SELECT free & 32767 FROM generate_series(first, first + 32767) free WHERE
                NOT EXISTS (SELECT FROM tellwire.formats it WHERE it.id = free & 32767) LIMIT 1),
                split_part(format, ' ', 1), substring(format FROM ' (.*)');
    END LOOP;
    PERFORM tellwire.advance_ids_2();
    INSERT INTO tellwire.journals (name, format)
        SELECT DISTINCT ON (it.name) it.name, split_part(it.format, ' ', 1)
            FROM unnest(new_journals, of_formats) it (name, format) ORDER BY it.name
        ON CONFLICT (name) DO UPDATE SET format = excluded.format
            WHERE journals.format IS NULL;
    -- A journal's first part holds the records that this store appends itself.
    INSERT INTO tellwire.parts (journal, id, last, time, covered)
        SELECT journal.id, (SELECT value FROM tellwire.about WHERE name = 'id'), 0, 0, 0
            FROM tellwire.journals journal WHERE journal.name = ANY (new_journals)
                AND (SELECT 1 FROM tellwire.parts it WHERE it.journal = journal.id LIMIT 1) IS NULL;
END $$;

-- Registers a follower, creating the journal if necessary, and returns the follower's offset. A new
-- follower gets the row in `done` that `done_by_new` describes.
CREATE OR REPLACE FUNCTION tellwire.follow_2(of_name text, new_follower text)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    of_journal integer;
    last_confirmed bigint;
BEGIN
    PERFORM tellwire.careful_2('5s');
    IF NOT EXISTS (SELECT FROM tellwire.journals it WHERE it.name = of_name) THEN
        PERFORM tellwire.advance_ids_2();
        INSERT INTO tellwire.journals (name) VALUES (of_name) ON CONFLICT (name) DO NOTHING;
    END IF;
    SELECT it.id INTO of_journal FROM tellwire.journals it WHERE it.name = of_name;
    INSERT INTO tellwire.confirmed (journal, follower, number) VALUES (of_journal, new_follower, 0)
        ON CONFLICT DO NOTHING;
    IF FOUND THEN
        INSERT INTO tellwire.done (journal, receiver, last, lacks)
            VALUES (of_journal, new_follower, 0, '{0}') ON CONFLICT DO NOTHING;
    END IF;
    -- An update instead of a read, so that a retry waits for the standby: see `again_2`.
    UPDATE tellwire.confirmed it SET number = it.number
        WHERE it.journal = of_journal AND it.follower = new_follower
        RETURNING it.number INTO last_confirmed;
    RETURN last_confirmed;
END $$;

-- Releases a lease. The row is kept to preserve the fencing token.
CREATE OR REPLACE FUNCTION tellwire.release_2(of_name text, old_holder text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM tellwire.careful_2('2s');
    -- A released lease is written again, so that a retry waits for the standby: see `again_2`.
    UPDATE tellwire.leases it SET until = '-infinity', holder = ''
        WHERE it.name = of_name AND (it.holder = old_holder OR it.until = '-infinity');
END $$;

-- Returns the version of a stored entity state. Must agree with `Version::of` in `entities.rs`.
CREATE OR REPLACE FUNCTION tellwire.version_2(format text, state bytea)
RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT ('x' || left(encode(sha256(convert_to(format, 'UTF8') || decode('00', 'hex') || state),
        'hex'), 16))::bit(64)::bigint & 9223372036854775807 | 1
$$;

-- Commits a batch of writes. Released nodes call the overload in `functions.sql`, which lacks
-- `s_base`. All conditions of a write are evaluated before any of its steps is applied, and a
-- refused write does not affect the others. A batch writes each entity at most once. Rows are
-- looked up one by one, because the cached plan of a join may read a whole index.
--
-- Returns one outcome per write:
--   n >= 0    success; n counts the parked records affected, or the privileges that a probe lacks
--   -1        the record was handled before
--   -2 - n    refused, because the journal's last record or the shard's epoch is n
--   `stale`   refused, because the entity's state is not at the version `s_base`
-- If the batch appends, the outcomes are followed by each journal's last record before the batch.
-- Returns NULL and writes nothing if a journal or a format does not exist yet.
--
-- Journals and entity kinds are indexes into `names`, and formats are indexes into `kinds`. The
-- arrays `a_*` are appends, `n_*` expected record numbers, `h_*` positions of local actors, and
-- `s_*` all other steps.
CREATE OR REPLACE FUNCTION tellwire.write_2(
    of_store text, batch bigint, writes integer, names text[], kinds text[],
    a_write integer[], a_journal integer[], a_format integer[], a_message bytea[],
    n_write integer[], n_journal integer[], n_number bigint[],
    h_write integer[], h_key text[], h_time bigint[], h_number bigint[], h_first boolean[],
    s_write integer[], s_step text[], s_journal integer[], s_name text[], s_number bigint[],
    s_last bigint[], s_time bigint[], s_format bigint[], s_text text[], s_bytes bytea[],
    s_base bigint[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT bigint := tellwire.now_2();
    stale CONSTANT bigint := -9223372036854775808;
    ids integer[];
    formats integer[];
    lasts bigint[];
    times bigint[];
    ends bigint[];
    outcomes bigint[];
    refused integer[] := '{}';
    step record;
    count bigint;
    id integer;
BEGIN
    PERFORM tellwire.careful_2('5s');
    ids := ARRAY(SELECT (SELECT it.id FROM tellwire.journals it WHERE it.name = name.name
            AND (it.format IS NOT NULL OR place <> ALL (a_journal)))
        FROM unnest(names) WITH ORDINALITY name (name, place) ORDER BY place);
    formats := ARRAY(SELECT (SELECT it.id FROM tellwire.formats it WHERE it.label = name.name)
        FROM unnest(kinds) WITH ORDINALITY name (name, place) ORDER BY place);
    IF array_position(formats, NULL) IS NOT NULL
        OR EXISTS (SELECT FROM unnest(a_journal) place WHERE ids[place] IS NULL) THEN
        RETURN NULL;
    END IF;
    outcomes := tellwire.again_2(of_store, batch);
    IF outcomes IS NOT NULL THEN
        RETURN outcomes;
    END IF;
    outcomes := array_fill(0::bigint, ARRAY[writes]);

    -- Rows are locked in the order shards, entities, positions, journals. `DO UPDATE ... WHERE
    -- false` locks an existing row without changing it.
    IF s_step && ARRAY['stay', 'entity'] THEN
        INSERT INTO tellwire.shards (kind, shard, number)
            SELECT DISTINCT names[s.journal], s.last, 0
                FROM unnest(s_step, s_journal, s_last) s (step, journal, last)
                WHERE s.step IN ('stay', 'entity') ORDER BY 1, 2
            ON CONFLICT (kind, shard) DO UPDATE SET number = 0 WHERE false;
        FOR step IN SELECT * FROM unnest(s_write, s_step, s_journal, s_name, s_number, s_last,
                s_time, s_base) WITH ORDINALITY
                s (write, step, journal, key, epoch, shard, slot, base, place)
            WHERE s.step IN ('stay', 'entity') ORDER BY s.place LOOP
            SELECT it.number INTO count FROM tellwire.shards it
                WHERE it.kind = names[step.journal] AND it.shard = step.shard;
            IF count > step.epoch OR count < step.epoch AND step.step = 'entity' THEN
                outcomes[step.write] := -2 - count;
                refused := refused || step.write;
            ELSIF step.step = 'entity' THEN
                SELECT tellwire.version_2(it.format, it.state) INTO count FROM tellwire.entities it
                    WHERE it.kind = names[step.journal] AND it.slot = step.slot
                        AND it.key = step.key FOR NO KEY UPDATE;
                IF coalesce(count, 0) <> step.base THEN
                    outcomes[step.write] := stale;
                    refused := refused || step.write;
                END IF;
            ELSIF count < step.epoch THEN
                -- A claim is the only step of its write, so no later condition can fail.
                UPDATE tellwire.shards it SET number = step.epoch
                    WHERE it.kind = names[step.journal] AND it.shard = step.shard;
            END IF;
        END LOOP;
    END IF;
    IF cardinality(h_key) > 0 THEN
        INSERT INTO tellwire.handled (key, time, number)
            SELECT DISTINCT key, 0, 0 FROM unnest(h_key) key ORDER BY key
            ON CONFLICT (key) DO UPDATE SET number = 0 WHERE false;
        FOR step IN SELECT h.write FROM unnest(h_write, h_key, h_time, h_number, h_first)
                h (write, key, time, number, first),
                LATERAL (SELECT * FROM tellwire.handled it WHERE it.key = h.key LIMIT 1) it
            WHERE h.first AND ((it.time, it.number) = (h.time, h.number)
                OR h.time < it.time AND h.number < it.number) LOOP
            outcomes[step.write] := -1;
            refused := refused || step.write;
        END LOOP;
    END IF;
    IF cardinality(a_write) > 0 THEN
        PERFORM FROM tellwire.journals it
            WHERE it.id = ANY (ARRAY(SELECT DISTINCT ids[place] FROM unnest(a_journal) place))
            ORDER BY it.id FOR NO KEY UPDATE;
        -- A separate statement, so that its snapshot includes the previous lock holder's commit.
        SELECT array_agg(coalesce(last.number, 0) ORDER BY place),
                array_agg(coalesce(last.time, 0) ORDER BY place),
                array_agg(coalesce(last.upto, 0) ORDER BY place)
            INTO lasts, times, ends
            FROM unnest(ids) WITH ORDINALITY journal (id, place)
            LEFT JOIN LATERAL (SELECT it.number, it.time, it.upto FROM tellwire.records it
                WHERE it.journal = journal.id ORDER BY it.number DESC LIMIT 1) last ON true;
        FOR step IN SELECT * FROM unnest(n_write, n_journal, n_number) n (write, journal, number)
            WHERE lasts[n.journal] + 1 <> n.number LOOP
            outcomes[step.write] := -2 - lasts[step.journal];
            refused := refused || step.write;
        END LOOP;
        INSERT INTO tellwire.records (journal, number, time, upto, written, format, message)
            SELECT ids[new.journal], lasts[new.journal] + new.place, time.time,
                    ends[new.journal] + new.bytes, time.time, formats[new.format], new.message
                FROM (SELECT a.journal, a.format, a.message, row_number() OVER behind AS place,
                            sum(octet_length(a.message)) OVER behind AS bytes
                        FROM unnest(a_write, a_journal, a_format, a_message) WITH ORDINALITY
                            a (write, journal, format, message, place)
                        WHERE a.write <> ALL (refused)
                        WINDOW behind AS (PARTITION BY a.journal ORDER BY a.place)) new,
                    -- Times increase even if the clock was set back.
                    LATERAL (SELECT greatest(present, times[new.journal] + 1) + new.place - 1
                        AS time) time;
    END IF;
    FOR step IN SELECT * FROM unnest(h_write, h_key, h_time, h_number, h_first)
            h (write, key, time, number, first) WHERE h.write <> ALL (refused) LOOP
        UPDATE tellwire.handled it SET time = step.time, number = step.number,
                -- A position that was once written outside a transaction stays inexact.
                exact = CASE WHEN it.exact IS NULL THEN nullif(step.first, false)
                    ELSE it.exact AND step.first END
            WHERE it.key = step.key AND NOT ((it.time, it.number) = (step.time, step.number)
                OR step.time < it.time AND step.number < it.number);
    END LOOP;

    FOR step IN SELECT * FROM unnest(s_write, s_step, s_journal, s_name, s_number, s_last, s_time,
            s_format, s_text, s_bytes, s_base) WITH ORDINALITY
            s (write, step, journal, name, number, last, time, format, text, bytes, base, place)
        WHERE s.step <> 'stay' AND s.write <> ALL (refused) ORDER BY s.place LOOP
        IF step.step = 'probe' THEN
            SELECT count(*) INTO count
                FROM unnest(ARRAY['tellwire.entities', 'tellwire.shards']) name,
                    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
                WHERE NOT has_table_privilege(name, privilege);
            outcomes[step.write] := count;
            CONTINUE;
        ELSIF step.step = 'entity' AND step.bytes IS NULL THEN
            DELETE FROM tellwire.entities it WHERE it.kind = names[step.journal]
                AND it.slot = step.time AND it.key = step.name AND step.base <> 0;
            CONTINUE;
        ELSIF step.step = 'entity' THEN
            INSERT INTO tellwire.entities (kind, slot, key, format, hashes, state)
                VALUES (names[step.journal], step.time, step.name, split_part(step.text, ' ', 1),
                    substring(step.text FROM ' (.*)'), step.bytes)
                ON CONFLICT (kind, slot, key) DO UPDATE
                    SET format = excluded.format, hashes = excluded.hashes, state = excluded.state
                    WHERE step.base <> 0;
            -- An absent row could not be locked, and a cluster with another shard count locks
            -- another shard. The caller retries, and then the version check sees the row.
            IF NOT FOUND THEN
                RAISE serialization_failure USING MESSAGE = 'an entity was created concurrently';
            END IF;
            CONTINUE;
        END IF;
        id := ids[step.journal];
        CONTINUE WHEN id IS NULL;
        -- Ignore progress on a record lost in a failover, because its number may have been reused.
        CONTINUE WHEN step.step IN ('confirm', 'done') AND step.time > 0 AND NOT EXISTS
            (SELECT FROM (SELECT it.number, it.time FROM tellwire.records it
                WHERE it.journal = id AND it.number >= step.number ORDER BY it.number LIMIT 1) next
                WHERE next.number > step.number OR next.time = step.time);
        count := 0;
        CASE step.step
        -- A late confirmation neither moves a follower back nor revives a forgotten follower.
        WHEN 'confirm' THEN
            UPDATE tellwire.confirmed it SET number = step.number
                WHERE it.journal = id AND it.follower = step.name AND it.number < step.number;
        WHEN 'go back' THEN
            UPDATE tellwire.confirmed it
                SET number = step.number, skipped_after = 0, skipped_to = 0
                WHERE it.journal = id AND it.follower = step.name;
            DELETE FROM tellwire.aside it
                WHERE it.journal = id AND it.follower = step.name AND it.number >=
                    (SELECT min(next.number) FROM tellwire.records next
                        WHERE next.journal = id AND next.number > step.number);
        WHEN 'forget' THEN
            DELETE FROM tellwire.confirmed it WHERE it.journal = id AND it.follower = step.name;
            GET DIAGNOSTICS count = ROW_COUNT;
            DELETE FROM tellwire.aside it WHERE it.journal = id AND it.follower = step.name;
            DELETE FROM tellwire.done it WHERE it.journal = id AND it.receiver = step.name;
        WHEN 'set aside' THEN
            INSERT INTO tellwire.aside (journal, follower, number, at, why, time, format, message)
                VALUES (id, step.name, step.number, present, step.text, step.time, step.format,
                    step.bytes)
                ON CONFLICT (journal, follower, number)
                    DO UPDATE SET at = excluded.at, why = excluded.why, asked = NULL;
            -- The follower continues with the next record.
            UPDATE tellwire.confirmed it SET skipped_to = step.number, skipped_after =
                    CASE WHEN it.skipped_to = step.last THEN it.skipped_after ELSE step.last END
                WHERE it.journal = id AND it.follower = step.name AND step.last IS NOT NULL;
        WHEN 'try again' THEN
            UPDATE tellwire.aside it SET asked = present WHERE it.journal = id
                AND it.follower = step.name AND it.number BETWEEN step.number AND step.last;
            GET DIAGNOSTICS count = ROW_COUNT;
        WHEN 'discard' THEN
            DELETE FROM tellwire.aside it WHERE it.journal = id
                AND it.follower = step.name AND it.number BETWEEN step.number AND step.last;
            GET DIAGNOSTICS count = ROW_COUNT;
        WHEN 'done' THEN
            INSERT INTO tellwire.done (journal, receiver, last, lacks)
                VALUES (id, step.name, step.number, step.text::bigint[])
                ON CONFLICT (journal, receiver)
                    DO UPDATE SET last = excluded.last, lacks = excluded.lacks;
        WHEN 'done all' THEN
            DELETE FROM tellwire.done it WHERE it.journal = id AND it.receiver = step.name;
        WHEN 'snapshot' THEN
            INSERT INTO tellwire.snapshots AS it (journal, name, number, format, state)
                VALUES (id, step.name, step.number, step.text, step.bytes)
                ON CONFLICT (journal, name) DO UPDATE
                    SET number = excluded.number, format = excluded.format, state = excluded.state
                    WHERE it.number < excluded.number;
            INSERT INTO tellwire.confirmed AS it (journal, follower, number)
                VALUES (id, 'fold ' || step.name, step.number)
                ON CONFLICT (journal, follower) DO UPDATE SET number = excluded.number
                    WHERE it.number < excluded.number;
        END CASE;
        IF count > 0 THEN
            outcomes[step.write] := count;
        END IF;
    END LOOP;

    outcomes := outcomes || lasts;
    UPDATE tellwire.batches it SET outcome = outcomes
        WHERE it.store = of_store AND it.number = batch;
    RETURN outcomes;
END $$;
