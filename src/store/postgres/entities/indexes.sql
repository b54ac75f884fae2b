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
