-- The migration `directory`: the processes that find each other through this database.

CREATE TABLE IF NOT EXISTS tellwire.nodes (
    -- The public key, which the process has generated at its start.
    key bytea PRIMARY KEY,
    system text NOT NULL,
    address text NOT NULL,
    -- NULL unless the process is a member.
    cluster text,
    is_client boolean NOT NULL,
    renewed timestamptz NOT NULL
) WITH (fillfactor = 50);

-- A role that may use leases may use the directory in the same way.
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT format('GRANT %s ON tellwire.nodes TO %s', acl.privilege_type,
            CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END)
        FROM pg_class leases, aclexplode(leases.relacl) acl
        WHERE leases.oid = 'tellwire.leases'::regclass LOOP
        EXECUTE statement;
    END LOOP;
END;
