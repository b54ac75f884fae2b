-- The schema of a new database, after all migrations. The test `schema_listing_is_current` generates
-- this listing from the catalog. It is meant for reading: `Store::connect` creates the schema.

TABLE tellwire.about (
    name text NOT NULL,
    value text NOT NULL
);

TABLE tellwire.aside (
    journal integer NOT NULL,
    follower text NOT NULL,
    number bigint NOT NULL,
    at bigint NOT NULL,
    why text NOT NULL,
    time bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL,
    asked bigint
);

TABLE tellwire.batches (
    store text NOT NULL,
    number bigint NOT NULL,
    outcome bigint[],
    time timestamp with time zone NOT NULL
);

TABLE tellwire.confirmed (
    journal integer NOT NULL,
    follower text NOT NULL,
    number bigint NOT NULL,
    skipped_after bigint NOT NULL DEFAULT 0,
    skipped_to bigint NOT NULL DEFAULT 0
);

TABLE tellwire.done (
    journal integer NOT NULL,
    receiver text NOT NULL,
    last bigint NOT NULL,
    lacks bigint[] NOT NULL
);

TABLE tellwire.dropped (
    kind text NOT NULL,
    key text NOT NULL,
    generation bigint NOT NULL,
    slot bigint NOT NULL,
    name text NOT NULL DEFAULT ''::text,
    id bytea NOT NULL DEFAULT '\x'::bytea
);

TABLE tellwire.entities (
    kind text NOT NULL,
    slot bigint NOT NULL,
    key text NOT NULL,
    format text NOT NULL,
    state bytea NOT NULL,
    hashes text,
    generation bigint,
    revision bigint
);

TABLE tellwire.formats (
    id smallint NOT NULL,
    name text NOT NULL,
    hashes text,
    label text DEFAULT (name || COALESCE((' '::text || hashes), ''::text))
);

TABLE tellwire.handled (
    key text NOT NULL,
    time bigint NOT NULL,
    number bigint NOT NULL,
    exact boolean
);

TABLE tellwire.index_entries (
    kind text NOT NULL,
    key text NOT NULL,
    name text NOT NULL,
    value bytea NOT NULL,
    slot bigint NOT NULL
);

TABLE tellwire.indexes (
    kind text NOT NULL,
    name text NOT NULL,
    build bigint NOT NULL,
    cursor text,
    declared_at bigint NOT NULL
);

TABLE tellwire.journals (
    name text NOT NULL,
    id integer NOT NULL GENERATED AS IDENTITY,
    format text
);

TABLE tellwire.leases (
    name text NOT NULL,
    holder text NOT NULL,
    number bigint NOT NULL,
    until timestamp with time zone NOT NULL
);

TABLE tellwire.nodes (
    key bytea NOT NULL,
    system text NOT NULL,
    address text NOT NULL,
    cluster text,
    is_client boolean NOT NULL,
    renewed timestamp with time zone NOT NULL
);

TABLE tellwire.parts (
    journal integer NOT NULL,
    id text NOT NULL,
    last bigint NOT NULL,
    time bigint NOT NULL,
    covered bigint
);

TABLE tellwire.pending (
    kind text NOT NULL,
    key text NOT NULL,
    due bigint NOT NULL,
    id bigint NOT NULL GENERATED AS IDENTITY,
    bucket bigint NOT NULL,
    slot bigint NOT NULL,
    name text,
    scheduled bigint NOT NULL,
    recurrence text,
    attempts bigint NOT NULL DEFAULT 0,
    takeovers bigint NOT NULL DEFAULT 0,
    error text,
    format text NOT NULL,
    message bytea NOT NULL
);

TABLE tellwire.receipts (
    kind text NOT NULL,
    key text NOT NULL,
    id text NOT NULL,
    expires bigint NOT NULL,
    format text NOT NULL,
    reply bytea NOT NULL
);

TABLE tellwire.records (
    journal integer NOT NULL,
    number bigint NOT NULL,
    time bigint NOT NULL,
    upto bigint NOT NULL,
    written bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL
);

TABLE tellwire.rows (
    kind text NOT NULL,
    key text NOT NULL,
    generation bigint NOT NULL,
    name text NOT NULL,
    id bytea NOT NULL,
    format text NOT NULL,
    value bytea NOT NULL
);

TABLE tellwire.runs (
    journal integer NOT NULL,
    part text NOT NULL,
    first bigint NOT NULL,
    last bigint NOT NULL,
    shift bigint NOT NULL
);

TABLE tellwire.shards (
    kind text NOT NULL,
    shard bigint NOT NULL,
    number bigint NOT NULL
);

TABLE tellwire.snapshots (
    journal integer NOT NULL,
    name text NOT NULL,
    number bigint NOT NULL,
    state bytea NOT NULL,
    format text
);

TABLE tellwire.terms (
    journal integer NOT NULL,
    first bigint NOT NULL,
    id text NOT NULL
);

TYPE tellwire.appends_3 (
    journals text[],
    formats text[],
    write integer[],
    journal integer[],
    format integer[],
    message bytea[],
    expected_write integer[],
    expected_journal integer[],
    expected_number bigint[]
);

TYPE tellwire.entities_3 (
    write integer[],
    step text[],
    kind text[],
    shard bigint[],
    epoch bigint[],
    slot bigint[],
    key text[],
    base bigint[],
    format text[],
    hashes text[],
    state bytea[]
);

TYPE tellwire.entries_6 (
    known text[],
    entries text[],
    unchanged boolean[]
);

TYPE tellwire.messages_3 (
    write integer[],
    step text[],
    kind text[],
    key text[],
    slot bigint[],
    name text[],
    id bigint[],
    old_due bigint[],
    due bigint[],
    scheduled bigint[],
    attempts bigint[],
    takeovers bigint[],
    text text[],
    format text[],
    message bytea[]
);

TYPE tellwire.positions_3 (
    write integer[],
    key text[],
    time bigint[],
    number bigint[],
    first boolean[],
    committed bigint[]
);

TYPE tellwire.receipts_5 (
    write integer[],
    kind text[],
    key text[],
    id text[],
    expires bigint[],
    format text[],
    reply bytea[]
);

TYPE tellwire.rows_7 (
    write integer[],
    kind text[],
    slot bigint[],
    key text[],
    base bigint[],
    revision bigint[],
    row_write integer[],
    row_kind text[],
    row_key text[],
    row_name text[],
    row_id bytea[],
    row_format text[],
    row_value bytea[]
);

TYPE tellwire.steps_3 (
    write integer[],
    step text[],
    journal text[],
    name text[],
    number bigint[],
    last bigint[],
    time bigint[],
    format bigint[],
    text text[],
    bytes bytea[]
);

VIEW tellwire.progress_2 (
    journal integer,
    part text,
    last bigint,
    time bigint
);

VIEW tellwire.tails_2 (
    journal integer,
    part text,
    first bigint,
    last bigint,
    shift bigint,
    time bigint
);

UNIQUE INDEX about_pkey ON tellwire.about USING btree (name);
INDEX aside_journal_asked_idx ON tellwire.aside USING btree (journal, asked) WHERE (asked IS NOT NULL);
UNIQUE INDEX aside_pkey ON tellwire.aside USING btree (journal, follower, number);
UNIQUE INDEX batches_pkey ON tellwire.batches USING btree (store, number);
INDEX batches_time_idx ON tellwire.batches USING brin ("time") WITH (pages_per_range='8');
UNIQUE INDEX confirmed_pkey ON tellwire.confirmed USING btree (journal, follower);
UNIQUE INDEX done_pkey ON tellwire.done USING btree (journal, receiver);
UNIQUE INDEX dropped_pkey ON tellwire.dropped USING btree (kind, key, generation);
UNIQUE INDEX entities_pkey ON tellwire.entities USING btree (kind, slot, key);
UNIQUE INDEX formats_label_key ON tellwire.formats USING btree (label);
UNIQUE INDEX formats_pkey ON tellwire.formats USING btree (id);
UNIQUE INDEX handled_pkey ON tellwire.handled USING btree (key);
INDEX index_entries_kind_name_value_key_idx ON tellwire.index_entries USING btree (kind, name, value, key) WHERE (value < '\xff'::bytea);
UNIQUE INDEX index_entries_pkey ON tellwire.index_entries USING btree (kind, key, name, value);
UNIQUE INDEX indexes_pkey ON tellwire.indexes USING btree (kind, name);
UNIQUE INDEX journals_id_key ON tellwire.journals USING btree (id);
UNIQUE INDEX journals_pkey ON tellwire.journals USING btree (name);
UNIQUE INDEX leases_pkey ON tellwire.leases USING btree (name);
UNIQUE INDEX nodes_pkey ON tellwire.nodes USING btree (key);
UNIQUE INDEX parts_pkey ON tellwire.parts USING btree (journal, id);
INDEX pending_kind_bucket_due_id_slot_key_idx ON tellwire.pending USING btree (kind, bucket, due, id) INCLUDE (slot, key);
UNIQUE INDEX pending_kind_key_name_idx ON tellwire.pending USING btree (kind, key, name) WHERE (name IS NOT NULL);
UNIQUE INDEX pending_pkey ON tellwire.pending USING btree (kind, key, due, id);
INDEX receipts_expires_idx ON tellwire.receipts USING btree (expires);
UNIQUE INDEX receipts_pkey ON tellwire.receipts USING btree (kind, key, id);
UNIQUE INDEX records_pkey ON tellwire.records USING btree (journal, number);
UNIQUE INDEX rows_pkey ON tellwire.rows USING btree (kind, key, generation, name, id);
INDEX runs_journal_expr_idx ON tellwire.runs USING btree (journal, ((last + shift)));
UNIQUE INDEX runs_pkey ON tellwire.runs USING btree (journal, part, last);
UNIQUE INDEX shards_pkey ON tellwire.shards USING btree (kind, shard);
UNIQUE INDEX snapshots_pkey ON tellwire.snapshots USING btree (journal, name);
UNIQUE INDEX terms_pkey ON tellwire.terms USING btree (journal, first);

TRIGGER drop_all_rows BEFORE TRUNCATE ON tellwire.entities FOR EACH STATEMENT EXECUTE FUNCTION tellwire.drop_rows_7();
TRIGGER drop_rows AFTER DELETE ON tellwire.entities FOR EACH ROW WHEN ((old.generation IS NOT NULL)) EXECUTE FUNCTION tellwire.drop_rows_7();
TRIGGER guard_triggers AFTER INSERT OR UPDATE ON tellwire.about FOR EACH ROW WHEN ((new.name = ANY (ARRAY['indexes'::text, 'collections'::text]))) EXECUTE FUNCTION tellwire.guard_triggers_8();
TRIGGER refuse_deleted BEFORE INSERT ON tellwire.records FOR EACH ROW WHEN ((new.number = 1)) EXECUTE FUNCTION tellwire.refuse_deleted_3();
TRIGGER unindex AFTER INSERT OR DELETE OR UPDATE ON tellwire.entities FOR EACH ROW WHEN ((current_setting('tellwire.writes_entries'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION tellwire.unindex_6();
TRIGGER unindex_all AFTER TRUNCATE ON tellwire.entities FOR EACH STATEMENT EXECUTE FUNCTION tellwire.unindex_6();

FUNCTION tellwire.advance_ids_2()
RETURNS void SECURITY DEFINER
SET search_path=pg_catalog, pg_temp AS $$
DECLARE
    ids CONSTANT regclass := pg_get_serial_sequence('tellwire.journals', 'id');
    highest CONSTANT bigint := (SELECT max(id) FROM tellwire.journals);
BEGIN
    IF highest > coalesce(pg_sequence_last_value(ids), 0) THEN
        PERFORM setval(ids, highest);
    END IF;
END $$;

FUNCTION tellwire.advance_ids_3()
RETURNS void SECURITY DEFINER
SET search_path=pg_catalog, pg_temp AS $$
DECLARE
    ids CONSTANT regclass := pg_get_serial_sequence('tellwire.pending', 'id');
BEGIN
    IF pg_sequence_last_value(ids) IS NULL THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('tellwire pending ids', 0));
        PERFORM setval(ids, (SELECT max(id) FROM tellwire.pending))
            WHERE pg_sequence_last_value(ids) IS NULL;
    END IF;
END $$;

FUNCTION tellwire.again_2(of_store text, batch bigint)
RETURNS bigint[] AS $$
DECLARE
    earlier bigint[];
BEGIN
    INSERT INTO tellwire.batches AS it (store, number, time) VALUES (of_store, batch, now())
        ON CONFLICT (store, number) DO UPDATE SET time = excluded.time
        RETURNING it.outcome INTO earlier;
    RETURN earlier;
END $$;

FUNCTION tellwire.append_3(part tellwire.appends_3, outcomes bigint[])
RETURNS bigint[] AS $$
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

FUNCTION tellwire.careful_2(patience text)
RETURNS void AS $$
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

FUNCTION tellwire.change_index_6(of_kind text, of_name text, step text, new_build bigint, at bigint, most bigint)
RETURNS boolean
SET enable_sort=off AS $$
DECLARE
    count bigint;
BEGIN
    -- All writers wait while this call waits for the advisory lock.
    PERFORM tellwire.careful_2('400ms');
    IF step = 'declare' THEN
        UPDATE tellwire.indexes it SET declared_at = at
            WHERE it.kind = of_kind AND it.name = of_name;
        IF FOUND THEN
            RETURN true;
        END IF;
        INSERT INTO tellwire.indexes VALUES (of_kind, of_name, new_build, '', at)
            ON CONFLICT DO NOTHING;
    ELSE
        UPDATE tellwire.indexes it SET build = it.build + 1, cursor = ''
            WHERE it.kind = of_kind AND it.name = of_name
                AND (step = 'rebuild' OR it.declared_at < at);
        IF NOT FOUND THEN
            RETURN false;
        END IF;
    END IF;
    PERFORM pg_advisory_xact_lock(hashtextextended('tellwire indexes', 0));
    IF step = 'retire' THEN
        DELETE FROM tellwire.index_entries it
            USING (SELECT entry.tableoid, entry.ctid FROM tellwire.index_entries entry
                WHERE entry.kind = of_kind AND entry.name = of_name AND entry.value < E'\\xff'
                ORDER BY entry.value, entry.key LIMIT most) chosen
            WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid;
        GET DIAGNOSTICS count = ROW_COUNT;
        DELETE FROM tellwire.indexes it
            WHERE it.kind = of_kind AND it.name = of_name AND count < most;
    END IF;
    RETURN true;
END $$;

FUNCTION tellwire.check_entities_3(part tellwire.entities_3, INOUT outcomes bigint[], OUT locations tid[])
RETURNS record AS $$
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

FUNCTION tellwire.check_ids_4()
RETURNS void SECURITY DEFINER
SET search_path=pg_catalog, pg_temp SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
DECLARE
    of_kind text COLLATE "C" := '';
    highest bigint;
BEGIN
    LOOP
        SELECT it.kind INTO of_kind FROM tellwire.pending it WHERE it.kind > of_kind
            ORDER BY it.kind LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT greatest(highest, max(entry.id)) INTO highest
            FROM generate_series(0, 1023) buckets (bucket),
                (VALUES (0), (9223372036854775807)) times (due),
                LATERAL (SELECT it.id FROM tellwire.pending it WHERE it.kind = of_kind
                    AND it.bucket = buckets.bucket AND it.due = times.due
                    ORDER BY it.id DESC LIMIT 1) entry;
    END LOOP;
    IF highest > tellwire.last_id_4() THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('tellwire pending ids', 0));
        PERFORM setval(pg_get_serial_sequence('tellwire.pending', 'id'),
            greatest((SELECT max(id) FROM tellwire.pending), tellwire.last_id_4()));
    END IF;
END $$;

FUNCTION tellwire.check_messages_6(part tellwire.messages_3, INOUT outcomes bigint[], OUT locations tid[])
RETURNS record AS $$
DECLARE
    checked CONSTANT text[] := '{shared delete,shared update,delete,update}';
    missing CONSTANT tid := '(0,0)';
    place integer;
BEGIN
    IF part.step && checked THEN
        SELECT array_agg(CASE WHEN p.step = ANY (checked) AND outcomes[p.write] >= 0
                THEN coalesce((SELECT it.ctid FROM tellwire.pending it
                    WHERE it.kind = p.kind AND it.key = p.key AND it.bucket = p.slot >> 6
                        AND it.due = p.due AND it.id = p.id FOR UPDATE), missing) END)
            INTO locations
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.old_due) AS due, unnest(part.id) AS id) p;
        FOREACH place IN ARRAY array_positions(locations, missing) LOOP
            outcomes[part.write[place]] := -9223372036854775808;
        END LOOP;
    END IF;
END $$;

FUNCTION tellwire.check_positions_3(part tellwire.positions_3, outcomes bigint[])
RETURNS bigint[] AS $$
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

FUNCTION tellwire.check_receipts_5(part tellwire.receipts_5, outcomes bigint[])
RETURNS bigint[] AS $$
DECLARE
    write integer;
BEGIN
    FOR write IN SELECT r.write
        FROM (SELECT unnest(part.write) AS write, unnest(part.kind) AS kind,
            unnest(part.key) AS key, unnest(part.id) AS id) r
        WHERE outcomes[r.write] >= 0 AND (SELECT true FROM tellwire.receipts it
            WHERE it.kind = r.kind AND it.key = r.key AND it.id = r.id) LOOP
        outcomes[write] := -9223372036854775808;
    END LOOP;
    RETURN outcomes;
END $$;

FUNCTION tellwire.check_rows_7(part tellwire.rows_7, outcomes bigint[])
RETURNS bigint[] AS $$
DECLARE
    write integer;
BEGIN
    FOR write IN SELECT e.write
        FROM (SELECT unnest(part.write) AS write, unnest(part.kind) AS kind,
            unnest(part.slot) AS slot, unnest(part.key) AS key, unnest(part.base) AS base) e
        WHERE outcomes[e.write] >= 0 AND e.base <> coalesce((SELECT
                tellwire.revision_7(it.generation, it.revision)
            FROM tellwire.entities it
            WHERE it.kind = e.kind AND it.slot = e.slot AND it.key = e.key), 0)
    LOOP
        outcomes[write] := -9223372036854775808;
    END LOOP;
    RETURN outcomes;
END $$;

FUNCTION tellwire.claim_9(names text[], holders text[], watched bytea[], ms bigint)
RETURNS TABLE(holder text, number bigint, version bytea, remaining_ms bigint) AS $$
DECLARE
    present CONSTANT timestamptz := clock_timestamp();
    first_number CONSTANT bigint := (extract(epoch FROM present) * 1000)::bigint;
    wanted CONSTANT timestamptz := present + ms * interval '1 ms';
BEGIN
    IF holders[1] IS NOT NULL THEN
        PERFORM tellwire.careful_2('2s');
    ELSIF EXISTS (SELECT FROM tellwire.leases it WHERE it.name = names[1] AND it.holder <> ''
        AND it.until <= present + interval '9.5 s')
    THEN
        PERFORM set_config('lock_timeout', '2s', true),
            set_config('synchronous_commit', 'off', true);
        -- The exception undoes the update, and releases the row.
        BEGIN
            UPDATE tellwire.leases it SET until = it.until WHERE it.name = names[1];
            RAISE SQLSTATE 'TW001';
        EXCEPTION WHEN SQLSTATE 'TW001' THEN NULL;
        END;
    END IF;
    FOR step IN 1..cardinality(names) LOOP
        EXIT WHEN holders[step] IS NULL;
        -- A holder that has renewed with `take_7` relies on the 15 s of that renewal. A later end
        -- can only stem from a clock that has stepped back since.
        UPDATE tellwire.leases it SET holder = holders[step],
            number = CASE WHEN it.holder = holders[step] THEN it.number
                ELSE greatest(it.number + 1, first_number) END,
            until = greatest(wanted, least(it.until, clock_timestamp() + interval '15 s'))
                + interval '1 microsecond'
            WHERE it.name = names[step] AND (it.holder = holders[step]
                OR it.until < clock_timestamp()
                    AND int8send(it.number) || timestamptz_send(it.until) = watched[step]);
        IF NOT FOUND AND watched[step] = '' THEN
            INSERT INTO tellwire.leases VALUES (names[step], holders[step], first_number, wanted)
                ON CONFLICT DO NOTHING;
        END IF;
        EXIT WHEN NOT FOUND;
    END LOOP;
    RETURN QUERY SELECT nullif(it.holder, ''), coalesce(it.number, 0),
            coalesce(int8send(it.number) || timestamptz_send(it.until), ''),
            CASE WHEN it.until < clock_timestamp() OR it.until IS NULL THEN 0
                ELSE greatest(1, extract(epoch FROM it.until - present) * 1000)::bigint END
        FROM unnest(names) WITH ORDINALITY asked (name, place)
        LEFT JOIN tellwire.leases it ON it.name = asked.name ORDER BY asked.place;
END $$;

FUNCTION tellwire.cover_2(of_name text)
RETURNS integer AS $$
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

FUNCTION tellwire.define_triggers_8()
RETURNS void
SET search_path=pg_catalog, pg_temp AS $$ BEGIN

-- Covers the writers other than `write_7`, such as the SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.unindex_6() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(hashtextextended('tellwire indexes', 0));
    IF TG_OP = 'TRUNCATE' THEN
        DELETE FROM tellwire.index_entries;
        RETURN NULL;
    END IF;
    DELETE FROM tellwire.index_entries it WHERE it.kind = OLD.kind AND it.key = OLD.key;
    INSERT INTO tellwire.index_entries (kind, slot, key, name, value)
        SELECT NEW.kind, NEW.slot, NEW.key, it.name, E'\\x00' FROM tellwire.indexes it
        WHERE it.kind = NEW.kind ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

-- Covers every writer, including the SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.drop_rows_7() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    IF TG_OP = 'TRUNCATE' THEN
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            SELECT it.kind, it.key, it.generation, it.slot FROM tellwire.entities it
            WHERE it.generation IS NOT NULL ON CONFLICT DO NOTHING;
    ELSE
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            VALUES (OLD.kind, OLD.key, OLD.generation, OLD.slot) ON CONFLICT DO NOTHING;
    END IF;
    RETURN NULL;
END $$;

END $$;

FUNCTION tellwire.delete_3(of_name text)
RETURNS bigint AS $$
DECLARE
    of_journal integer;
    oldest record;
    count bigint;
BEGIN
    PERFORM tellwire.careful_2('2s');
    IF NOT EXISTS (SELECT FROM tellwire.journals it WHERE it.name = of_name
        AND (it.format = 'tellwire:deleted'
            OR (SELECT 1 FROM tellwire.records r WHERE r.journal = it.id LIMIT 1) = 1)) THEN
        RETURN NULL;
    END IF;
    -- The update locks out appends, and makes a retry wait for the standby: see `again_2`.
    UPDATE tellwire.journals it SET format = 'tellwire:deleted' WHERE it.name = of_name
        RETURNING it.id INTO of_journal;
    DELETE FROM tellwire.confirmed it WHERE it.journal = of_journal;
    DELETE FROM tellwire.done it WHERE it.journal = of_journal;
    DELETE FROM tellwire.snapshots it WHERE it.journal = of_journal;

    -- Records are removed from the start, as retention does, up to 32 MiB at a time.
    SELECT it.number, it.upto INTO oldest FROM tellwire.records it
        WHERE it.journal = of_journal ORDER BY it.number LIMIT 1;
    DELETE FROM tellwire.records it WHERE it.journal = of_journal
        AND it.number >= oldest.number AND it.number < oldest.number + 10000
        AND it.upto <= oldest.upto + 33554432;
    GET DIAGNOSTICS count = ROW_COUNT;
    IF count = 0 THEN
        DELETE FROM tellwire.aside it WHERE it.journal = of_journal AND (it.follower, it.number) IN
            (SELECT follower, number FROM tellwire.aside WHERE journal = of_journal LIMIT 100);
        GET DIAGNOSTICS count = ROW_COUNT;
    END IF;
    IF count = 0 THEN
        DELETE FROM tellwire.parts it WHERE it.journal = of_journal;
        DELETE FROM tellwire.runs it WHERE it.journal = of_journal AND (it.part, it.last) IN
            (SELECT part, last FROM tellwire.runs WHERE journal = of_journal LIMIT 10000);
        GET DIAGNOSTICS count = ROW_COUNT;
    END IF;
    RETURN count;
END $$;

FUNCTION tellwire.drop_rows_7()
RETURNS trigger SECURITY DEFINER
SET search_path=pg_catalog, pg_temp SET jit=off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    IF TG_OP = 'TRUNCATE' THEN
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            SELECT it.kind, it.key, it.generation, it.slot FROM tellwire.entities it
            WHERE it.generation IS NOT NULL ON CONFLICT DO NOTHING;
    ELSE
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            VALUES (OLD.kind, OLD.key, OLD.generation, OLD.slot) ON CONFLICT DO NOTHING;
    END IF;
    RETURN NULL;
END $$;

FUNCTION tellwire.due_buckets_7(of_kind text, most bigint, OUT buckets bigint[], OUT dues bigint[])
RETURNS record
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
BEGIN
    WITH RECURSIVE firsts (bucket, due) AS (
        (SELECT it.bucket, it.due FROM tellwire.pending it WHERE it.kind = of_kind
            ORDER BY it.bucket, it.due LIMIT 1)
        UNION ALL SELECT next.bucket, next.due FROM firsts,
            LATERAL (SELECT it.bucket, it.due FROM tellwire.pending it
                WHERE it.kind = of_kind AND it.bucket > firsts.bucket
                ORDER BY it.bucket, it.due LIMIT 1) next)
    SELECT array_agg(entry.bucket), array_agg(entry.due) INTO buckets, dues
        FROM (SELECT * FROM firsts LIMIT most) entry;
END $$;

FUNCTION tellwire.due_keys_4(of_kind text, firsts bigint[], lasts bigint[], afters bigint[], timed boolean[], most bigint, skipped text[], OUT present bigint, OUT keys text[], OUT dues bigint[], OUT ids bigint[], OUT last_id bigint, OUT oldest_xid bigint, OUT next_xid bigint)
RETURNS record
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
BEGIN
    present := tellwire.now_2() / 1000;
    last_id := tellwire.last_id_4();
    -- `age` gives the distance to the next transaction number, without assigning one.
    SELECT oldest::text::bigint, oldest::text::bigint + age(oldest::xid) INTO oldest_xid, next_xid
        FROM pg_snapshot_xmin(pg_current_snapshot()) oldest;
    -- The shortcut for an idle kind starts at its dead rows, which a scan of few ranges avoids.
    IF cardinality(firsts) > 16 THEN
        PERFORM FROM tellwire.pending it WHERE it.kind = of_kind LIMIT 1;
        IF NOT FOUND THEN
            RETURN;
        END IF;
    END IF;
    SELECT array_agg(entry.key), array_agg(entry.due), array_agg(entry.id) INTO keys, dues, ids
        FROM unnest(firsts, lasts, afters, timed) slots (first, last, after, timed),
            LATERAL (SELECT slots.after, 0 WHERE slots.after IS NOT NULL UNION ALL
                SELECT 9223372036854775807, 9223372036854775806 WHERE slots.timed) list (after, due),
            LATERAL (SELECT it.key, it.due, it.id FROM tellwire.pending it
                WHERE it.kind = of_kind AND it.bucket = slots.first >> 6
                    AND (it.due, it.id) > (0, list.after) AND it.due <= list.due
                    AND it.slot BETWEEN slots.first AND slots.last
                    AND it.key NOT IN (SELECT unnest(skipped))
                ORDER BY it.due, it.id LIMIT most) entry;
END $$;

FUNCTION tellwire.due_rows_6(kinds text[], keys text[], afters bigint[], most bigint, most_bytes bigint, all_bytes bigint)
RETURNS TABLE(place integer, present bigint, id bigint, name text, due bigint, scheduled bigint, attempts bigint, takeovers bigint, error text, recurrence text, format text, message bytea)
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
DECLARE
    -- Each entity has an even number for its new posts, and the next number for its timed rows.
    list integer;
    previous integer := 0;
    -- The number of rows that the list may still return, or -1 after its end.
    free bigint;
    -- The value of `all_bytes` at which the list is full.
    floor bigint;
BEGIN
    present := tellwire.now_2() / 1000;
    FOR place, list, id, name, due, scheduled, attempts, takeovers, error, recurrence, format,
            message
        IN SELECT e.place, 2 * e.place + (entry.due > 0 IS TRUE)::integer, entry.*
        FROM (SELECT unnest(kinds) AS kind, unnest(keys) AS key, unnest(afters) AS after,
            generate_series(1, cardinality(keys)) AS place) e
        LEFT JOIN LATERAL (
            (SELECT it.id, it.name, it.due, it.scheduled, it.attempts, it.takeovers, it.error,
                    it.recurrence, it.format, it.message FROM tellwire.pending it
                WHERE it.kind = e.kind AND it.key = e.key AND it.due = 0 AND it.id > e.after
                ORDER BY it.id LIMIT most + 1)
            UNION ALL
            (SELECT it.id, it.name, it.due, it.scheduled, it.attempts, it.takeovers, it.error,
                    it.recurrence, it.format, it.message FROM tellwire.pending it
                WHERE it.kind = e.kind AND it.key = e.key
                    AND it.due BETWEEN 1 AND 9223372036854775806
                ORDER BY it.due, it.id LIMIT most + 1)) entry ON true
    LOOP
        IF list <> previous THEN
            EXIT WHEN all_bytes <= 0 AND place > previous / 2;
            previous := list;
            free := most;
            floor := all_bytes - most_bytes;
        END IF;
        IF free > 0 AND all_bytes > floor AND due <= present THEN
            free := free - 1;
            all_bytes := all_bytes - octet_length(message);
            RETURN NEXT;
        ELSIF free >= 0 THEN
            free := -1;
            message := NULL;
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;

FUNCTION tellwire.expire_receipts_7(start bigint, present bigint, most bigint, OUT deleted bigint, OUT reached bigint)
RETURNS record AS $$
DECLARE
    cutoff CONSTANT bigint := least(present, tellwire.now_2() / 1000);
BEGIN
    PERFORM tellwire.careful_2('2s');
    PERFORM set_config('synchronous_commit', 'local', true);
    WITH chosen AS MATERIALIZED (SELECT expired.tableoid, expired.ctid
                FROM tellwire.receipts expired WHERE expired.expires BETWEEN start AND cutoff
                ORDER BY expired.expires LIMIT most FOR UPDATE SKIP LOCKED),
            gone AS (DELETE FROM tellwire.receipts it USING chosen
                WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid RETURNING it.expires)
        SELECT count(*), CASE WHEN count(*) < most THEN cutoff ELSE max(gone.expires) END
            INTO deleted, reached FROM gone;
END $$;

FUNCTION tellwire.fill_index_6(of_kind text, of_name text, of_build bigint, old_cursor text, new_cursor text, slots bigint[], keys text[], versions bigint[], entries text[])
RETURNS text[] AS $$
DECLARE
    busy text[];
BEGIN
    PERFORM tellwire.careful_2('2s');
    PERFORM FROM tellwire.indexes it WHERE it.kind = of_kind AND it.name = of_name
        AND it.build = of_build AND it.cursor IS NOT DISTINCT FROM old_cursor FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    SELECT array_agg(e.slot) FILTER (WHERE locked.version = e.version),
            array_agg(e.key) FILTER (WHERE locked.version = e.version),
            array_agg(e.list) FILTER (WHERE locked.version = e.version),
            array_agg(e.key) FILTER (WHERE locked.version IS NULL AND e.version = (
                SELECT tellwire.version_2(it.format, it.state) FROM tellwire.entities it
                WHERE it.kind = of_kind AND it.slot = e.slot AND it.key = e.key))
        INTO slots, keys, entries, busy
        FROM (SELECT unnest(slots) AS slot, unnest(keys) AS key, unnest(versions) AS version,
            unnest(entries) AS list) e
        LEFT JOIN LATERAL (SELECT tellwire.version_2(it.format, it.state) AS version
            FROM tellwire.entities it
            WHERE it.kind = of_kind AND it.slot = e.slot AND it.key = e.key
            FOR NO KEY UPDATE SKIP LOCKED) locked ON true;
    PERFORM tellwire.replace_entries_6(of_kind, ARRAY[of_name], slots, keys, entries);
    UPDATE tellwire.indexes it SET cursor = new_cursor
        WHERE it.kind = of_kind AND it.name = of_name AND busy IS NULL;
    RETURN coalesce(busy, '{}');
END $$;

FUNCTION tellwire.follow_2(of_name text, new_follower text)
RETURNS bigint AS $$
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

FUNCTION tellwire.guard_triggers_8()
RETURNS trigger
SET search_path=pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE strpos(prosrc, 'pg_partition_root') = 0
        AND oid IN (to_regproc('tellwire.unindex_6'), to_regproc('tellwire.drop_rows_7')))
    THEN
        PERFORM tellwire.define_triggers_8();
    END IF;
    RETURN NULL;
END $$;

FUNCTION tellwire.has_placeholder_6(of_kind text, of_name text)
RETURNS boolean
SET enable_sort=off AS $$
BEGIN
    PERFORM FROM tellwire.index_entries it WHERE it.kind = of_kind AND it.name = of_name
        AND it.value <= E'\\x00' AND it.value >= E'\\x00' ORDER BY it.value, it.key LIMIT 1;
    RETURN FOUND;
END $$;

FUNCTION tellwire.is_locked_8(patience text, of_journal text, of_kind text, of_shard bigint)
RETURNS boolean AS $$
BEGIN
    PERFORM tellwire.careful_2(patience);
    IF of_journal IS NULL THEN
        PERFORM FROM tellwire.shards it WHERE it.kind = of_kind AND it.shard = of_shard
            FOR NO KEY UPDATE;
    ELSE
        PERFORM FROM tellwire.journals it WHERE it.name = of_journal FOR NO KEY UPDATE;
        LOCK TABLE tellwire.records IN ROW EXCLUSIVE MODE;
    END IF;
    RETURN false;
EXCEPTION WHEN lock_not_available THEN
    RETURN true;
END $$;

FUNCTION tellwire.last_id_4()
RETURNS bigint SECURITY DEFINER
SET search_path=pg_catalog, pg_temp AS $$
    SELECT coalesce(pg_sequence_last_value(pg_get_serial_sequence('tellwire.pending', 'id')), 0)
$$;

FUNCTION tellwire.merge_2(of_store text, batch bigint, of_name text, kinds text[], r_part text[], r_number bigint[], r_time bigint[], r_format bigint[], r_message bytea[])
RETURNS bigint[] AS $$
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
        LEFT JOIN tellwire.formats it ON it.label = kind.name;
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

FUNCTION tellwire.name_2(new_journals text[], of_formats text[], new_formats text[])
RETURNS void AS $$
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

FUNCTION tellwire.now_2()
RETURNS bigint AS $$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint $$;

FUNCTION tellwire.part_2(of_number bigint, of_time bigint)
RETURNS text AS $$
    SELECT left(encode(sha256(string_agg(substring(int8send(it.value) FROM 9 - byte FOR 1),
                ''::bytea ORDER BY it.place, byte)), 'hex'), 16) || lpad(to_hex(of_number), 16, '0')
        FROM (VALUES (1, of_number), (2, of_time)) it (place, value), generate_series(1, 8) byte
$$;

FUNCTION tellwire.read_receipts_5(queries integer[], kinds text[], keys text[], ids text[], most_bytes bigint)
RETURNS TABLE(formats text[], replies bytea[])
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET jit=off AS $$
BEGIN
    RETURN QUERY SELECT array_agg(entry.format ORDER BY entry.place),
            array_agg(entry.reply ORDER BY entry.place)
        FROM (SELECT wanted.request, wanted.place, stored.format, stored.reply,
                sum(octet_length(stored.reply)) OVER (ORDER BY wanted.place
                    ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
            FROM unnest(queries, kinds, keys, ids) WITH ORDINALITY
                wanted (request, kind, key, id, place)
            LEFT JOIN LATERAL (SELECT it.format, it.reply FROM tellwire.receipts it
                WHERE it.kind = wanted.kind AND it.key = wanted.key AND it.id = wanted.id
                LIMIT 1) stored ON true) entry
        WHERE coalesce(entry.bytes_before, 0) < most_bytes
        GROUP BY entry.request ORDER BY entry.request;
END $$;

FUNCTION tellwire.read_rows_7(kinds text[], slots bigint[], keys text[], names text[], starts bytea[], ends bytea[], reversed boolean[], limits bigint[], page_bytes bigint, most_bytes bigint)
RETURNS TABLE(id bytea, format text, value bytea, revision bigint, has_more boolean)
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
DECLARE
    wanted record;
    count bigint;
    bytes bigint;
BEGIN
    FOR wanted IN SELECT e.*, stored.generation,
            tellwire.revision_7(stored.generation, stored.revision) AS revision
        FROM (SELECT unnest(kinds) AS kind, unnest(slots) AS slot, unnest(keys) AS key,
            unnest(names) AS name, unnest(starts) AS low, unnest(ends) AS high,
            unnest(reversed) AS is_reversed, unnest(limits) AS most) e
        LEFT JOIN LATERAL (SELECT it.generation, it.revision FROM tellwire.entities it
            WHERE it.kind = e.kind AND it.slot = e.slot AND it.key = e.key LIMIT 1) stored ON true
    LOOP
        revision := wanted.revision;
        has_more := false;
        count := 0;
        bytes := 0;
        FOR id, format, value IN
            (SELECT it.id, it.format, it.value FROM tellwire.rows it
                WHERE NOT wanted.is_reversed AND it.kind = wanted.kind AND it.key = wanted.key
                    AND it.generation = wanted.generation AND it.name = wanted.name
                    AND it.id >= wanted.low AND it.id < wanted.high
                ORDER BY it.id LIMIT wanted.most + 1)
            UNION ALL (SELECT it.id, it.format, it.value FROM tellwire.rows it
                WHERE wanted.is_reversed AND it.kind = wanted.kind AND it.key = wanted.key
                    AND it.generation = wanted.generation AND it.name = wanted.name
                    AND it.id >= wanted.low AND it.id < wanted.high
                ORDER BY it.id DESC LIMIT wanted.most + 1)
        LOOP
            has_more := count >= wanted.most
                OR count > 0 AND bytes + octet_length(value) > page_bytes;
            EXIT WHEN has_more;
            count := count + 1;
            bytes := bytes + octet_length(value);
            RETURN NEXT;
        END LOOP;
        id := NULL;
        format := NULL;
        value := NULL;
        RETURN NEXT;
        most_bytes := most_bytes - bytes - 100 * count;
        EXIT WHEN most_bytes <= 0;
    END LOOP;
END $$;

FUNCTION tellwire.read_states_6(kinds text[], slots bigint[], keys text[], most_bytes bigint)
RETURNS TABLE(format text, state bytea)
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET jit=off AS $$
BEGIN
    FOR format, state IN SELECT stored.format || coalesce(' ' || stored.hashes, ''), stored.state
        FROM (SELECT unnest(kinds) AS kind, unnest(slots) AS slot, unnest(keys) AS key) e
        LEFT JOIN LATERAL (SELECT it.format, it.hashes, it.state FROM tellwire.entities it
            WHERE it.kind = e.kind AND it.slot = e.slot AND it.key = e.key LIMIT 1) stored ON true
    LOOP
        RETURN NEXT;
        most_bytes := most_bytes - coalesce(octet_length(state), 0);
        EXIT WHEN most_bytes <= 0;
    END LOOP;
END $$;

FUNCTION tellwire.read_states_7(kinds text[], slots bigint[], keys text[], most_bytes bigint)
RETURNS TABLE(format text, state bytea, revision bigint)
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET jit=off AS $$
BEGIN
    FOR format, state, revision IN SELECT stored.format || coalesce(' ' || stored.hashes, ''),
            stored.state, tellwire.revision_7(stored.generation, stored.revision)
        FROM (SELECT unnest(kinds) AS kind, unnest(slots) AS slot, unnest(keys) AS key) e
        LEFT JOIN LATERAL (SELECT it.format, it.hashes, it.state, it.generation, it.revision
            FROM tellwire.entities it
            WHERE it.kind = e.kind AND it.slot = e.slot AND it.key = e.key LIMIT 1) stored ON true
    LOOP
        RETURN NEXT;
        most_bytes := most_bytes - coalesce(octet_length(state), 0);
        EXIT WHEN most_bytes <= 0;
    END LOOP;
END $$;

FUNCTION tellwire.refuse_deleted_3()
RETURNS trigger AS $$
DECLARE
    deleted text;
BEGIN
    SELECT it.name INTO deleted FROM tellwire.journals it
        WHERE it.id = NEW.journal AND it.format = 'tellwire:deleted';
    IF FOUND THEN
        RAISE EXCEPTION 'journal `%` was deleted', deleted;
    END IF;
    RETURN NEW;
END $$;

FUNCTION tellwire.release_2(of_name text, old_holder text)
RETURNS void AS $$
BEGIN
    PERFORM tellwire.careful_2('2s');
    -- A released lease is written again, so that a retry waits for the standby: see `again_2`.
    UPDATE tellwire.leases it SET until = '-infinity', holder = ''
        WHERE it.name = of_name AND (it.holder = old_holder OR it.until = '-infinity');
END $$;

FUNCTION tellwire.replace_entries_6(of_kind text, names text[], slots bigint[], keys text[], entries text[])
RETURNS void AS $$
BEGIN
    DELETE FROM tellwire.index_entries it USING (SELECT stored.tableoid, stored.ctid
            FROM (SELECT unnest(keys) AS key, unnest(entries) AS list) e,
                LATERAL (SELECT entry.tableoid, entry.ctid, entry.name, entry.value
                    FROM tellwire.index_entries entry
                    WHERE entry.kind = of_kind AND entry.key = e.key OFFSET 0) stored
            WHERE stored.name = ANY (names) AND stored.name || '=' || encode(stored.value, 'hex')
                <> ALL (string_to_array(e.list, ' ')) OFFSET 0) chosen
        WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid;
    INSERT INTO tellwire.index_entries (kind, slot, key, name, value)
        SELECT of_kind, e.slot, e.key, split_part(e.entry, '=', 1),
            decode(split_part(e.entry, '=', 2), 'hex')
        FROM (SELECT l.slot, l.key, unnest(string_to_array(l.list, ' ')) AS entry
            FROM (SELECT unnest(slots) AS slot, unnest(keys) AS key, unnest(entries) AS list) l) e
        WHERE split_part(e.entry, '=', 1) = ANY (names)
        ON CONFLICT DO NOTHING;
END $$;

FUNCTION tellwire.revision_7(generation bigint, revision bigint)
RETURNS bigint AS $$
    SELECT CASE WHEN generation IS NULL THEN 0 ELSE greatest(revision, 1) END
$$;

FUNCTION tellwire.run_2(of_journal integer, of_part text, new_first bigint, new_last bigint, new_shift bigint, new_time bigint)
RETURNS void AS $$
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

FUNCTION tellwire.split_2(of_name text, of_part text, behind bigint, new_part text)
RETURNS bigint[] AS $$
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

FUNCTION tellwire.state_page_6(of_kind text, most bigint, most_bytes bigint, of_name text, first_slot bigint, keys text[], bounds bytea[], is_reversed boolean, must_be_complete boolean)
RETURNS TABLE(remark text, value bytea, key text, format text, state bytea)
SET plan_cache_mode=force_generic_plan SET enable_seqscan=off SET enable_bitmapscan=off SET enable_sort=off SET jit=off AS $$
DECLARE
    positions refcursor;
    of_slot bigint;
    of_key text;
    is_built boolean;
BEGIN
    IF of_name IS NULL THEN
        OPEN positions FOR SELECT ''::bytea, it.slot, it.key FROM tellwire.entities it
            WHERE it.kind = of_kind AND (it.slot, it.key) > (first_slot, keys[1])
            ORDER BY it.slot, it.key;
    ELSE
        SELECT it.cursor IS NULL INTO is_built FROM tellwire.indexes it
            WHERE it.kind = of_kind AND it.name = of_name;
        remark := CASE WHEN NOT FOUND THEN 'unregistered'
            WHEN must_be_complete AND (NOT is_built OR tellwire.has_placeholder_6(of_kind, of_name))
            THEN 'incomplete' END;
        IF remark IS NOT NULL THEN
            RETURN NEXT;
            RETURN;
        ELSIF is_reversed THEN
            OPEN positions FOR SELECT it.value, it.slot, it.key FROM tellwire.index_entries it
                WHERE it.kind = of_kind AND it.name = of_name AND it.value < E'\\xff'
                    AND (it.value, it.key) < (bounds[2], keys[2]) AND it.value >= bounds[1]
                ORDER BY it.value DESC, it.key DESC;
        ELSE
            OPEN positions FOR SELECT it.value, it.slot, it.key FROM tellwire.index_entries it
                WHERE it.kind = of_kind AND it.name = of_name AND it.value < E'\\xff'
                    AND (it.value, it.key) > (bounds[1], keys[1]) AND it.value < bounds[2]
                ORDER BY it.value, it.key;
        END IF;
    END IF;
    LOOP
        FETCH positions INTO value, of_slot, of_key;
        EXIT WHEN NOT FOUND;
        IF most = 0 OR most_bytes < 0 THEN
            remark := 'more';
            state := NULL;
            RETURN NEXT;
            EXIT;
        END IF;
        SELECT it.key, it.format || coalesce(' ' || it.hashes, ''), it.state
            INTO key, format, state FROM tellwire.entities it
            WHERE it.kind = of_kind AND it.slot = of_slot AND it.key = of_key;
        CONTINUE WHEN NOT FOUND;
        RETURN NEXT;
        most := most - 1;
        most_bytes := most_bytes - octet_length(state);
    END LOOP;
    CLOSE positions;
END $$;

FUNCTION tellwire.sweep_rows_7(INOUT of_kind text, INOUT of_key text, is_single boolean, most bigint, OUT deleted bigint)
RETURNS record
SET enable_bitmapscan=off SET enable_sort=off AS $$
DECLARE
    next tellwire.dropped;
    last record;
BEGIN
    PERFORM tellwire.careful_2('2s');
    deleted := 0;
    -- One node sweeps at a time, and the others do not wait for it.
    IF NOT is_single
        AND NOT pg_try_advisory_xact_lock(hashtextextended('tellwire dropped', 0)) THEN
        RETURN;
    END IF;
    WHILE deleted < most LOOP
        SELECT * INTO next FROM tellwire.dropped it WHERE (it.kind, it.key) >= (of_kind, of_key)
            ORDER BY it.kind, it.key, it.generation LIMIT 1;
        EXIT WHEN NOT FOUND OR is_single AND (next.kind, next.key) <> (of_kind, of_key);
        of_kind := next.kind;
        of_key := next.key;
        SELECT * INTO next FROM tellwire.dropped it WHERE it.kind = of_kind AND it.key = of_key
            AND it.generation = next.generation FOR UPDATE;
        CONTINUE WHEN NOT FOUND;
        -- An operator or a copy may have deleted a state and inserted it again.
        PERFORM FROM tellwire.entities it WHERE it.kind = of_kind AND it.slot = next.slot
            AND it.key = of_key AND it.generation = next.generation;
        IF NOT FOUND THEN
            WITH chosen AS MATERIALIZED (SELECT old.tableoid, old.ctid FROM tellwire.rows old
                        WHERE old.kind = of_kind AND old.key = of_key
                            AND old.generation = next.generation
                            AND (old.name, old.id) > (next.name, next.id)
                        ORDER BY old.name, old.id LIMIT most - deleted),
                    gone AS (DELETE FROM tellwire.rows it USING chosen
                        WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid
                        RETURNING it.name, it.id)
                SELECT count(*) AS count, max(gone.name) AS name,
                        (array_agg(gone.id ORDER BY gone.name DESC, gone.id DESC))[1] AS id
                    INTO last FROM gone;
            deleted := deleted + last.count;
        END IF;
        IF deleted < most THEN
            DELETE FROM tellwire.dropped it
                WHERE it.kind = of_kind AND it.key = of_key AND it.generation = next.generation;
            deleted := deleted + 1;
        ELSE
            UPDATE tellwire.dropped it SET name = last.name, id = last.id
                WHERE it.kind = of_kind AND it.key = of_key AND it.generation = next.generation;
        END IF;
    END LOOP;
END $$;

FUNCTION tellwire.take_2(of_name text, new_holder text, ms bigint)
RETURNS TABLE(holder text, number bigint) AS $$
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

FUNCTION tellwire.take_7(of_name text, new_holder text, ms bigint, spares_expired boolean)
RETURNS TABLE(holder text, number bigint) AS $$
BEGIN
    PERFORM tellwire.careful_2('2s');
    RETURN QUERY SELECT it.holder, NULL::bigint FROM tellwire.leases it
        WHERE spares_expired AND it.name = of_name AND it.holder <> new_holder
            AND it.until > '-infinity' AND it.until < clock_timestamp();
    IF NOT FOUND THEN
        RETURN QUERY SELECT * FROM tellwire.take_2(of_name, new_holder, ms);
    END IF;
END $$;

FUNCTION tellwire.time_2(of_journal integer, of_part text, of_number bigint)
RETURNS bigint AS $$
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

FUNCTION tellwire.unindex_6()
RETURNS trigger SECURITY DEFINER
SET search_path=pg_catalog, pg_temp SET enable_seqscan=off SET jit=off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(hashtextextended('tellwire indexes', 0));
    IF TG_OP = 'TRUNCATE' THEN
        DELETE FROM tellwire.index_entries;
        RETURN NULL;
    END IF;
    DELETE FROM tellwire.index_entries it WHERE it.kind = OLD.kind AND it.key = OLD.key;
    INSERT INTO tellwire.index_entries (kind, slot, key, name, value)
        SELECT NEW.kind, NEW.slot, NEW.key, it.name, E'\\x00' FROM tellwire.indexes it
        WHERE it.kind = NEW.kind ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

FUNCTION tellwire.version_2(format text, state bytea)
RETURNS bigint AS $$
    SELECT ('x' || left(encode(sha256(convert_to(format, 'UTF8') || decode('00', 'hex') || state),
        'hex'), 16))::bit(64)::bigint & 9223372036854775807 | 1
$$;

FUNCTION tellwire.write_7(of_store text, batch bigint, writes integer, patience text, entities tellwire.entities_3, messages tellwire.messages_3, positions tellwire.positions_3, appends tellwire.appends_3, steps tellwire.steps_3, receipts tellwire.receipts_5, entries tellwire.entries_6, changes tellwire.rows_7)
RETURNS bigint[] AS $$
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

FUNCTION tellwire.write_entities_3(part tellwire.entities_3, outcomes bigint[], locations tid[])
RETURNS bigint[] AS $$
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

FUNCTION tellwire.write_entries_6(part tellwire.entities_3, given tellwire.entries_6, outcomes bigint[])
RETURNS void AS $$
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

FUNCTION tellwire.write_messages_3(part tellwire.messages_3, outcomes bigint[])
RETURNS bigint[]
SET enable_sort=off AS $$
DECLARE
    step record;
    stored record;
BEGIN
    IF part.step && ARRAY['post', 'set'] THEN
        PERFORM tellwire.advance_ids_3();
    END IF;
    FOR step IN SELECT * FROM unnest(part.write, part.step, part.kind, part.key, part.slot,
            part.name, part.id, part.old_due, part.due, part.scheduled, part.attempts,
            part.takeovers, part.text, part.format, part.message) WITH ORDINALITY
            p (write, step, kind, key, slot, name, id, old_due, due, scheduled, attempts, takeovers,
                text, format, message, place)
        WHERE outcomes[p.write] >= 0 AND p.step NOT LIKE 'shared %' ORDER BY p.place LOOP
        CASE step.step
        WHEN 'post' THEN
            INSERT INTO tellwire.pending (kind, key, due, bucket, slot, scheduled, format, message)
                VALUES (step.kind, step.key, step.due, step.slot >> 6, step.slot,
                    CASE WHEN step.due = 0 AND step.scheduled = 0 THEN tellwire.now_2() / 1000
                        ELSE step.scheduled END, step.format, step.message);
        -- The rule is that of `PendingRow::set_again`. Attributes follow a format after ` @`.
        WHEN 'set' THEN
            INSERT INTO tellwire.pending AS it
                    (kind, key, due, bucket, slot, name, scheduled, recurrence, format, message)
                VALUES (step.kind, step.key, step.due, step.slot >> 6, step.slot, step.name,
                    step.scheduled, step.text, step.format, step.message)
                ON CONFLICT (kind, key, name) WHERE name IS NOT NULL DO UPDATE
                    SET id = excluded.id, due = excluded.due, scheduled = excluded.scheduled,
                        recurrence = excluded.recurrence, attempts = 0, takeovers = 0,
                        error = NULL, format = excluded.format, message = excluded.message
                    WHERE it.recurrence IS DISTINCT FROM excluded.recurrence
                        OR it.recurrence IS NULL
                        AND ((it.scheduled, split_part(it.format, ' @', 1), it.message) <>
                                (step.scheduled, split_part(step.format, ' @', 1), step.message)
                            OR substring(it.format FROM ' @format=([^ ]+)')
                                <> substring(step.format FROM ' @format=([^ ]+)'));
            IF NOT FOUND AND step.text IS NOT NULL THEN
                SELECT it.tableoid, it.ctid INTO stored FROM tellwire.pending it
                    WHERE it.kind = step.kind AND it.key = step.key
                        AND it.name BETWEEN step.name AND step.name ORDER BY it.name;
                UPDATE tellwire.pending it
                    SET format = step.format, message = step.message, due = least(it.due, step.due),
                        attempts = CASE it.due WHEN 9223372036854775807 THEN 0 ELSE it.attempts END,
                        takeovers = CASE it.due WHEN 9223372036854775807
                            THEN least(it.takeovers, 2) ELSE it.takeovers END
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid
                        AND (it.due = 9223372036854775807
                            OR (it.format, it.message) <> (step.format, step.message));
            END IF;
        WHEN 'cancel' THEN
            FOR stored IN SELECT it.tableoid, it.ctid FROM tellwire.pending it
                WHERE it.kind = step.kind AND it.key = step.key
                    AND it.name BETWEEN step.name AND step.name ORDER BY it.name FOR UPDATE LOOP
                DELETE FROM tellwire.pending it
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid;
            END LOOP;
        -- The empty name belongs to a declared schedule.
        WHEN 'cancel all' THEN
            FOR stored IN SELECT it.tableoid, it.ctid FROM tellwire.pending it
                WHERE it.kind = step.kind AND it.key = step.key
                    AND coalesce(it.name > '', strpos(it.format, ' @own') > 0)
                ORDER BY it.due, it.id FOR UPDATE LOOP
                DELETE FROM tellwire.pending it
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid;
            END LOOP;
        WHEN 'update' THEN
            UPDATE tellwire.pending it SET due = step.due, scheduled = step.scheduled,
                    attempts = step.attempts, takeovers = step.takeovers, error = step.text
                WHERE it.kind = step.kind AND it.key = step.key AND it.bucket = step.slot >> 6
                    AND it.due = step.old_due AND it.id = step.id;
        WHEN 'delete' THEN
            DELETE FROM tellwire.pending it WHERE it.kind = step.kind AND it.key = step.key
                AND it.bucket = step.slot >> 6 AND it.due = step.old_due AND it.id = step.id;
        END CASE;
    END LOOP;
    RETURN outcomes;
END $$;

FUNCTION tellwire.write_messages_6(part tellwire.messages_3, outcomes bigint[], locations tid[])
RETURNS bigint[] AS $$
DECLARE
    unused text;
BEGIN
    IF 'shared update' = ANY (part.step) THEN
        UPDATE tellwire.pending it SET due = p.due, scheduled = p.scheduled, attempts = p.attempts,
                takeovers = p.takeovers, error = p.text
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key,
                unnest(part.id) AS id, unnest(part.due) AS due,
                unnest(part.scheduled) AS scheduled, unnest(part.attempts) AS attempts,
                unnest(part.takeovers) AS takeovers, unnest(part.text) AS text) p
            WHERE it.ctid = p.location
                AND (it.kind, it.key, it.id) IS NOT DISTINCT FROM (p.kind, p.key, p.id)
                AND p.step = 'shared update' AND outcomes[p.write] >= 0;
    END IF;
    IF 'shared delete' = ANY (part.step) THEN
        DELETE FROM tellwire.pending it
            USING (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key,
                unnest(part.id) AS id) p
            WHERE it.ctid = p.location
                AND (it.kind, it.key, it.id) IS NOT DISTINCT FROM (p.kind, p.key, p.id)
                AND p.step = 'shared delete' AND outcomes[p.write] >= 0;
    END IF;
    IF part.step && '{shared post,shared set}' THEN
        unused := tellwire.advance_ids_3();
    END IF;
    -- The rows receive their IDs in the order of the arrays.
    IF 'shared post' = ANY (part.step) THEN
        INSERT INTO tellwire.pending (kind, key, due, bucket, slot, scheduled, format, message)
            SELECT p.kind, p.key, p.due, p.slot >> 6, p.slot,
                CASE WHEN p.due = 0 AND p.scheduled = 0 THEN tellwire.now_2() / 1000
                    ELSE p.scheduled END, p.format, p.message
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.due) AS due, unnest(part.scheduled) AS scheduled,
                unnest(part.format) AS format, unnest(part.message) AS message) p
            WHERE p.step = 'shared post' AND outcomes[p.write] >= 0;
    END IF;
    -- Like the step `set` below, for reminders that do not recur.
    IF 'shared set' = ANY (part.step) THEN
        INSERT INTO tellwire.pending AS it
                (kind, key, due, bucket, slot, name, scheduled, format, message)
            SELECT p.kind, p.key, p.due, p.slot >> 6, p.slot, p.name, p.scheduled, p.format,
                p.message
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.name) AS name, unnest(part.due) AS due,
                unnest(part.scheduled) AS scheduled, unnest(part.format) AS format,
                unnest(part.message) AS message) p
            WHERE p.step = 'shared set' AND outcomes[p.write] >= 0
            ON CONFLICT (kind, key, name) WHERE name IS NOT NULL DO UPDATE
                SET id = excluded.id, due = excluded.due, scheduled = excluded.scheduled,
                    recurrence = NULL, attempts = 0, takeovers = 0, error = NULL,
                    format = excluded.format, message = excluded.message
                WHERE it.recurrence IS NOT NULL
                    OR (it.scheduled, split_part(it.format, ' @', 1), it.message) <> (excluded.scheduled,
                        split_part(excluded.format, ' @', 1), excluded.message)
                    OR substring(it.format FROM ' @format=([^ ]+)')
                        <> substring(excluded.format FROM ' @format=([^ ]+)');
    END IF;
    IF part.step <@ '{shared delete,shared post,shared set,shared update}' THEN
        RETURN outcomes;
    END IF;
    RETURN tellwire.write_messages_3(part, outcomes);
END $$;

FUNCTION tellwire.write_positions_3(part tellwire.positions_3, outcomes bigint[])
RETURNS bigint[] AS $$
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

FUNCTION tellwire.write_receipts_5(part tellwire.receipts_5, outcomes bigint[])
RETURNS bigint[] AS $$
BEGIN
    INSERT INTO tellwire.receipts (kind, key, id, expires, format, reply)
        SELECT r.kind, r.key, r.id, r.expires, r.format, r.reply
        FROM (SELECT unnest(part.write) AS write, unnest(part.kind) AS kind,
            unnest(part.key) AS key, unnest(part.id) AS id, unnest(part.expires) AS expires,
            unnest(part.format) AS format, unnest(part.reply) AS reply) r
        WHERE outcomes[r.write] >= 0;
    RETURN outcomes;
END $$;

FUNCTION tellwire.write_records_6(of_store text, batch bigint, patience text, of_journal text, of_format text, ends bigint[], messages bytea[])
RETURNS bigint[] AS $$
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

FUNCTION tellwire.write_rows_7(part tellwire.rows_7, outcomes bigint[])
RETURNS bigint[] AS $$
DECLARE
    -- The generation of each write's entity, or 0 if the write changes no rows.
    generations bigint[] := array_fill(0::bigint, ARRAY[cardinality(outcomes)]);
    revised record;
BEGIN
    IF part.revision = part.base THEN
        RETURN outcomes;
    END IF;
    FOR revised IN UPDATE tellwire.entities it
        SET generation = coalesce(it.generation, chosen.revision), revision = chosen.revision
        FROM (SELECT e.write, e.revision, stored.tableoid, stored.ctid
            FROM (SELECT unnest(part.write) AS write, unnest(part.kind) AS kind,
                    unnest(part.slot) AS slot, unnest(part.key) AS key, unnest(part.base) AS base,
                    unnest(part.revision) AS revision) e,
                LATERAL (SELECT entity.tableoid, entity.ctid FROM tellwire.entities entity
                    WHERE entity.kind = e.kind AND entity.slot = e.slot AND entity.key = e.key
                    LIMIT 1) stored
            WHERE outcomes[e.write] >= 0 AND e.revision <> e.base OFFSET 0) chosen
        WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid
        RETURNING chosen.write, it.generation
    LOOP
        generations[revised.write] := revised.generation;
    END LOOP;
    INSERT INTO tellwire.rows (kind, key, generation, name, id, format, value)
        SELECT r.kind, r.key, generations[r.write], r.name, r.id, r.format, r.value
        FROM (SELECT unnest(part.row_write) AS write, unnest(part.row_kind) AS kind,
            unnest(part.row_key) AS key, unnest(part.row_name) AS name, unnest(part.row_id) AS id,
            unnest(part.row_format) AS format, unnest(part.row_value) AS value) r
        WHERE r.value IS NOT NULL AND generations[r.write] <> 0
        ON CONFLICT (kind, key, generation, name, id)
            DO UPDATE SET format = excluded.format, value = excluded.value;
    IF array_position(part.row_format, NULL) IS NOT NULL THEN
        DELETE FROM tellwire.rows it USING (SELECT stored.tableoid, stored.ctid
                FROM (SELECT unnest(part.row_write) AS write, unnest(part.row_kind) AS kind,
                        unnest(part.row_key) AS key, unnest(part.row_name) AS name,
                        unnest(part.row_id) AS id, unnest(part.row_format) AS format) r,
                    LATERAL (SELECT old.tableoid, old.ctid FROM tellwire.rows old
                        WHERE old.kind = r.kind AND old.key = r.key
                            AND old.generation = generations[r.write] AND old.name = r.name
                            AND old.id = r.id LIMIT 1) stored
                WHERE r.format IS NULL OFFSET 0) chosen
            WHERE it.ctid = chosen.ctid AND it.tableoid = chosen.tableoid;
    END IF;
    RETURN outcomes;
END $$;

FUNCTION tellwire.write_state_7(of_store text, batch bigint, patience text, of_kind text, of_shard bigint, epoch bigint, of_slot bigint, of_key text, base bigint, new_format text, new_hashes text, new_state bytea, entries tellwire.entries_6)
RETURNS bigint[] AS $$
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

FUNCTION tellwire.write_steps_3(part tellwire.steps_3, outcomes bigint[])
RETURNS bigint[] AS $$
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
