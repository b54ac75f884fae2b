-- The migration `safe_writes`: version checks for entity states, and commits that always wait for
-- the synchronous standby.
--
-- A function with the same signature as in `functions.sql` replaces the original for the base
-- functions that call it too, and must therefore keep the original's contract.

-- Configures the transaction of a call that writes.
CREATE OR REPLACE FUNCTION tellwire.careful_2(patience text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    unused text;
BEGIN
    -- The caller may be gone, so the call must not wait for a lock indefinitely. An assignment is
    -- cheaper than `PERFORM`, which starts a statement.
    unused := set_config('lock_timeout', patience, true)
        -- Planning takes longer than writing, so plans are cached. A plan that was made while a
        -- table was small must still look rows up by index when the table is large.
        || set_config('plan_cache_mode', 'force_generic_plan', true)
        || set_config('enable_seqscan', 'off', true)
        -- The cost penalty of a disabled plan type would trigger JIT compilation.
        || set_config('jit', 'off', true)
        -- Only a warning tells the client that its wait for the standby was cancelled.
        || set_config('client_min_messages', 'warning', true);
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
