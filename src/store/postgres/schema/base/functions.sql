-- The objects added in schema version 2: the tables for journal sync, and all functions and views.
-- Nodes of version 1 continue to call their own functions.
--
-- This file is the schema as released; changes belong in a migration (`migrations.rs`).
-- `safe_writes.sql` replaces `careful_2`, `again_2` and `name_2`. `writes.sql` adds `write_4`.
-- `schema_hashes.sql` patches `write_2` and `merge_2`.

-- The version vector for journal sync: the last record that the store holds of each writer's part.
-- A part ID has 32 hexadecimal digits.
CREATE TABLE tellwire.parts (
    journal integer,
    id text COLLATE "C",
    last bigint NOT NULL,
    -- The time at which record `last` was written.
    time bigint NOT NULL,
    -- Set only for the part to which this store appends: the last journal record that `runs`
    -- accounts for. All later records belong to this part, so an append need not update `runs`.
    covered bigint,
    PRIMARY KEY (journal, id)
);

-- Runs: consecutive records of a part that are also consecutive in the journal. A record's number
-- in the journal is its number in the part plus `shift`.
CREATE TABLE tellwire.runs (
    journal integer,
    part text COLLATE "C",
    first bigint NOT NULL,
    last bigint,
    shift bigint NOT NULL,
    PRIMARY KEY (journal, part, last)
);
-- Used to delete the runs whose records were removed.
CREATE INDEX ON tellwire.runs (journal, (last + shift));

CREATE FUNCTION tellwire.now_2() RETURNS bigint LANGUAGE sql VOLATILE AS
    $$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint $$;

-- Configures the transaction of a call that writes. Lock waits time out, because the caller may be
-- gone, and the commit waits until the data is on disk.
CREATE FUNCTION tellwire.careful_2(patience text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('lock_timeout', patience, true),
        -- No plan depends on the written values, and planning takes longer than writing.
        set_config('plan_cache_mode', 'force_generic_plan', true);
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Returns the outcome of an earlier attempt of the same call, and waits if that attempt is still
-- running on a broken connection. Otherwise registers the call and returns NULL.
CREATE FUNCTION tellwire.again_2(of_store text, batch bigint)
RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO tellwire.batches (store, number, time) VALUES (of_store, batch, now())
        ON CONFLICT DO NOTHING;
    RETURN (SELECT it.outcome FROM tellwire.batches it
        WHERE it.store = of_store AND it.number = batch);
END $$;

-- Creates new journals and formats, in a separate transaction.
CREATE FUNCTION tellwire.name_2(new_journals text[], of_formats text[], new_formats text[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    format text;
    first integer;
BEGIN
    PERFORM tellwire.careful_2('5s');
    PERFORM pg_advisory_xact_lock(hashtextextended('tellwire names', 0));
    -- The ID is derived from the name, so a cached ID stays valid if a failover loses its row.
    FOR format IN SELECT DISTINCT it.name FROM unnest(new_formats) it (name)
        WHERE it.name NOT IN (SELECT name FROM tellwire.formats) ORDER BY it.name LOOP
        first := ('x' || left(md5(format), 4))::bit(16)::integer;
        INSERT INTO tellwire.formats (id, name)
            SELECT (SELECT free & 32767 FROM generate_series(first, first + 32767) free WHERE
                NOT EXISTS (SELECT FROM tellwire.formats it WHERE it.id = free & 32767) LIMIT 1),
                format;
    END LOOP;
    INSERT INTO tellwire.journals (name, format)
        SELECT DISTINCT ON (it.name) it.name, it.format
            FROM unnest(new_journals, of_formats) it (name, format) ORDER BY it.name
        ON CONFLICT (name) DO UPDATE SET format = excluded.format
            WHERE journals.format IS NULL;
    -- A journal's first part holds this store's own appends. Later parts derive from the first.
    INSERT INTO tellwire.parts (journal, id, last, time, covered)
        SELECT journal.id, about.value, 0, 0, 0 FROM tellwire.journals journal, tellwire.about
            WHERE journal.name = ANY (new_journals) AND about.name = 'id' AND NOT EXISTS
                (SELECT FROM tellwire.parts it WHERE it.journal = journal.id);
END $$;

-- Commits a batch of writes from a node. A refused write does not affect the other writes.
--
-- Returns an outcome for each write:
--   n >= 0    success; n is the number of parked records affected
--   -1        refused, because the record was already handled
--   -2 - n    refused, because the journal's last record or the shard's epoch is n
-- If the batch appends, the outcomes are followed by each journal's last record before the batch,
-- from which the caller derives the numbers of the new records. Returns NULL and writes nothing if
-- a journal or a format does not exist yet.
--
-- Journals are indexes into `names`, and formats are indexes into `kinds`. The arrays `a_*` are
-- appends, `n_*` expected record numbers, `h_*` positions of local actors, and `s_*` all other
-- steps.
CREATE FUNCTION tellwire.write_2(
    of_store text, batch bigint, writes integer, names text[], kinds text[],
    a_write integer[], a_journal integer[], a_format integer[], a_message bytea[],
    n_write integer[], n_journal integer[], n_number bigint[],
    h_write integer[], h_key text[], h_time bigint[], h_number bigint[], h_first boolean[],
    s_write integer[], s_step text[], s_journal integer[], s_name text[], s_number bigint[],
    s_last bigint[], s_time bigint[], s_format bigint[], s_text text[], s_bytes bytea[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT bigint := tellwire.now_2();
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
    SELECT array_agg(it.id ORDER BY place) INTO ids
        FROM unnest(names) WITH ORDINALITY name (name, place)
        LEFT JOIN tellwire.journals it ON it.name = name.name AND
            (it.format IS NOT NULL OR place <> ALL (a_journal));
    SELECT array_agg(it.id ORDER BY place) INTO formats
        FROM unnest(kinds) WITH ORDINALITY name (name, place)
        LEFT JOIN tellwire.formats it ON it.name = name.name;
    IF array_position(formats, NULL) IS NOT NULL
        OR EXISTS (SELECT FROM unnest(a_journal) place WHERE ids[place] IS NULL) THEN
        RETURN NULL;
    END IF;
    outcomes := tellwire.again_2(of_store, batch);
    IF outcomes IS NOT NULL THEN
        RETURN outcomes;
    END IF;
    outcomes := array_fill(0::bigint, ARRAY[writes]);

    -- Rows are always locked in the same order, to avoid deadlocks. `DO UPDATE ... WHERE false`
    -- locks an existing row without changing the row.
    INSERT INTO tellwire.shards (kind, shard, number)
        SELECT DISTINCT names[s.journal], s.last, 0
            FROM unnest(s_step, s_journal, s_last) s (step, journal, last)
            WHERE s.step IN ('stay', 'entity') ORDER BY 1, 2
        ON CONFLICT (kind, shard) DO UPDATE SET number = 0 WHERE false;
    IF cardinality(h_key) > 0 THEN
        INSERT INTO tellwire.handled (key, time, number)
            SELECT DISTINCT key, 0, 0 FROM unnest(h_key) key ORDER BY key
            ON CONFLICT (key) DO UPDATE SET number = 0 WHERE false;
        FOR step IN SELECT h.write FROM unnest(h_write, h_key, h_time, h_number, h_first)
                h (write, key, time, number, first) JOIN tellwire.handled it USING (key)
            WHERE h.first AND ((it.time, it.number) = (h.time, h.number)
                OR h.time < it.time AND h.number < it.number) LOOP
            outcomes[step.write] := -1;
            refused := refused || step.write;
        END LOOP;
    END IF;
    IF cardinality(a_write) > 0 THEN
        PERFORM FROM tellwire.journals it
            WHERE it.id IN (SELECT ids[place] FROM unnest(a_journal) place)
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
    IF cardinality(h_key) > 0 THEN
        UPDATE tellwire.handled it SET time = h.time, number = h.number,
                -- Once an actor has worked outside a transaction, its position stays inexact.
                exact = CASE WHEN it.exact IS NULL THEN nullif(h.first, false)
                    ELSE it.exact AND h.first END
            FROM unnest(h_write, h_key, h_time, h_number, h_first)
                h (write, key, time, number, first)
            WHERE it.key = h.key AND h.write <> ALL (refused)
                AND NOT ((it.time, it.number) = (h.time, h.number)
                    OR h.time < it.time AND h.number < it.number);
    END IF;

    FOR step IN SELECT * FROM unnest(s_write, s_step, s_journal, s_name, s_number, s_last, s_time,
            s_format, s_text, s_bytes) WITH ORDINALITY
            s (write, step, journal, name, number, last, time, format, text, bytes, place)
        WHERE s.write <> ALL (refused) ORDER BY s.place LOOP
        -- These two steps refer to an entity kind, and each is the only step of its write.
        IF step.step IN ('stay', 'entity') THEN
            SELECT it.number INTO count FROM tellwire.shards it
                WHERE it.kind = names[step.journal] AND it.shard = step.last;
            IF count > step.number OR count < step.number AND step.step = 'entity' THEN
                outcomes[step.write] := -2 - count;
            ELSIF step.step = 'stay' THEN
                UPDATE tellwire.shards it SET number = step.number
                    WHERE it.kind = names[step.journal] AND it.shard = step.last;
            ELSIF step.bytes IS NULL THEN
                DELETE FROM tellwire.entities it
                    WHERE it.kind = names[step.journal] AND it.slot = step.time
                        AND it.key = step.name;
            ELSE
                INSERT INTO tellwire.entities (kind, slot, key, format, state)
                    VALUES (names[step.journal], step.time, step.name, step.text, step.bytes)
                    ON CONFLICT (kind, slot, key) DO UPDATE
                        SET format = excluded.format, state = excluded.state;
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
            INSERT INTO tellwire.snapshots AS it (journal, name, number, state)
                VALUES (id, step.name, step.number, step.bytes)
                ON CONFLICT (journal, name) DO UPDATE
                    SET number = excluded.number, state = excluded.state
                    WHERE it.number < excluded.number;
            INSERT INTO tellwire.confirmed AS it (journal, follower, number)
                VALUES (id, step.text, step.number)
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

-- Acquires a free or expired lease, or renews a lease of the same holder. Returns the current
-- holder and fencing token. May return no row if two callers create the lease concurrently. For 15
-- s after the server starts, an expired lease cannot be taken over, so that its holder can renew
-- first.
CREATE FUNCTION tellwire.take_2(of_name text, new_holder text, ms bigint)
RETURNS TABLE (holder text, number bigint) LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT timestamptz := clock_timestamp();
    for_time CONSTANT interval := ms * interval '1 ms';
BEGIN
    PERFORM tellwire.careful_2('2s');
    RETURN QUERY INSERT INTO tellwire.leases AS it
        VALUES (of_name, new_holder, (extract(epoch FROM present) * 1000)::bigint,
            present + for_time)
        ON CONFLICT (name) DO UPDATE SET until = excluded.until, holder = excluded.holder,
            number = CASE WHEN it.holder = excluded.holder THEN it.number
                ELSE greatest(it.number + 1, excluded.number) END
            WHERE it.holder = excluded.holder OR it.until = '-infinity'
                OR it.until < clock_timestamp()
                    AND pg_postmaster_start_time() < present - interval '15 s'
        RETURNING it.holder, it.number;
    IF NOT FOUND THEN
        RETURN QUERY SELECT it.holder, it.number FROM tellwire.leases it WHERE it.name = of_name;
    END IF;
END $$;

-- Journal sync. `store/delta.rs` defines parts and deltas, and `store/redb/merge.rs` implements the
-- same merge for file stores.

-- The tail of each journal: this store's own appends that `runs` does not account for yet.
CREATE VIEW tellwire.tails_2 AS
    SELECT own.journal, own.id AS part, own.last + 1 AS first,
            own.last + newest.number - own.covered AS last, own.covered - own.last AS shift,
            newest.written AS time
        FROM tellwire.parts own, LATERAL (SELECT it.number, it.written FROM tellwire.records it
            WHERE it.journal = own.journal ORDER BY it.number DESC LIMIT 1) newest
        WHERE own.covered IS NOT NULL AND newest.number > own.covered;

-- The version vector: the last record that the store holds of each part, including the tail.
CREATE VIEW tellwire.progress_2 AS
    SELECT it.journal, it.id AS part, coalesce(tail.last, it.last) AS last,
            coalesce(tail.time, it.time) AS time
        FROM tellwire.parts it
        LEFT JOIN tellwire.tails_2 tail ON tail.journal = it.journal AND tail.part = it.id
        WHERE coalesce(tail.last, it.last) > 0;

-- Returns the time at which a record of a part was written, or 0 if the store lacks the record.
CREATE FUNCTION tellwire.time_2(of_journal integer, of_part text, of_number bigint)
RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        -- The time of a part's last record is known even after the record is removed.
        (SELECT it.time FROM tellwire.parts it
            WHERE it.journal = of_journal AND it.id = of_part AND it.last = of_number),
        (SELECT it.written FROM ((SELECT it.first, it.shift FROM tellwire.runs it WHERE
                        it.journal = of_journal AND it.part = of_part AND it.last >= of_number
                        ORDER BY it.last LIMIT 1)
                    UNION ALL SELECT it.first, it.shift FROM tellwire.tails_2 it WHERE
                        it.journal = of_journal AND it.part = of_part AND it.last >= of_number) run
                JOIN tellwire.records it
                    ON it.journal = of_journal AND it.number = of_number + run.shift
            WHERE run.first <= of_number),
        0)
$$;

-- Returns the ID of the part that starts at a record. Must agree with `part_of` in
-- `store/delta.rs`.
CREATE FUNCTION tellwire.part_2(of_number bigint, of_time bigint)
RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT left(encode(sha256(string_agg(substring(int8send(it.value) FROM 9 - byte FOR 1),
                ''::bytea ORDER BY it.place, byte)), 'hex'), 16) || lpad(to_hex(of_number), 16, '0')
        FROM (VALUES (1, of_number), (2, of_time)) it (place, value), generate_series(1, 8) byte
$$;

-- Registers a run of records that are already in the journal. Extends the part's previous run if
-- the two runs are adjacent.
CREATE FUNCTION tellwire.run_2(
    of_journal integer, of_part text, new_first bigint, new_last bigint, new_shift bigint,
    new_time bigint
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE tellwire.runs it SET last = new_last WHERE it.journal = of_journal
        AND it.part = of_part AND it.last = new_first - 1 AND it.shift = new_shift;
    IF NOT FOUND THEN
        INSERT INTO tellwire.runs (journal, part, first, last, shift)
            VALUES (of_journal, of_part, new_first, new_last, new_shift);
    END IF;
    INSERT INTO tellwire.parts (journal, id, last, time)
        VALUES (of_journal, of_part, new_last, new_time)
        ON CONFLICT (journal, id) DO UPDATE SET last = excluded.last, time = excluded.time;
END $$;

-- Prepares a change to the parts of a journal, and returns the journal's ID. Locks the journal and
-- registers the tail as a run, because the next records may belong to another writer.
CREATE FUNCTION tellwire.cover_2(of_name text) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    of_journal integer;
    tail record;
BEGIN
    SELECT it.id INTO of_journal FROM tellwire.journals it
        WHERE it.name = of_name FOR NO KEY UPDATE;
    SELECT * INTO tail FROM tellwire.tails_2 it WHERE it.journal = of_journal;
    IF FOUND THEN
        PERFORM tellwire.run_2(of_journal, tail.part, tail.first, tail.last, tail.shift, tail.time);
        UPDATE tellwire.parts it SET covered = tail.last + tail.shift
            WHERE it.journal = of_journal AND it.id = tail.part;
    END IF;
    RETURN of_journal;
END $$;

-- Appends the records of other writers that the journal lacks, and stops at the first gap or
-- conflict. In the arguments, the records of each part are preceded by their predecessor, which has
-- no format and no message.
--
-- Returns two values: twice the number of new records, plus 1 if the merge stopped early; and the
-- journal's last record. Like `write_2`, returns NULL if the journal or a format does not exist
-- yet.
CREATE FUNCTION tellwire.merge_2(
    of_store text, batch bigint, of_name text, kinds text[],
    r_part text[], r_number bigint[], r_time bigint[], r_format bigint[], r_message bytea[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT bigint := tellwire.now_2();
    formats integer[];
    outcomes bigint[];
    of_journal integer;
    newest record;
    -- The index of the first record with a gap or a conflict.
    cut bigint;
    run record;
    reached bigint;
BEGIN
    PERFORM tellwire.careful_2('5s');
    SELECT array_agg(it.id ORDER BY place) INTO formats
        FROM unnest(kinds) WITH ORDINALITY kind (name, place)
        LEFT JOIN tellwire.formats it ON it.name = kind.name;
    IF array_position(formats, NULL) IS NOT NULL OR NOT EXISTS
        (SELECT FROM tellwire.journals it WHERE it.name = of_name AND it.format IS NOT NULL) THEN
        RETURN NULL;
    END IF;
    outcomes := tellwire.again_2(of_store, batch);
    IF outcomes IS NOT NULL THEN
        RETURN outcomes;
    END IF;
    of_journal := tellwire.cover_2(of_name);

    SELECT min(r.place) INTO cut
        FROM (SELECT r.*, coalesce(it.last, 0) AS known,
                    lpad(to_hex(r.number), 16, '0') AS start,
                    max(r.number) OVER (PARTITION BY r.part ORDER BY r.place
                        ROWS UNBOUNDED PRECEDING EXCLUDE CURRENT ROW) AS come
                FROM unnest(r_part, r_number, r_time, r_format) WITH ORDINALITY
                    r (part, number, time, format, place)
                LEFT JOIN tellwire.parts it ON it.journal = of_journal AND it.id = r.part) r
        -- Earlier records of the part are missing.
        WHERE r.format IS NULL AND r.number > greatest(r.known, r.come)
            -- The store holds a different record with the same number.
            OR r.number <= r.known AND r.time <> 0
                AND tellwire.time_2(of_journal, r.part, r.number) NOT IN (0, r.time)
            -- The store already holds the record in another part. This happens after another sync
            -- has detected that copies of a store diverged. One of the two parts starts at the
            -- record.
            OR r.number > r.known AND r.format IS NOT NULL AND (
                r.start IN (SELECT right(it.id, 16) FROM tellwire.parts it
                    WHERE it.journal = of_journal)
                AND EXISTS (SELECT FROM tellwire.parts it WHERE it.journal = of_journal
                    AND it.id <> r.part AND it.id = tellwire.part_2(r.number, r.time))
                OR r.start = right(r.part, 16)
                AND EXISTS (SELECT FROM tellwire.parts it WHERE it.journal = of_journal
                    AND it.id <> r.part AND it.last >= r.number
                    AND tellwire.time_2(of_journal, it.id, r.number) = r.time));

    SELECT coalesce(max(it.number), 0) AS number, coalesce(max(it.time), 0) AS time,
            coalesce(max(it.upto), 0) AS upto INTO newest
        FROM (SELECT * FROM tellwire.records it WHERE it.journal = of_journal
            ORDER BY it.number DESC LIMIT 1) it;
    reached := newest.number;
    FOR run IN WITH new AS (SELECT r.*, row_number() OVER behind AS nth,
                    row_number() OVER (PARTITION BY r.part ORDER BY r.place) AS nth_of_part,
                    sum(octet_length(r.message)) OVER behind AS bytes
                FROM unnest(r_part, r_number, r_time, r_format, r_message) WITH ORDINALITY
                    r (part, number, time, format, message, place)
                LEFT JOIN tellwire.parts it ON it.journal = of_journal AND it.id = r.part
                WHERE r.format IS NOT NULL AND r.number > coalesce(it.last, 0)
                    AND (r.place < cut OR cut IS NULL)
                WINDOW behind AS (ORDER BY r.place)),
            appended AS (INSERT INTO tellwire.records
                    (journal, number, time, upto, written, format, message)
                SELECT of_journal, newest.number + new.nth,
                        greatest(present, newest.time + 1) + new.nth - 1, newest.upto + new.bytes,
                        new.time, formats[new.format], new.message FROM new)
            SELECT new.part, min(new.number) AS first, max(new.number) AS last,
                    newest.number + min(new.nth - new.number) AS shift,
                    (array_agg(new.time ORDER BY new.number DESC))[1] AS time
                FROM new GROUP BY new.part, new.nth - new.nth_of_part, new.nth - new.number
                ORDER BY min(new.nth) LOOP
        PERFORM tellwire.run_2(of_journal, run.part, run.first, run.last, run.shift, run.time);
        reached := run.last + run.shift;
    END LOOP;
    UPDATE tellwire.parts it SET covered = reached
        WHERE it.journal = of_journal AND it.covered IS NOT NULL;

    outcomes := ARRAY[2 * (reached - newest.number) + (cut IS NOT NULL)::integer, reached];
    UPDATE tellwire.batches it SET outcome = outcomes
        WHERE it.store = of_store AND it.number = batch;
    RETURN outcomes;
END $$;

-- Splits a part: moves the records after `behind` to `new_part`, provided that the ID `new_part`
-- derives from the first moved record. If this store appends to the old part, later appends go to
-- the new part.
CREATE FUNCTION tellwire.split_2(of_name text, of_part text, behind bigint, new_part text)
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    of_journal integer;
    old tellwire.parts;
    is_twice boolean;
BEGIN
    PERFORM tellwire.careful_2('5s');
    of_journal := tellwire.cover_2(of_name);
    SELECT * INTO old FROM tellwire.parts it WHERE it.journal = of_journal AND it.id = of_part;
    -- Since the divergence was detected, the part may have been split and received other records.
    IF old.last > behind AND of_part <> new_part AND new_part =
        tellwire.part_2(behind + 1, tellwire.time_2(of_journal, of_part, behind + 1)) THEN
        -- The store may already have the new part from a store that knew of the split, in which
        -- case one copy is enough. For the part to which this store appends, the local records take
        -- precedence.
        is_twice := old.covered IS NULL AND EXISTS
            (SELECT FROM tellwire.parts it WHERE it.journal = of_journal AND it.id = new_part);
        UPDATE tellwire.parts it
            SET last = behind, time = tellwire.time_2(of_journal, of_part, behind), covered = NULL
            WHERE it.journal = of_journal AND it.id = of_part;
        -- The run that contains record `behind` now ends at that record.
        INSERT INTO tellwire.runs (journal, part, first, last, shift)
            SELECT it.journal, it.part, it.first, behind, it.shift FROM tellwire.runs it
                WHERE it.journal = of_journal AND it.part = of_part
                    AND it.first <= behind AND it.last > behind;
        DELETE FROM tellwire.runs it WHERE it.journal = of_journal AND it.last > behind
            AND it.part = CASE WHEN is_twice THEN of_part ELSE new_part END;
        UPDATE tellwire.runs it SET part = new_part, first = greatest(it.first, behind + 1)
            WHERE it.journal = of_journal AND it.part = of_part AND it.last > behind;
        INSERT INTO tellwire.parts (journal, id, last, time, covered)
            VALUES (of_journal, new_part, old.last, old.time, old.covered)
            ON CONFLICT (journal, id) DO UPDATE
                SET last = excluded.last, time = excluded.time, covered = excluded.covered
                WHERE excluded.covered IS NOT NULL;
    END IF;
    RETURN ARRAY[0];
END $$;
