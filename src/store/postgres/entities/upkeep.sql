-- The migration `upkeep`: polls and cleanups whose cost does not depend on the size or the age of a
-- table, and settings of the tables.

-- Returns the first `most` buckets of a kind that have rows, each with its earliest due time. Each
-- bucket takes one probe of an index. The settings are explained in `careful_2`.
CREATE OR REPLACE FUNCTION tellwire.due_buckets_7(
    of_kind text, most bigint, OUT buckets bigint[], OUT dues bigint[]
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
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

-- Deletes up to `most` receipts that have expired by both the caller's and the server's clock, and
-- returns their count and the time at which the next call can start. Skips the index entries before
-- the time `start`, which are those of deleted rows. A failover may undo the deletion, so the call
-- waits for no standby.
CREATE OR REPLACE FUNCTION tellwire.expire_receipts_7(
    start bigint, present bigint, most bigint, OUT deleted bigint, OUT reached bigint
) LANGUAGE plpgsql AS $$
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

-- The settings only save time, so a table that is busy, partitioned or tuned keeps its own.
BEGIN
    IF (SELECT relkind = 'r' AND reloptions IS NULL FROM pg_class
            WHERE oid = 'tellwire.receipts'::regclass) THEN
        ALTER TABLE tellwire.receipts SET (autovacuum_vacuum_scale_factor = 0.02);
    END IF;
EXCEPTION WHEN lock_not_available OR insufficient_privilege THEN NULL;
END;
-- LZ4 needs PostgreSQL 14, and a server that was built with it.
BEGIN
    IF EXISTS (SELECT FROM pg_attribute it WHERE attrelid = 'tellwire.entities'::regclass
            AND attname = 'state' AND to_jsonb(it) ->> 'attcompression' = '') THEN
        EXECUTE 'ALTER TABLE tellwire.entities ALTER state SET COMPRESSION lz4';
    END IF;
EXCEPTION WHEN lock_not_available OR insufficient_privilege OR feature_not_supported THEN NULL;
END;
