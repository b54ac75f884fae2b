-- The migrations `indexes` and `collections`, as e091f3e sends them. Each does nothing unless its
-- marker, its tables or its triggers are missing.

DO $migrate$ DECLARE template pg_proc; grantee text; BEGIN
PERFORM pg_advisory_xact_lock(hashtextextended('tellwire tables', 0));
IF EXISTS (SELECT FROM tellwire.about WHERE CASE WHEN name = 'indexes'
    THEN value::bigint >= 2 END) AND to_regclass('tellwire.index_entries') IS NOT NULL
    AND EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regproc('tellwire.unindex_6')
    AND tgrelid = to_regclass('tellwire.entities')) THEN
    RETURN;
END IF;
SELECT * INTO template FROM pg_proc WHERE oid = 'tellwire.careful_2'::regproc;
PERFORM set_config('role', pg_get_userbyid(template.proowner), true);
PERFORM set_config('lock_timeout', least(setting::bigint + 2000,
    12000)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
BEGIN LOCK TABLE tellwire.entities IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
BEGIN LOCK TABLE tellwire.indexes IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
BEGIN LOCK TABLE tellwire.index_entries IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
PERFORM set_config('lock_timeout', '200ms', true);
-- The migration `indexes`: indexes over entity states (see `store/indexes.rs`), and paged reads.
--
-- Whoever changes the entries of an entity holds the lock on its state. A writer of states also
-- shares the advisory lock `tellwire indexes` before it reads the registered indexes. A build
-- starts under that lock, and therefore sees every state whose writer did not know of the build.
--
-- The functions pass an entry as the text `name=value`, with the value in hexadecimal.

-- Restoring an older dump removes the marker and the trigger, but may leave the tables behind.
IF NOT EXISTS (SELECT FROM tellwire.about WHERE name = 'indexes')
    OR to_regclass('tellwire.indexes') IS NULL OR to_regclass('tellwire.index_entries') IS NULL
THEN
    DROP TABLE IF EXISTS tellwire.indexes, tellwire.index_entries;
    CREATE TABLE tellwire.indexes (
        kind text COLLATE "C",
        name text COLLATE "C",
        build bigint NOT NULL,
        -- The last key that the build has visited: empty at its start, and NULL after its end.
        cursor text COLLATE "C",
        -- In milliseconds since the Unix epoch.
        declared_at bigint NOT NULL,
        PRIMARY KEY (kind, name)
    );
    CREATE TABLE tellwire.index_entries (
        kind text COLLATE "C",
        key text COLLATE "C",
        name text COLLATE "C",
        -- UTF-8, or a single zero byte as the placeholder.
        value bytea,
        slot bigint NOT NULL,
        PRIMARY KEY (kind, key, name, value)
    );
    -- The condition always holds. It hides this index from the plans for lookups by key.
    CREATE INDEX ON tellwire.index_entries (kind, name, value, key) WHERE value < E'\\xff';
END IF;

-- A role that may use entity states may use indexes in the same way.
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT format('GRANT %s ON tellwire.indexes, tellwire.index_entries TO %s',
            acl.privilege_type,
            CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END)
        FROM pg_class entities, aclexplode(entities.relacl) acl
        WHERE entities.oid = 'tellwire.entities'::regclass
    LOOP
        EXECUTE statement;
    END LOOP;
END;

-- Further columns for `entities_3` in `writes.sql`: the sorted indexes that the writer knows, and
-- the entries. Both lists are separated by spaces.
IF to_regtype('tellwire.entries_6') IS NULL THEN
    CREATE TYPE tellwire.entries_6 AS (known text[], entries text[], unchanged boolean[]);
END IF;

-- Replaces the entries of some entities in the indexes `names`.
CREATE OR REPLACE FUNCTION tellwire.replace_entries_6(
    of_kind text, names text[], slots bigint[], keys text[], entries text[]
) RETURNS void LANGUAGE plpgsql AS $$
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

-- Returns whether a state waits for its entries.
CREATE OR REPLACE FUNCTION tellwire.has_placeholder_6(of_kind text, of_name text)
RETURNS boolean LANGUAGE plpgsql STABLE SET enable_sort = off AS $$
BEGIN
    PERFORM FROM tellwire.index_entries it WHERE it.kind = of_kind AND it.name = of_name
        AND it.value <= E'\\x00' AND it.value >= E'\\x00' ORDER BY it.value, it.key LIMIT 1;
    RETURN FOUND;
END $$;

-- Covers the writers other than `write_7`: older releases, and SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.unindex_6() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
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

IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = 'tellwire.unindex_6'::regproc
        AND tgrelid = 'tellwire.entities'::regclass) THEN
    CREATE TRIGGER unindex AFTER INSERT OR UPDATE OR DELETE ON tellwire.entities FOR EACH ROW
        WHEN (current_setting('tellwire.writes_entries', true) IS DISTINCT FROM 'on')
        EXECUTE FUNCTION tellwire.unindex_6();
    CREATE TRIGGER unindex_all AFTER TRUNCATE ON tellwire.entities
        EXECUTE FUNCTION tellwire.unindex_6();
    -- States may have changed without the trigger.
    TRUNCATE tellwire.indexes, tellwire.index_entries;
END IF;

-- Applies an `IndexChange` other than `Fill`. `at` is the current time or the cutoff.
CREATE OR REPLACE FUNCTION tellwire.change_index_6(
    of_kind text, of_name text, step text, new_build bigint, at bigint, most bigint
) RETURNS boolean LANGUAGE plpgsql SET enable_sort = off AS $$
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

-- Applies a `Fill`, or returns NULL if the index has another build or cursor. Waiting for a state
-- could deadlock with a writer, so the call returns the keys of the locked states instead. The
-- cursor moves only if there are none.
CREATE OR REPLACE FUNCTION tellwire.fill_index_6(
    of_kind text, of_name text, of_build bigint, old_cursor text, new_cursor text,
    slots bigint[], keys text[], versions bigint[], entries text[]
) RETURNS text[] LANGUAGE plpgsql AS $$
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

-- Answers a `PageQuery`; `of_name` is NULL for a query without an index. The function is `STABLE`,
-- so that all its statements share a snapshot. The last row may have a `remark` instead of a state.
CREATE OR REPLACE FUNCTION tellwire.state_page_6(
    of_kind text, most bigint, most_bytes bigint, of_name text, first_slot bigint,
    keys text[], bounds bytea[], is_reversed boolean, must_be_complete boolean
) RETURNS TABLE (remark text, value bytea, key text, format text, state bytea)
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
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

-- A role that could call the existing functions can call the new ones.
FOR grantee IN SELECT CASE acl.grantee WHEN 0 THEN 'PUBLIC'
        ELSE acl.grantee::regrole::text END
    FROM aclexplode(coalesce(template.proacl, acldefault('f', template.proowner))) acl
LOOP
    EXECUTE 'GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO ' || grantee;
END LOOP;
INSERT INTO tellwire.about VALUES ('indexes', '2')
    ON CONFLICT (name) DO UPDATE SET value = excluded.value;
END $migrate$;

DO $migrate$ DECLARE template pg_proc; grantee text; BEGIN
PERFORM pg_advisory_xact_lock(hashtextextended('tellwire tables', 0));
IF EXISTS (SELECT FROM tellwire.about WHERE CASE WHEN name = 'collections'
    THEN value::bigint >= 1 END) AND to_regclass('tellwire.rows') IS NOT NULL
    AND to_regclass('tellwire.dropped') IS NOT NULL
    AND EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regproc('tellwire.drop_rows_7')
    AND tgrelid = to_regclass('tellwire.entities')) THEN
    RETURN;
END IF;
SELECT * INTO template FROM pg_proc WHERE oid = 'tellwire.careful_2'::regproc;
PERFORM set_config('role', pg_get_userbyid(template.proowner), true);
PERFORM set_config('lock_timeout', least(setting::bigint + 2000,
    12000)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
BEGIN LOCK TABLE tellwire.entities IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
BEGIN LOCK TABLE tellwire.rows IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
BEGIN LOCK TABLE tellwire.dropped IN SHARE UPDATE EXCLUSIVE MODE;
EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;
PERFORM set_config('lock_timeout', '200ms', true);
-- The migration `collections`: the rows of entities (see `store/collections.rs`).

-- Restoring an older dump removes the marker of this migration, but may leave the tables behind.
IF NOT EXISTS (SELECT FROM tellwire.about WHERE name = 'collections')
    OR to_regclass('tellwire.rows') IS NULL OR to_regclass('tellwire.dropped') IS NULL
THEN
    DROP TABLE IF EXISTS tellwire.rows, tellwire.dropped;
    CREATE TABLE tellwire.rows (
        kind text COLLATE "C",
        key text COLLATE "C",
        generation bigint,
        name text COLLATE "C",
        -- A zero byte and a big-endian number, or the byte 1 and UTF-8.
        id bytea,
        format text NOT NULL,
        value bytea NOT NULL,
        PRIMARY KEY (kind, key, generation, name, id)
    );
    CREATE TABLE tellwire.dropped (
        kind text COLLATE "C",
        key text COLLATE "C",
        generation bigint,
        slot bigint NOT NULL,
        -- The last row that was swept. The next sweep passes none of the deleted index entries.
        name text COLLATE "C" NOT NULL DEFAULT '',
        id bytea NOT NULL DEFAULT '',
        PRIMARY KEY (kind, key, generation)
    );
END IF;

ALTER TABLE tellwire.entities ADD IF NOT EXISTS generation bigint,
    ADD IF NOT EXISTS revision bigint;

-- A role that may use entity states may use rows in the same way.
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT format('GRANT %s ON tellwire.rows, tellwire.dropped TO %s',
            acl.privilege_type,
            CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END)
        FROM pg_class entities, aclexplode(entities.relacl) acl
        WHERE entities.oid = 'tellwire.entities'::regclass
    LOOP
        EXECUTE statement;
    END LOOP;
END;

-- The part of a batch that changes rows; see `writes.sql`. The arrays `row_*` hold the last change
-- of each row, in which a NULL value means a removal.
IF to_regtype('tellwire.rows_7') IS NULL THEN
    CREATE TYPE tellwire.rows_7 AS (
        write integer[], kind text[], slot bigint[], key text[], base bigint[], revision bigint[],
        row_write integer[], row_kind text[], row_key text[], row_name text[], row_id bytea[],
        row_format text[], row_value bytea[]
    );
END IF;

-- Returns 0 for an entity without rows, and otherwise a positive number, even after an SQL edit.
CREATE OR REPLACE FUNCTION tellwire.revision_7(generation bigint, revision bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN generation IS NULL THEN 0 ELSE greatest(revision, 1) END
$$;

-- Refuses the writes whose entity has another revision. The entities are already locked.
CREATE OR REPLACE FUNCTION tellwire.check_rows_7(part tellwire.rows_7, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION tellwire.write_rows_7(part tellwire.rows_7, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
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

-- Like `read_states_6`, with the revision of each entity.
CREATE OR REPLACE FUNCTION tellwire.read_states_7(
    kinds text[], slots bigint[], keys text[], most_bytes bigint
) RETURNS TABLE (format text, state bytea, revision bigint) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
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

-- Answers each `RowQuery` with its rows, and a last row without an ID. Omits the last queries once
-- the result holds `most_bytes`. The function is `STABLE`, so that all its statements share a
-- snapshot.
CREATE OR REPLACE FUNCTION tellwire.read_rows_7(
    kinds text[], slots bigint[], keys text[], names text[], starts bytea[], ends bytea[],
    reversed boolean[], limits bigint[], page_bytes bigint, most_bytes bigint
) RETURNS TABLE (id bytea, format text, value bytea, revision bigint, has_more boolean)
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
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

-- Deletes up to `most` rows and dropped generations, beginning with those of the given entity.
-- With `is_single`, deletes only that entity's. Returns the count, and the last entity visited.
CREATE OR REPLACE FUNCTION tellwire.sweep_rows_7(
    INOUT of_kind text, INOUT of_key text, is_single boolean, most bigint, OUT deleted bigint
) LANGUAGE plpgsql SET enable_bitmapscan = off SET enable_sort = off AS $$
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

-- Covers every writer, including older releases and the SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.drop_rows_7() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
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

IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = 'tellwire.drop_rows_7'::regproc
        AND tgrelid = 'tellwire.entities'::regclass) THEN
    CREATE TRIGGER drop_rows AFTER DELETE ON tellwire.entities FOR EACH ROW
        WHEN (OLD.generation IS NOT NULL) EXECUTE FUNCTION tellwire.drop_rows_7();
    CREATE TRIGGER drop_all_rows BEFORE TRUNCATE ON tellwire.entities
        EXECUTE FUNCTION tellwire.drop_rows_7();
END IF;

-- A role that could call the existing functions can call the new ones.
FOR grantee IN SELECT CASE acl.grantee WHEN 0 THEN 'PUBLIC'
        ELSE acl.grantee::regrole::text END
    FROM aclexplode(coalesce(template.proacl, acldefault('f', template.proowner))) acl
LOOP
    EXECUTE 'GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO ' || grantee;
END LOOP;
INSERT INTO tellwire.about VALUES ('collections', '1')
    ON CONFLICT (name) DO UPDATE SET value = excluded.value;
END $migrate$;
