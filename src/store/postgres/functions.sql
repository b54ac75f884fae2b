-- What came with version 2 of the tables: those of syncs, and all functions and views. Nodes of
-- version 1 go on with the functions that they know.
--
-- This file is the schema as released; changes belong in a migration (`migrations.rs`).
-- `safe_writes.sql` replaces `careful_2`, `again_2` and `name_2`, and overloads `write_2`.
-- `schema_hashes.sql` patches `write_2` and `merge_2`.

-- For syncs: how far the store has the part of each writer, by its id of 32 hexadecimal digits.
CREATE TABLE tellwire.parts (
    journal integer,
    id text COLLATE "C",
    last bigint NOT NULL,
    -- When that record was written.
    time bigint NOT NULL,
    -- Of the part to which the store itself appends: the record up to which `runs` tell whose they
    -- are. All behind that are its own, so that an append has nothing to note.
    covered bigint,
    PRIMARY KEY (journal, id)
);

-- Records of a part that follow each other in the journal too, where their numbers are higher by
-- `shift`.
CREATE TABLE tellwire.runs (
    journal integer,
    part text COLLATE "C",
    first bigint NOT NULL,
    last bigint,
    shift bigint NOT NULL,
    PRIMARY KEY (journal, part, last)
);
-- To remove those whose records are gone.
CREATE INDEX ON tellwire.runs (journal, (last + shift));

CREATE FUNCTION tellwire.now_2() RETURNS bigint LANGUAGE sql VOLATILE AS
    $$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint $$;

-- Begins a call: it waits for no lock for long, since who has made it may be gone, and what it
-- commits is on the disk.
CREATE FUNCTION tellwire.careful_2(patience text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('lock_timeout', patience, true),
        -- No plan depends on what is written, and to make one takes longer than that.
        set_config('plan_cache_mode', 'force_generic_plan', true);
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Returns what has become of a call if it was made before, and waits for that if it is under way on
-- a connection which has broken. Else notes it, and returns none.
CREATE FUNCTION tellwire.again_2(of_store text, batch bigint)
RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO tellwire.batches (store, number, time) VALUES (of_store, batch, now())
        ON CONFLICT DO NOTHING;
    RETURN (SELECT it.outcome FROM tellwire.batches it
        WHERE it.store = of_store AND it.number = batch);
END $$;

-- Makes journals and formats that are new, in a transaction of their own.
CREATE FUNCTION tellwire.name_2(new_journals text[], of_formats text[], new_formats text[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    format text;
    first integer;
BEGIN
    PERFORM tellwire.careful_2('5s');
    PERFORM pg_advisory_xact_lock(hashtextextended('tellwire names', 0));
    -- The number follows from the name: who remembers one that a failover has lost is still right.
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
    -- The part to which the store itself appends: others follow from it.
    INSERT INTO tellwire.parts (journal, id, last, time, covered)
        SELECT journal.id, about.value, 0, 0, 0 FROM tellwire.journals journal, tellwire.about
            WHERE journal.name = ANY (new_journals) AND about.name = 'id' AND NOT EXISTS
                (SELECT FROM tellwire.parts it WHERE it.journal = journal.id);
END $$;

-- Does what has gathered on one node. Returns for each write how many records that were set aside
-- it is about; -1 if it was handled before; -2 - n if n is the last record, and the next one should
-- have had another number. Such ones are left out alone. Behind that comes the record of each
-- journal behind which this call has appended, if it has: that says the numbers of all others.
-- Returns none, and does nothing, if a journal or a format is not there yet.
--
-- Journals and formats are told by their places in `names` and `kinds`; `a_`, `n_`, `h_` and `s_`
-- are records to append, numbers that the next ones are to have, positions of actors here, and all
-- other steps.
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

    -- Locks, always in the same order. A row that is there is locked though nothing changes in it.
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
        -- Another statement than that which has locked: this one sees what others have committed.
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
                    -- Later than the one before, also if the clock was set back.
                    LATERAL (SELECT greatest(present, times[new.journal] + 1) + new.place - 1
                        AS time) time;
    END IF;
    IF cardinality(h_key) > 0 THEN
        UPDATE tellwire.handled it SET time = h.time, number = h.number,
                -- An actor that does some of its work outside of transactions never is exact again.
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
        -- These two are about a kind, and come alone in their write.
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
        -- Of a record that a failover has lost, nothing is noted: another one may be in its place.
        CONTINUE WHEN step.step IN ('confirm', 'done') AND step.time > 0 AND NOT EXISTS
            (SELECT FROM (SELECT it.number, it.time FROM tellwire.records it
                WHERE it.journal = id AND it.number >= step.number ORDER BY it.number LIMIT 1) next
                WHERE next.number > step.number OR next.time = step.time);
        count := 0;
        CASE step.step
        -- Never back, whoever writes late; and nothing for who was forgotten.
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
            -- It goes on with the next one.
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

-- Takes a lease that nobody has, or whose time is over, or extends one of this holder. No row comes
-- back if two are the first at once. When the server has just started, holders come first.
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

-- Syncs: `store/merge.rs` says how they work, for files too.

-- Own records that `runs` do not have.
CREATE VIEW tellwire.tails_2 AS
    SELECT own.journal, own.id AS part, own.last + 1 AS first,
            own.last + newest.number - own.covered AS last, own.covered - own.last AS shift,
            newest.written AS time
        FROM tellwire.parts own, LATERAL (SELECT it.number, it.written FROM tellwire.records it
            WHERE it.journal = own.journal ORDER BY it.number DESC LIMIT 1) newest
        WHERE own.covered IS NOT NULL AND newest.number > own.covered;

-- How far the store has each part.
CREATE VIEW tellwire.progress_2 AS
    SELECT it.journal, it.id AS part, coalesce(tail.last, it.last) AS last,
            coalesce(tail.time, it.time) AS time
        FROM tellwire.parts it
        LEFT JOIN tellwire.tails_2 tail ON tail.journal = it.journal AND tail.part = it.id
        WHERE coalesce(tail.last, it.last) > 0;

-- Returns when a record of a part was written; 0 if it is not there.
CREATE FUNCTION tellwire.time_2(of_journal integer, of_part text, of_number bigint)
RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        -- The last one is known also when it is gone.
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

-- Returns the id of the part that begins with a record, as `part_of` in `store/delta.rs` does.
CREATE FUNCTION tellwire.part_2(of_number bigint, of_time bigint)
RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT left(encode(sha256(string_agg(substring(int8send(it.value) FROM 9 - byte FOR 1),
                ''::bytea ORDER BY it.place, byte)), 'hex'), 16) || lpad(to_hex(of_number), 16, '0')
        FROM (VALUES (1, of_number), (2, of_time)) it (place, value), generate_series(1, 8) byte
$$;

-- Notes records of a part that are in the journal; as one run with those before, if there is
-- nothing between the two.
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

-- Begins what changes the parts of a journal, and returns its id: locks it, and notes whose the
-- last records are, since what comes next may be another one's.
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

-- Appends what a journal lacks of other writers, up to the first record that does not follow on
-- what it has. Returns twice the number of new records, and one more if there was such a record;
-- and the last record of the journal. Before the records of a part comes the one behind which they
-- begin, without its message. None is returned as by `write_2`.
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
    -- The place of the first record that does not follow.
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
        -- Records before it are missing.
        WHERE r.format IS NULL AND r.number > greatest(r.known, r.come)
            -- Another one is here under its number.
            OR r.number <= r.known AND r.time <> 0
                AND tellwire.time_2(of_journal, r.part, r.number) NOT IN (0, r.time)
            -- It is here already in another part: so it is while another sync has found that copies
            -- of one store have gone on. One of the two parts begins with it.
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

-- Gives the records of a part behind one to a part of their own, if its id follows from the first
-- of them. If they are the store's own, it goes on with that part.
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
    -- It may have been split, and have got other records, since that was found out.
    IF old.last > behind AND of_part <> new_part AND new_part =
        tellwire.part_2(behind + 1, tellwire.time_2(of_journal, of_part, behind + 1)) THEN
        -- The store may have got them from another one already, which knew of the split: then once
        -- will do. Of what it goes on with itself, its own are the ones that count.
        is_twice := old.covered IS NULL AND EXISTS
            (SELECT FROM tellwire.parts it WHERE it.journal = of_journal AND it.id = new_part);
        UPDATE tellwire.parts it
            SET last = behind, time = tellwire.time_2(of_journal, of_part, behind), covered = NULL
            WHERE it.journal = of_journal AND it.id = of_part;
        -- The run in which that record is, ends there.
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
