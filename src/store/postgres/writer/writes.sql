-- The migration `writes`: the function `write_7`, which commits a batch of writes. The files in
-- `writes/` continue the migration.
--
-- A batch is divided by table into parts. Each part is a set of parallel arrays with one
-- element per operation, and `write` is the index of the operation's write. A part that the batch
-- does not use is NULL, and is skipped. The functions for the parts take and return the outcomes
-- of the writes, and skip every write whose outcome is negative.
--
-- Starting a statement costs more than writing a row, so the frequent operations share statements.
-- Rows are looked up in lateral subqueries, because the cached plan of a join may read a whole
-- index.
--
-- A `ctid` names one row in each partition, if an administrator has partitioned the table. Every
-- statement that goes by `ctid` therefore also matches `tableoid` or the row's key. Keys are
-- compared with `IS NOT DISTINCT FROM`, which keeps the planner from choosing an index.

-- Running nodes use the types, so they are replaced only if one of them is missing.
IF (SELECT count(*) FROM pg_type WHERE typnamespace = 'tellwire'::regnamespace AND typname IN
    ('entities_3', 'messages_3', 'positions_3', 'appends_3', 'steps_3')) < 5 THEN
    DROP TYPE IF EXISTS tellwire.entities_3, tellwire.messages_3, tellwire.positions_3,
        tellwire.appends_3, tellwire.steps_3 CASCADE;

    -- Entity states, sorted by kind and shard. The steps are `claim`, `check`, `insert`, `update`
    -- and `delete`. `key` is NULL if the stored state does not matter. Each entity occurs at most
    -- once.
    CREATE TYPE tellwire.entities_3 AS (
        write integer[], step text[], kind text[], shard bigint[], epoch bigint[], slot bigint[],
        key text[], base bigint[], format text[], hashes text[], state bytea[]
    );
    -- Changes to stored messages. `text` is the recurrence of a new row, or the error of an update.
    CREATE TYPE tellwire.messages_3 AS (
        write integer[], step text[], kind text[], key text[], slot bigint[], name text[], id bigint[],
        old_due bigint[], due bigint[], scheduled bigint[], attempts bigint[], takeovers bigint[],
        text text[], format text[], message bytea[]
    );
    -- Positions of local actors. `committed` is the record that the node has last committed.
    CREATE TYPE tellwire.positions_3 AS (
        write integer[], key text[], time bigint[], number bigint[], first boolean[], committed bigint[]
    );
    -- Appended records, and the arrays `expected_*` for the numbers that writes expect. Journals
    -- and formats are indexes into `journals` and `formats`.
    CREATE TYPE tellwire.appends_3 AS (
        journals text[], formats text[],
        write integer[], journal integer[], format integer[], message bytea[],
        expected_write integer[], expected_journal integer[], expected_number bigint[]
    );
    -- All other operations.
    CREATE TYPE tellwire.steps_3 AS (
        write integer[], step text[], journal text[], name text[], number bigint[], last bigint[],
        time bigint[], format bigint[], text text[], bytes bytea[]
    );
END IF;

-- Applies the claims, locks the shards and the entities, and checks epochs and versions. Also
-- returns the location of each stored state.
CREATE OR REPLACE FUNCTION tellwire.check_entities_3(
    part tellwire.entities_3, INOUT outcomes bigint[], OUT locations tid[]
) LANGUAGE plpgsql AS $$
DECLARE
    results bigint[];
BEGIN
    -- The shards without a claim are included, so that all shards are locked in order.
    IF 'claim' = ANY (part.step) THEN
        INSERT INTO tellwire.shards AS it (kind, shard, number)
            SELECT e.kind, e.shard, max(CASE e.step WHEN 'claim' THEN e.epoch ELSE 0 END)
                FROM unnest(part.step, part.kind, part.shard, part.epoch)
                    e (step, kind, shard, epoch)
                GROUP BY 1, 2 ORDER BY e.kind COLLATE "C", e.shard
            ON CONFLICT (kind, shard) DO UPDATE SET number = excluded.number
                WHERE it.number < excluded.number;
    END IF;
    -- `unnest` in a select list streams its rows, and the lateral subqueries keep their order.
    SELECT array_agg(CASE
                WHEN coalesce(shard.number, 0) <> e.epoch THEN -2 - coalesce(shard.number, 0)
                WHEN e.step = 'claim' THEN coalesce(stored.version, 0)
                WHEN e.base <> coalesce(stored.version, 0) THEN -9223372036854775808
                ELSE 0 END),
            array_agg(stored.ctid)
        INTO results, locations
        FROM (SELECT unnest(part.step) AS step, unnest(part.kind) AS kind,
                unnest(part.shard) AS shard, unnest(part.epoch) AS epoch,
                unnest(part.slot) AS slot, unnest(part.key) AS key, unnest(part.base) AS base) e
        LEFT JOIN LATERAL (SELECT it.number FROM tellwire.shards it
            WHERE it.kind = e.kind AND it.shard = e.shard FOR NO KEY UPDATE) shard ON true
        LEFT JOIN LATERAL (SELECT it.ctid, tellwire.version_2(it.format, it.state) AS version
            FROM tellwire.entities it WHERE coalesce(shard.number, 0) = e.epoch
                AND it.kind = e.kind AND it.slot = e.slot AND it.key = e.key
            FOR NO KEY UPDATE) stored ON true;
    IF 0 <> ANY (results) THEN
        FOR place IN 1 .. cardinality(results) LOOP
            outcomes[part.write[place]] := results[place];
        END LOOP;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_entities_3(
    part tellwire.entities_3, outcomes bigint[], locations tid[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    is_complete boolean;
BEGIN
    IF 'update' = ANY (part.step) THEN
        UPDATE tellwire.entities it SET format = e.format, hashes = e.hashes, state = e.state
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key,
                unnest(part.format) AS format, unnest(part.hashes) AS hashes,
                unnest(part.state) AS state) e
            WHERE it.ctid = e.location AND (it.kind, it.key) IS NOT DISTINCT FROM (e.kind, e.key)
                AND e.step = 'update' AND outcomes[e.write] >= 0;
    END IF;
    IF 'delete' = ANY (part.step) THEN
        DELETE FROM tellwire.entities it
            USING (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key) e
            WHERE it.ctid = e.location AND (it.kind, it.key) IS NOT DISTINCT FROM (e.kind, e.key)
                AND e.step = 'delete' AND outcomes[e.write] >= 0;
    END IF;
    IF 'insert' = ANY (part.step) THEN
        WITH new AS (SELECT e.kind, e.slot, e.key, e.format, e.hashes, e.state
                FROM unnest(part.write, part.step, part.kind, part.slot, part.key, part.format,
                    part.hashes, part.state) e (write, step, kind, slot, key, format, hashes, state)
                WHERE e.step = 'insert' AND outcomes[e.write] >= 0),
            inserted AS (INSERT INTO tellwire.entities (kind, slot, key, format, hashes, state)
                SELECT * FROM new ON CONFLICT (kind, slot, key) DO NOTHING RETURNING 1)
            SELECT (SELECT count(*) FROM inserted) = (SELECT count(*) FROM new) INTO is_complete;
        -- An absent row could not be locked, and a cluster with another shard count locks another
        -- shard. The caller retries, and then the version check sees the row.
        IF NOT is_complete THEN
            RAISE serialization_failure USING MESSAGE = 'an entity was created concurrently';
        END IF;
    END IF;
    RETURN outcomes;
END $$;

-- Replaces the index entries of the written states. Unchanged entries are skipped only in complete
-- indexes, because a build leaves each state that changes to its writer.
CREATE OR REPLACE FUNCTION tellwire.write_entries_6(
    part tellwire.entities_3, given tellwire.entries_6, outcomes bigint[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    of_kind text;
    names text[];
    complete text;
    slots bigint[];
    keys text[];
    lists text[];
BEGIN
    FOR of_kind, names, complete IN SELECT it.kind, array_agg(it.name),
            string_agg(CASE WHEN it.cursor IS NULL
                AND NOT tellwire.has_placeholder_6(it.kind, it.name) THEN it.name ELSE '?' END,
                ' ' ORDER BY it.name)
        FROM tellwire.indexes it WHERE it.kind = ANY (part.kind) GROUP BY it.kind
    LOOP
        CONTINUE WHEN true = ALL (given.unchanged) AND complete = ALL (given.known);
        SELECT array_agg(e.slot), array_agg(e.key), array_agg(CASE
                WHEN e.step = 'delete' THEN '' WHEN e.known = complete THEN e.list
                ELSE concat_ws(' ', e.list, (SELECT string_agg(name || '=00', ' ')
                    FROM unnest(names) name
                    WHERE name <> ALL (string_to_array(coalesce(e.known, ''), ' ')))) END)
            INTO slots, keys, lists
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.slot) AS slot, unnest(part.key) AS key,
                unnest(given.known) AS known, unnest(given.entries) AS list,
                unnest(given.unchanged) AS is_unchanged) e
            WHERE e.kind = of_kind AND e.step IN ('insert', 'update', 'delete')
                AND outcomes[e.write] >= 0 AND (e.is_unchanged AND e.known = complete) IS NOT TRUE;
        IF keys IS NOT NULL THEN
            PERFORM tellwire.replace_entries_6(of_kind, names, slots, keys, lists);
        END IF;
    END LOOP;
END $$;

-- Locks the positions, and refuses the writes whose record was handled before. A write is also
-- refused if a failover has lost the node's earlier commits.
CREATE OR REPLACE FUNCTION tellwire.check_positions_3(part tellwire.positions_3, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    write integer;
BEGIN
    -- `DO UPDATE ... WHERE false` locks an existing row without changing it.
    INSERT INTO tellwire.handled (key, time, number)
        SELECT DISTINCT key, 0, 0 FROM unnest(part.key) key ORDER BY key
        ON CONFLICT (key) DO UPDATE SET number = 0 WHERE false;
    FOR write IN SELECT h.write
        FROM unnest(part.write, part.key, part.time, part.number, part.first, part.committed)
            h (write, key, time, number, first, committed),
            LATERAL (SELECT * FROM tellwire.handled it WHERE it.key = h.key LIMIT 1) it
        WHERE h.first AND (it.number < h.committed OR (it.time, it.number) = (h.time, h.number)
            OR h.time < it.time AND h.number < it.number) LOOP
        outcomes[write] := -1;
    END LOOP;
    RETURN outcomes;
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_positions_3(part tellwire.positions_3, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    h record;
BEGIN
    FOR h IN SELECT *
        FROM unnest(part.write, part.key, part.time, part.number, part.first, part.committed)
            p (write, key, time, number, first, committed)
        WHERE outcomes[p.write] >= 0 LOOP
        UPDATE tellwire.handled it SET time = h.time, number = h.number,
                -- A position that was once written outside a transaction stays inexact.
                exact = CASE WHEN it.exact IS NULL THEN nullif(h.first, false)
                    ELSE it.exact AND h.first END
            WHERE it.key = h.key AND NOT (it.number < h.committed
                OR (it.time, it.number) = (h.time, h.number)
                OR h.time < it.time AND h.number < it.number);
    END LOOP;
    RETURN outcomes;
END $$;

-- Locks the journals, checks the expected numbers, and appends the records. Returns the outcomes
-- followed by each journal's previous last record, or -1 for a deleted journal. Returns NULL and
-- appends nothing if a journal or a format does not exist yet.
CREATE OR REPLACE FUNCTION tellwire.append_3(part tellwire.appends_3, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT bigint := tellwire.now_2();
    locked bigint;
    ids integer[];
    formats integer[];
    lasts bigint[];
    times bigint[];
    ends bigint[];
BEGIN
    -- `+ 0` keeps the planner from reading the whole index of IDs to avoid the sort.
    PERFORM FROM tellwire.journals it WHERE it.name = ANY (part.journals) AND it.format IS NOT NULL
        ORDER BY it.id + 0 FOR NO KEY UPDATE;
    GET DIAGNOSTICS locked = ROW_COUNT;
    -- A separate statement, so that its snapshot includes the previous lock holder's commit.
    SELECT array_agg(journal.id),
            array_agg(CASE journal.format WHEN 'tellwire:deleted' THEN -1
                ELSE coalesce(last.number, 0) END),
            array_agg(coalesce(last.time, 0)), array_agg(coalesce(last.upto, 0)),
            ARRAY(SELECT (SELECT it.id FROM tellwire.formats it WHERE it.label = wanted.label)
                FROM (SELECT unnest(part.formats) AS label) wanted)
        INTO ids, lasts, times, ends, formats
        FROM (SELECT unnest(part.journals) AS name) wanted
        LEFT JOIN LATERAL (SELECT it.id, it.format FROM tellwire.journals it
            WHERE it.name = wanted.name LIMIT 1) journal ON true
        LEFT JOIN LATERAL (SELECT it.number, it.time, it.upto FROM tellwire.records it
            WHERE it.journal = journal.id ORDER BY it.number DESC LIMIT 1) last ON true;
    IF locked < cardinality(part.journals) OR array_position(formats, NULL) IS NOT NULL THEN
        RETURN NULL;
    END IF;
    FOR place IN 1 .. cardinality(part.expected_write) LOOP
        IF lasts[part.expected_journal[place]] + 1 <> part.expected_number[place] THEN
            outcomes[part.expected_write[place]] := -2 - lasts[part.expected_journal[place]];
        END IF;
    END LOOP;
    IF -1 = ANY (lasts) THEN
        FOR place IN 1 .. cardinality(part.write) LOOP
            IF lasts[part.journal[place]] = -1 THEN
                outcomes[part.write[place]] := -9223372036854775808;
            END IF;
        END LOOP;
    END IF;
    INSERT INTO tellwire.records (journal, number, time, upto, written, format, message)
        SELECT ids[new.journal], lasts[new.journal] + new.place, time.time,
                ends[new.journal] + new.bytes, time.time, formats[new.format], new.message
            FROM (SELECT a.journal, a.format, a.message, row_number() OVER behind AS place,
                        sum(octet_length(a.message)) OVER behind AS bytes
                    FROM (SELECT unnest(part.write) AS write, unnest(part.journal) AS journal,
                        unnest(part.format) AS format, unnest(part.message) AS message,
                        generate_series(1, cardinality(part.write)) AS place) a
                    WHERE outcomes[a.write] >= 0
                    WINDOW behind AS (PARTITION BY a.journal ORDER BY a.place
                        ROWS UNBOUNDED PRECEDING)) new,
                -- Times increase even if the clock was set back.
                LATERAL (SELECT greatest(present, times[new.journal] + 1) + new.place - 1
                    AS time) time;
    RETURN outcomes || lasts;
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_steps_3(part tellwire.steps_3, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT bigint := tellwire.now_2();
    step record;
    count bigint;
    of_journal integer;
BEGIN
    FOR step IN SELECT s.*, (SELECT it.id FROM tellwire.journals it WHERE it.name = s.journal)
        FROM unnest(part.write, part.step, part.journal, part.name, part.number, part.last,
                part.time, part.format, part.text, part.bytes) WITH ORDINALITY
            s (write, step, journal, name, number, last, time, format, text, bytes, place)
        WHERE outcomes[s.write] >= 0 ORDER BY s.place LOOP
        IF step.step = 'probe' THEN
            SELECT count(*) INTO count
                FROM unnest(ARRAY['tellwire.entities', 'tellwire.shards', 'tellwire.pending']) name,
                    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
                WHERE NOT has_table_privilege(name, privilege);
            outcomes[step.write] := count;
            CONTINUE;
        ELSIF step.step = 'delete receipts' THEN
            DELETE FROM tellwire.receipts it
                USING (SELECT receipt.tableoid, receipt.ctid FROM tellwire.receipts receipt
                    WHERE receipt.kind = step.journal AND receipt.key = step.name
                    LIMIT step.number) chosen
                WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid;
            CONTINUE;
        END IF;
        of_journal := step.id;
        CONTINUE WHEN of_journal IS NULL;
        -- Ignore progress on a record lost in a failover, because its number may have been reused.
        CONTINUE WHEN step.step IN ('confirm', 'done') AND step.time > 0 AND NOT EXISTS
            (SELECT FROM (SELECT it.number, it.time FROM tellwire.records it
                WHERE it.journal = of_journal AND it.number >= step.number
                ORDER BY it.number LIMIT 1) next
                WHERE next.number > step.number OR next.time = step.time);
        count := 0;
        CASE step.step
        -- A late confirmation neither moves a follower back nor revives a forgotten follower.
        WHEN 'confirm' THEN
            UPDATE tellwire.confirmed it SET number = step.number
                WHERE it.journal = of_journal AND it.follower = step.name
                    AND it.number < step.number;
        WHEN 'go back' THEN
            UPDATE tellwire.confirmed it
                SET number = step.number, skipped_after = 0, skipped_to = 0
                WHERE it.journal = of_journal AND it.follower = step.name;
            DELETE FROM tellwire.aside it
                WHERE it.journal = of_journal AND it.follower = step.name AND it.number >=
                    (SELECT min(next.number) FROM tellwire.records next
                        WHERE next.journal = of_journal AND next.number > step.number);
        WHEN 'forget' THEN
            DELETE FROM tellwire.confirmed it
                WHERE it.journal = of_journal AND it.follower = step.name;
            GET DIAGNOSTICS count = ROW_COUNT;
            DELETE FROM tellwire.aside it WHERE it.journal = of_journal AND it.follower = step.name;
            DELETE FROM tellwire.done it WHERE it.journal = of_journal AND it.receiver = step.name;
        WHEN 'set aside' THEN
            INSERT INTO tellwire.aside (journal, follower, number, at, why, time, format, message)
                VALUES (of_journal, step.name, step.number, present, step.text, step.time,
                    step.format, step.bytes)
                ON CONFLICT (journal, follower, number)
                    DO UPDATE SET at = excluded.at, why = excluded.why, asked = NULL;
            -- The follower continues with the next record.
            UPDATE tellwire.confirmed it SET skipped_to = step.number, skipped_after =
                    CASE WHEN it.skipped_to = step.last THEN it.skipped_after ELSE step.last END
                WHERE it.journal = of_journal AND it.follower = step.name AND step.last IS NOT NULL;
        WHEN 'try again' THEN
            UPDATE tellwire.aside it SET asked = present WHERE it.journal = of_journal
                AND it.follower = step.name AND it.number BETWEEN step.number AND step.last;
            GET DIAGNOSTICS count = ROW_COUNT;
        WHEN 'discard' THEN
            DELETE FROM tellwire.aside it WHERE it.journal = of_journal
                AND it.follower = step.name AND it.number BETWEEN step.number AND step.last;
            GET DIAGNOSTICS count = ROW_COUNT;
        WHEN 'done' THEN
            INSERT INTO tellwire.done (journal, receiver, last, lacks)
                VALUES (of_journal, step.name, step.number, step.text::bigint[])
                ON CONFLICT (journal, receiver)
                    DO UPDATE SET last = excluded.last, lacks = excluded.lacks;
        WHEN 'done all' THEN
            DELETE FROM tellwire.done it WHERE it.journal = of_journal AND it.receiver = step.name;
        WHEN 'snapshot' THEN
            INSERT INTO tellwire.snapshots AS it (journal, name, number, format, state)
                VALUES (of_journal, step.name, step.number, step.text, step.bytes)
                ON CONFLICT (journal, name) DO UPDATE
                    SET number = excluded.number, format = excluded.format, state = excluded.state
                    WHERE it.number < excluded.number;
            INSERT INTO tellwire.confirmed AS it (journal, follower, number)
                VALUES (of_journal, 'fold ' || step.name, step.number)
                ON CONFLICT (journal, follower) DO UPDATE SET number = excluded.number
                    WHERE it.number < excluded.number;
        END CASE;
        IF count > 0 THEN
            outcomes[step.write] := count;
        END IF;
    END LOOP;
    RETURN outcomes;
END $$;

-- Commits a batch of writes. All conditions of a write are evaluated before any of its steps is
-- applied, and a refused write does not affect the others. Rows are locked in the order of the
-- parts, and `patience` is the lock timeout.
--
-- Returns one outcome per write:
--   n >= 0    success; n is the version of a claimed entity, the number of parked records affected,
--             or the number of privileges that a probe lacks
--   -1        the record was handled before
--   -2 - n    refused, because the journal's last record or the shard's epoch is n
--   -2^63     refused, because a state, its rows or a stored message have changed, a receipt
--             exists, or a journal was deleted
-- If the batch appends, the result continues as `append_3` describes. Returns NULL if a journal or
-- a format does not exist yet. Only the claims have then been applied, which can be repeated.
CREATE OR REPLACE FUNCTION tellwire.write_7(
    of_store text, batch bigint, writes integer, patience text,
    entities tellwire.entities_3, messages tellwire.messages_3, positions tellwire.positions_3,
    appends tellwire.appends_3, steps tellwire.steps_3, receipts tellwire.receipts_5,
    entries tellwire.entries_6, changes tellwire.rows_7
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    successes CONSTANT bigint[] := array_fill(0::bigint, ARRAY[writes]);
    outcomes bigint[] := successes;
    checked record;
    settled record;
    unused text := tellwire.careful_2(patience);
BEGIN
    -- The call is registered with its most likely result, which then needs no second write.
    INSERT INTO tellwire.batches (store, number, outcome, time)
        VALUES (of_store, batch, successes, now()) ON CONFLICT (store, number) DO NOTHING;
    IF NOT FOUND THEN
        RETURN tellwire.again_2(of_store, batch);
    END IF;

    IF entities.write IS NOT NULL THEN
        checked := tellwire.check_entities_3(entities, outcomes);
        outcomes := checked.outcomes;
    END IF;
    IF changes.write IS NOT NULL THEN
        outcomes := tellwire.check_rows_7(changes, outcomes);
    END IF;
    IF messages.write IS NOT NULL THEN
        settled := tellwire.check_messages_6(messages, outcomes);
        outcomes := settled.outcomes;
    END IF;
    IF positions.write IS NOT NULL THEN
        outcomes := tellwire.check_positions_3(positions, outcomes);
    END IF;
    IF receipts.write IS NOT NULL THEN
        outcomes := tellwire.check_receipts_5(receipts, outcomes);
    END IF;
    IF appends.write IS NOT NULL THEN
        outcomes := tellwire.append_3(appends, outcomes);
        IF outcomes IS NULL THEN
            DELETE FROM tellwire.batches it WHERE it.store = of_store AND it.number = batch;
            RETURN NULL;
        END IF;
    END IF;

    IF entities.write IS NOT NULL THEN
        -- The setting turns off the trigger in `indexes.sql`.
        unused := set_config('tellwire.writes_entries', 'on', true);
        outcomes := tellwire.write_entities_3(entities, outcomes, checked.locations);
    END IF;
    IF changes.write IS NOT NULL THEN
        outcomes := tellwire.write_rows_7(changes, outcomes);
    END IF;
    IF messages.write IS NOT NULL THEN
        outcomes := tellwire.write_messages_6(messages, outcomes, settled.locations);
    END IF;
    IF positions.write IS NOT NULL THEN
        outcomes := tellwire.write_positions_3(positions, outcomes);
    END IF;
    IF receipts.write IS NOT NULL THEN
        outcomes := tellwire.write_receipts_5(receipts, outcomes);
    END IF;
    IF steps.write IS NOT NULL THEN
        outcomes := tellwire.write_steps_3(steps, outcomes);
    END IF;
    -- The advisory lock comes last, so that its holders wait for no other lock.
    IF entities.step && '{insert,update,delete}' THEN
        unused := pg_advisory_xact_lock_shared(hashtextextended('tellwire indexes', 0));
        PERFORM FROM tellwire.indexes it WHERE it.kind = ANY (entities.kind);
        IF FOUND THEN
            PERFORM tellwire.write_entries_6(entities, entries, outcomes);
        END IF;
    END IF;
    IF outcomes <> successes THEN
        UPDATE tellwire.batches it SET outcome = outcomes
            WHERE it.store = of_store AND it.number = batch;
    END IF;
    RETURN outcomes;
END $$;
