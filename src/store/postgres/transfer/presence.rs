//! Presence: how a [copy](crate::store::transfer) finds the other users of a database.
//!
//! PostgreSQL hides the statements of other roles, but shows all locks. Each connection of a
//! writable store therefore holds a shared advisory lock. Nothing requests that lock exclusively,
//! so the lock blocks nobody, even if it stays behind on a pooler's connection.

/// An expression that takes the lock for the rest of the session. The keys spell `tellwire`.
pub(crate) const MARK_SESSION: &str =
    "pg_catalog.pg_try_advisory_lock_shared(1952803948, 2003399269)";

/// Describes another session of the database, and tells whether the session belongs to a store.
/// Such sessions come first, and are followed by the sessions whose statements are hidden. `$1`
/// holds the sessions to ignore.
///
/// Every node keeps a connection open. A pooler may replace the session that has the lock, so a
/// session is also recognized by its `application_name` or its last statement. The sessions of
/// transfers have a name of their own.
pub(crate) const OTHER_SESSION: &str = r"SELECT format(
        'the session %s (%s) of the role %s from %s is connected', pid,
        coalesce(nullif(application_name, ''), 'unnamed'), usename,
        coalesce(host(client_addr), 'a local or hidden address')), is_store
    FROM pg_stat_activity, LATERAL (SELECT (pid IN (SELECT l.pid FROM pg_locks l
            WHERE l.locktype = 'advisory'
                AND (l.classid, l.objid, l.objsubid) = (1952803948, 2003399269, 2))
        OR application_name IN ('tellwire', current_setting('application_name'))
        OR backend_type = 'client backend' AND query ~ 'tellwire[.]([a-z_]+_[0-9]+[(]|batches)'
    ) IS TRUE) session (is_store)
    WHERE datname = current_database() AND pid <> ALL ($1) AND pid <> pg_backend_pid()
        AND application_name <> 'tellwire transfer'
        AND (is_store OR backend_type IS NULL AND usesysid IS NOT NULL)
    ORDER BY is_store DESC, pid LIMIT 1";
