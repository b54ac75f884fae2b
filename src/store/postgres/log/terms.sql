-- The migration `terms`: the terms of records that were copied from a file (see `copied.rs`).

-- Restoring an older dump removes the marker of this migration, but may leave the table behind.
IF NOT EXISTS (SELECT FROM tellwire.about WHERE name = 'terms')
        OR to_regclass('tellwire.terms') IS NULL THEN
    DROP TABLE IF EXISTS tellwire.terms;
    CREATE TABLE tellwire.terms (
        journal integer,
        first bigint,
        -- 32 hexadecimal digits.
        id text NOT NULL,
        PRIMARY KEY (journal, first)
    );
END IF;

-- A role that may use records may use terms in the same way.
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT format('GRANT %s ON tellwire.terms TO %s', acl.privilege_type,
            CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END)
        FROM pg_class records, aclexplode(records.relacl) acl
        WHERE records.oid = 'tellwire.records'::regclass LOOP
        EXECUTE statement;
    END LOOP;
END;
