-- The objects added in schema version 2: the tables for journal sync, and the base functions and
-- views.
--
-- An existing database never runs this file again, so changes belong in a migration
-- (`migrations.rs`). `safe_writes.sql` replaces `careful_2`, `again_2` and `name_2`, and
-- `schema_hashes.sql` patches `merge_2`.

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
-- journal's last record. Returns NULL if the journal or a format does not exist yet.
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
