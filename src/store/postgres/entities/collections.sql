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

IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = 'tellwire.drop_rows_7'::regproc
        AND tgrelid = 'tellwire.entities'::regclass) THEN
    CREATE TRIGGER drop_rows AFTER DELETE ON tellwire.entities FOR EACH ROW
        WHEN (OLD.generation IS NOT NULL) EXECUTE FUNCTION tellwire.drop_rows_7();
    CREATE TRIGGER drop_all_rows BEFORE TRUNCATE ON tellwire.entities
        EXECUTE FUNCTION tellwire.drop_rows_7();
END IF;
