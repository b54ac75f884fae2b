-- The migration `receipts`: the replies to idempotent asks (see `store/receipts.rs`).

-- Restoring an older dump removes the marker of this migration, but may leave the table behind. Its
-- rows would confirm changes that the restore has undone.
IF NOT EXISTS (SELECT FROM tellwire.about WHERE name = 'receipts')
        OR to_regclass('tellwire.receipts') IS NULL THEN
    DROP TABLE IF EXISTS tellwire.receipts;
    CREATE TABLE tellwire.receipts (
        kind text COLLATE "C",
        key text COLLATE "C",
        id text COLLATE "C",
        -- In milliseconds since the Unix epoch.
        expires bigint NOT NULL,
        format text NOT NULL,
        reply bytea NOT NULL,
        PRIMARY KEY (kind, key, id)
    );
    -- The index omits the kind, so that the receipts of a retired kind expire too.
    CREATE INDEX ON tellwire.receipts (expires);
END IF;

-- A role that may use entity states may use receipts in the same way.
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT format('GRANT %s ON tellwire.receipts TO %s', acl.privilege_type,
            CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END)
        FROM pg_class entities, aclexplode(entities.relacl) acl
        WHERE entities.oid = 'tellwire.entities'::regclass LOOP
        EXECUTE statement;
    END LOOP;
END;

-- The part of a batch that adds receipts; see `writes.sql`.
IF to_regtype('tellwire.receipts_5') IS NULL THEN
    CREATE TYPE tellwire.receipts_5 AS (
        write integer[], kind text[], key text[], id text[], expires bigint[], format text[],
        reply bytea[]
    );
END IF;

-- Refuses the writes whose receipts exist. The lock on the shard excludes concurrent insertions.
CREATE OR REPLACE FUNCTION tellwire.check_receipts_5(part tellwire.receipts_5, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION tellwire.write_receipts_5(part tellwire.receipts_5, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO tellwire.receipts (kind, key, id, expires, format, reply)
        SELECT r.kind, r.key, r.id, r.expires, r.format, r.reply
        FROM (SELECT unnest(part.write) AS write, unnest(part.kind) AS kind,
            unnest(part.key) AS key, unnest(part.id) AS id, unnest(part.expires) AS expires,
            unnest(part.format) AS format, unnest(part.reply) AS reply) r
        WHERE outcomes[r.write] >= 0;
    RETURN outcomes;
END $$;

-- Returns one row for each distinct value in `queries`, with one array element per ID. Omits the
-- last IDs once the result holds `most_bytes`. The settings are explained in `careful_2`.
CREATE OR REPLACE FUNCTION tellwire.read_receipts_5(
    queries integer[], kinds text[], keys text[], ids text[], most_bytes bigint
) RETURNS TABLE (formats text[], replies bytea[]) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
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
