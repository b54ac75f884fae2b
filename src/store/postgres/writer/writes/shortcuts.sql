-- The functions of the migration `writes` for the two simplest batches. They save most of the fixed
-- cost of `write_7`, have the same results, and call that function outside their common case.

-- Commits a batch that only replaces one state. `entries` is NULL if its writer knows no index.
CREATE OR REPLACE FUNCTION tellwire.write_state_7(
    of_store text, batch bigint, patience text, of_kind text, of_shard bigint, epoch bigint,
    of_slot bigint, of_key text, base bigint, new_format text, new_hashes text, new_state bytea,
    entries tellwire.entries_6
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    unused text := tellwire.careful_2(patience);
    is_written boolean;
    part tellwire.entities_3;
BEGIN
    INSERT INTO tellwire.batches (store, number, outcome, time)
        VALUES (of_store, batch, '{0}', now()) ON CONFLICT (store, number) DO NOTHING;
    IF NOT FOUND THEN
        RETURN tellwire.again_2(of_store, batch);
    END IF;
    unused := set_config('tellwire.writes_entries', 'on', true);
    -- The subquery runs first. After a wait for the state's lock, the version is tested again.
    UPDATE tellwire.entities it SET format = new_format, hashes = new_hashes, state = new_state
        WHERE it.kind = of_kind AND it.slot = of_slot AND it.key = of_key
            AND tellwire.version_2(it.format, it.state) = base
            AND epoch = (SELECT shard.number FROM tellwire.shards shard
                WHERE shard.kind = of_kind AND shard.shard = of_shard FOR NO KEY UPDATE);
    is_written := FOUND;
    IF is_written THEN
        unused := pg_advisory_xact_lock_shared(hashtextextended('tellwire indexes', 0));
        IF entries.known IS NULL THEN
            PERFORM FROM tellwire.indexes it WHERE it.kind = of_kind;
            IF NOT FOUND THEN
                RETURN '{0}';
            END IF;
        END IF;
    END IF;
    part := ROW(ARRAY[1], ARRAY['update'], ARRAY[of_kind], ARRAY[of_shard], ARRAY[epoch],
        ARRAY[of_slot], ARRAY[of_key], ARRAY[base], ARRAY[new_format], ARRAY[new_hashes],
        ARRAY[new_state]);
    IF is_written THEN
        PERFORM tellwire.write_entries_6(part, entries, '{0}');
        RETURN '{0}';
    END IF;
    DELETE FROM tellwire.batches it WHERE it.store = of_store AND it.number = batch;
    RETURN tellwire.write_7(of_store, batch, 1, patience, part, NULL, NULL, NULL, NULL, NULL,
        entries, NULL);
END $$;

-- Commits a batch in which each write only appends one record, with the same journal and format.
-- `ends` holds the cumulative sizes of the messages.
CREATE OR REPLACE FUNCTION tellwire.write_records_6(
    of_store text, batch bigint, patience text, of_journal text, of_format text, ends bigint[],
    messages bytea[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    unused text := tellwire.careful_2(patience);
    writes CONSTANT integer := cardinality(ends);
    ids record;
    last record;
    start bigint;
    outcomes bigint[];
BEGIN
    SELECT it.id AS journal, (SELECT id FROM tellwire.formats WHERE label = of_format) AS format
        INTO ids FROM tellwire.journals it
        WHERE it.name = of_journal AND it.format <> 'tellwire:deleted' FOR NO KEY UPDATE;
    -- A separate statement, so that its snapshot includes the previous lock holder's commit.
    SELECT it.number, it.time, it.upto INTO last FROM tellwire.records it
        WHERE it.journal = ids.journal ORDER BY it.number DESC LIMIT 1;
    IF NOT FOUND OR ids.format IS NULL THEN
        RETURN tellwire.write_7(of_store, batch, writes, patience, NULL, NULL, NULL,
            ROW(ARRAY[of_journal], ARRAY[of_format], ARRAY(SELECT generate_series(1, writes)),
                array_fill(1, ARRAY[writes]), array_fill(1, ARRAY[writes]), messages,
                '{}', '{}', '{}')::tellwire.appends_3, NULL, NULL, NULL, NULL);
    END IF;
    -- The call is registered after the journal's lock, when its result is known. An attempt that
    -- has fallen back locks in the opposite order; the lock timeout resolves that conflict.
    outcomes := array_fill(0::bigint, ARRAY[writes]) || last.number;
    INSERT INTO tellwire.batches (store, number, outcome, time)
        VALUES (of_store, batch, outcomes, now()) ON CONFLICT (store, number) DO NOTHING;
    IF NOT FOUND THEN
        RETURN tellwire.again_2(of_store, batch);
    END IF;
    start := greatest(tellwire.now_2() - 1, last.time);
    INSERT INTO tellwire.records (journal, number, time, upto, written, format, message)
        SELECT ids.journal, last.number + a.place, start + a.place, last.upto + a.bytes,
            start + a.place, ids.format, a.message
        FROM (SELECT unnest(messages) AS message, unnest(ends) AS bytes,
            generate_series(1, writes) AS place) a;
    RETURN outcomes;
END $$;
