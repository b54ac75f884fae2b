//! Schema migrations: additive changes to version 2 of the tables.
//!
//! A node refuses a database whose `version` in `tellwire.about` is higher than its own, and nodes
//! must be able to restart during a rolling upgrade and after a rollback. Therefore `version` stays
//! at 2, and each migration records its revision in a separate row.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::store::postgres::OUTAGE_TIMEOUT;
use crate::store::postgres::connection::link::{Failure, Link};
use crate::store::postgres::connection::settings::{QUERY_TIMEOUT, Target};

/// A schema change that running nodes tolerate.
struct Migration {
    /// The name of the row in `tellwire.about` that holds the applied revision.
    marker: &'static str,
    /// The revision, which must be increased whenever `sql` changes after a release. A higher
    /// stored revision is accepted.
    revision: u32,
    /// The existing tables that `sql` may lock; see [`cancel_vacuums`].
    tables: &'static [&'static str],
    /// PL/pgSQL statements, which run in one transaction as the owner of the schema's objects. The
    /// statements must be idempotent, because restoring an older dump removes the marker but not
    /// the created objects.
    sql: &'static str,
    /// An SQL condition that holds if the migration's objects exist. Logical replication copies
    /// the marker, but no objects.
    is_present: &'static str,
}

/// All migrations, in the order in which they are applied.
const MIGRATIONS: &[Migration] = &[
    Migration {
        marker: "schema_hashes",
        revision: 1,
        tables: &["formats", "entities", "snapshots"],
        sql: include_str!("schema_hashes.sql"),
        is_present: "to_regclass('tellwire.formats_label_key') IS NOT NULL",
    },
    Migration {
        marker: "safe_writes",
        revision: 2,
        tables: &[],
        sql: include_str!("safe_writes.sql"),
        is_present: "to_regproc('tellwire.version_2') IS NOT NULL",
    },
    Migration {
        marker: "pending",
        revision: 3,
        tables: &["pending"],
        sql: include_str!("../entities/pending.sql"),
        is_present: "to_regclass('tellwire.pending') IS NOT NULL \
            AND to_regproc('tellwire.due_rows_6') IS NOT NULL",
    },
    Migration {
        marker: "deletion",
        revision: 2,
        tables: &["records"],
        sql: include_str!("../log/deletion.sql"),
        is_present: "to_regproc('tellwire.delete_3') IS NOT NULL \
            AND to_regproc('tellwire.refuse_deleted_3') IS NOT NULL \
            AND EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('tellwire.delete_3') \
                AND strpos(prosrc, 'RETURN NULL') > 0)",
    },
    Migration {
        marker: "receipts",
        revision: 2,
        tables: &["receipts"],
        sql: include_str!("../entities/receipts.sql"),
        is_present: "to_regclass('tellwire.receipts') IS NOT NULL \
                     AND to_regproc('tellwire.write_receipts_5') IS NOT NULL",
    },
    Migration {
        marker: "triggers",
        revision: 1,
        tables: &["about"],
        sql: include_str!("../entities/triggers.sql"),
        // Restoring an older dump replaces the functions with versions that lack the check.
        is_present: "(SELECT count(*) FROM pg_proc WHERE strpos(prosrc, 'pg_partition_root') > 0 \
            AND oid IN (to_regproc('tellwire.unindex_6'), to_regproc('tellwire.drop_rows_7'))) = 2 \
            AND to_regproc('tellwire.define_triggers_8') IS NOT NULL \
            AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass('tellwire.about') \
                AND tgfoid = to_regproc('tellwire.guard_triggers_8'))",
    },
    Migration {
        marker: "indexes",
        revision: 2,
        tables: &["entities", "indexes", "index_entries"],
        sql: include_str!("../entities/indexes.sql"),
        is_present: "to_regclass('tellwire.index_entries') IS NOT NULL \
            AND EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regproc('tellwire.unindex_6') \
                AND tgrelid = to_regclass('tellwire.entities'))",
    },
    Migration {
        marker: "terms",
        revision: 1,
        tables: &["terms"],
        sql: include_str!("../log/terms.sql"),
        is_present: "to_regclass('tellwire.terms') IS NOT NULL",
    },
    Migration {
        marker: "collections",
        revision: 1,
        tables: &["entities", "rows", "dropped"],
        sql: include_str!("../entities/collections.sql"),
        is_present: "to_regclass('tellwire.rows') IS NOT NULL \
            AND to_regclass('tellwire.dropped') IS NOT NULL \
            AND EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regproc('tellwire.drop_rows_7') \
                AND tgrelid = to_regclass('tellwire.entities'))",
    },
    Migration {
        marker: "writes",
        revision: 7,
        tables: &[],
        sql: concat!(
            include_str!("../writer/writes.sql"),
            include_str!("../writer/writes/messages.sql"),
            include_str!("../writer/writes/shortcuts.sql")
        ),
        is_present: "to_regproc('tellwire.write_7') IS NOT NULL",
    },
    Migration {
        marker: "leases",
        revision: 1,
        tables: &[],
        sql: include_str!("../leases.sql"),
        is_present: "to_regproc('tellwire.take_7') IS NOT NULL",
    },
    Migration {
        marker: "directory",
        revision: 1,
        tables: &[],
        sql: include_str!("../directory.sql"),
        is_present: "to_regclass('tellwire.nodes') IS NOT NULL",
    },
    Migration {
        marker: "upkeep",
        revision: 1,
        tables: &["receipts", "entities"],
        sql: include_str!("../entities/upkeep.sql"),
        is_present: "to_regproc('tellwire.due_buckets_7') IS NOT NULL",
    },
    Migration {
        marker: "locks",
        revision: 1,
        tables: &[],
        sql: include_str!("../writer/locks.sql"),
        is_present: "to_regproc('tellwire.is_locked_8') IS NOT NULL",
    },
    Migration {
        marker: "claims",
        revision: 1,
        tables: &[],
        sql: include_str!("../claims.sql"),
        is_present: "to_regproc('tellwire.claim_9') IS NOT NULL",
    },
];

impl Target {
    /// Applies the migrations that the database lacks, and advances a stale sequence. No special
    /// privilege is needed if the database is up to date.
    pub(crate) async fn migrate(&self, link: &Link) -> Result<(), Failure> {
        let conditions = Vec::from_iter(MIGRATIONS.iter().map(Migration::is_applied));
        let rows = link.rows(self, &format!("SELECT {}", conditions.join(", ")), &[]).await?;
        for (column, migration) in MIGRATIONS.iter().enumerate() {
            if !rows.first().is_some_and(|row| row.get(column)) {
                let Migration { marker, revision, .. } = migration;
                self.check_may_migrate(link).await?;
                self.change_schema(link, marker, &migration.statement()).await?;
                tracing::debug!(store = self.name, marker, revision, "database migrated");
            }
        }
        link.rows(self, CHECK_IDS, &[]).await.map(drop)
    }

    /// Executes statements that have a short lock timeout, and retries while they time out. All
    /// queries of running nodes wait behind a statement that waits for a table lock.
    pub(crate) async fn change_schema(
        &self,
        link: &Link,
        migration: &str,
        sql: &str,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        loop {
            match link.execute_within(self, CHANGE_TIMEOUT, sql).await {
                // The statements may have opened a transaction.
                Err(Failure::Locked(_)) => link.execute(self, "ROLLBACK").await?,
                result => return result,
            }
            if Instant::now() >= deadline {
                let blocker = link.rows(self, OLDEST_LOCK_HOLDER, &[]).await?;
                let blocker = blocker.first().map_or("another session", |row| row.get(0));
                return Err(Failure::Locked(format!(
                    "the migration `{migration}` got no lock within {OUTAGE_TIMEOUT:?}, because \
                     {blocker} uses the schema `tellwire`; connect again when it has finished"
                )));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn check_may_migrate(&self, link: &Link) -> Result<(), Failure> {
        let rows = link.rows(self, UNPRIVILEGED, &[]).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        let user: &str = row.get(0);
        let owner: &str = row.get(1);
        let grant = match (row.get(2), row.get(3)) {
            (true, _) => format!("GRANT CREATE ON SCHEMA tellwire TO {owner}"),
            (false, true) => format!("GRANT {owner} TO {user} WITH SET TRUE"),
            (false, false) => format!("GRANT {owner} TO {user}"),
        };
        Err(Failure::Refused(format!(
            "the schema `tellwire` needs a migration, which requires ownership of its objects and \
             the `CREATE` privilege on it; connect once as their owner `{owner}`, or run `{grant}`"
        )))
    }
}

impl Migration {
    /// Returns an SQL condition that holds if the database has this migration or a later revision.
    fn is_applied(&self) -> String {
        let Self { marker, revision, is_present, .. } = self;
        format!(
            "EXISTS (SELECT FROM tellwire.about WHERE CASE WHEN name = '{marker}' \
             THEN value::bigint >= {revision} END) AND {is_present}"
        )
    }

    /// Returns the migration as a single statement, which is atomic even through a pooler. The
    /// statement takes the same advisory lock as the creation of the tables.
    fn statement(&self) -> String {
        let Self { marker, revision, tables, sql, .. } = self;
        let is_applied = self.is_applied();
        let cancel_vacuums = cancel_vacuums(tables);
        format!(
            "DO $migrate$ DECLARE template pg_proc; grantee text; existing oid[]; added text; BEGIN
            {PIN_SEARCH_PATH};
            PERFORM pg_advisory_xact_lock(hashtextextended('tellwire tables', 0));
            IF {is_applied} THEN
                RETURN;
            END IF;
            SELECT * INTO template FROM pg_proc WHERE oid = 'tellwire.careful_2'::regproc;
            PERFORM set_config('role', pg_get_userbyid(template.proowner), true);
            existing := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = template.pronamespace);
            {cancel_vacuums}
            {sql}
            -- A role that could call the existing functions can call the new ones.
            FOR added, grantee IN SELECT it.oid::regprocedure::text,
                    CASE acl.grantee WHEN 0 THEN 'PUBLIC' ELSE acl.grantee::regrole::text END
                FROM pg_proc it,
                    aclexplode(coalesce(template.proacl, acldefault('f', template.proowner))) acl
                WHERE it.pronamespace = template.pronamespace AND it.oid <> ALL (existing)
            LOOP
                EXECUTE 'GRANT EXECUTE ON FUNCTION ' || added || ' TO ' || grantee;
            END LOOP;
            INSERT INTO tellwire.about VALUES ('{marker}', '{revision}')
                ON CONFLICT (name) DO UPDATE SET value = excluded.value;
            END $migrate$"
        )
    }
}

/// Returns PL/pgSQL statements that end any autovacuum of the tables, and then set
/// [`LOCK_TIMEOUT`].
///
/// PostgreSQL cancels an autovacuum only for a session that has waited for `deadlock_timeout`. Such
/// a long wait is harmless for the lock that the vacuum itself holds, because that lock delays no
/// reads or writes. A vacuum that cannot be cancelled is no error here, because a migration that
/// only replaces functions needs no lock.
pub(crate) fn cancel_vacuums(tables: &[&str]) -> String {
    let locks = tables.iter().map(|table| {
        format!(
            "BEGIN LOCK TABLE tellwire.{table} IN SHARE UPDATE EXCLUSIVE MODE;
            EXCEPTION WHEN lock_not_available OR undefined_table THEN NULL; END;"
        )
    });
    format!(
        "PERFORM set_config('lock_timeout', least(setting::bigint + {CANCEL_MILLIS},
            {MAX_VACUUM_WAIT_MILLIS})::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
        {}
        PERFORM set_config('lock_timeout', '{LOCK_TIMEOUT}', true);",
        String::from_iter(locks)
    )
}

/// A statement that keeps a change of the schema from calling another role's functions with the
/// owner's privileges. An overload on the search path wins if its argument types fit better.
pub(super) const PIN_SEARCH_PATH: &str = "SET LOCAL search_path = pg_catalog, pg_temp";
/// A query that returns a row unless the current role may migrate: the role, the owner, whether the
/// role may act as the owner, and whether the server has the option `SET` for memberships.
///
/// Since PostgreSQL 16, the creator of a role is its member, but may not act as the role.
const UNPRIVILEGED: &str = "SELECT pg_catalog.quote_ident(current_user), \
    proowner::regrole::text, may_act, has_set \
    FROM pg_proc, (SELECT current_setting('server_version_num')::int >= 160000) v (has_set), \
    pg_has_role(proowner, CASE WHEN has_set THEN 'SET' ELSE 'MEMBER' END) may_act \
    WHERE oid = 'tellwire.careful_2'::regproc \
    AND NOT (may_act AND has_schema_privilege(proowner, 'tellwire', 'CREATE'))";
const CHECK_IDS: &str = "SELECT tellwire.check_ids_4()";
/// A query that describes the session which has held a lock in the schema for longest.
const OLDEST_LOCK_HOLDER: &str = "SELECT pg_catalog.format('the session %s (%s)', l.pid, \
    coalesce(nullif(a.application_name, ''), \
        CASE WHEN a.usesysid IS NULL THEN 'autovacuum' ELSE 'unnamed' END)) \
    FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_stat_activity a USING (pid) \
    WHERE c.relnamespace = 'tellwire'::regnamespace AND l.granted AND l.pid <> pg_backend_pid() \
    AND a.datname = current_database() \
    ORDER BY a.application_name = 'tellwire', a.xact_start LIMIT 1";
/// How long a migration may wait for a lock, and thereby stall the running nodes.
const LOCK_TIMEOUT: &str = "200ms";
/// The time that a cancelled autovacuum is given to end, in milliseconds.
const CANCEL_MILLIS: u64 = 2_000;
/// The longest wait for the vacuum of one table, in milliseconds. This allows for a
/// `deadlock_timeout` of 10 s.
const MAX_VACUUM_WAIT_MILLIS: u64 = 12_000;
/// The timeout of one attempt of a migration, which may wait for the vacuums of three tables.
const CHANGE_TIMEOUT: Duration =
    QUERY_TIMEOUT.saturating_add(Duration::from_millis(3 * MAX_VACUUM_WAIT_MILLIS));
/// The time between two attempts of a migration, in which the running nodes work undisturbed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
