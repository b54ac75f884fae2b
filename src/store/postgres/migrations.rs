//! Schema migrations: additive changes to version 2 of the tables.
//!
//! Older releases refuse a database whose `version` in `tellwire.about` is higher than 2, and their
//! nodes must be able to restart during a rolling upgrade. Therefore `version` stays at 2, and each
//! migration records its revision in a separate row.

use super::init::ABOUT;
use super::link::{Failure, Link};
use super::target::Target;

/// A schema change that is compatible with older releases.
struct Migration {
    /// The name of the row in `tellwire.about` that holds the applied revision.
    marker: &'static str,
    /// The revision, which must be increased whenever `sql` changes after a release. A higher
    /// stored revision is accepted.
    revision: u32,
    /// PL/pgSQL statements, which run in one transaction as the owner of the schema's objects. The
    /// statements must be idempotent, because restoring an older dump removes the marker but not
    /// the created objects.
    sql: &'static str,
}

/// All migrations, in the order in which they are applied.
const MIGRATIONS: &[Migration] = &[
    Migration { marker: "schema_hashes", revision: 1, sql: include_str!("schema_hashes.sql") },
    Migration { marker: "safe_writes", revision: 1, sql: include_str!("safe_writes.sql") },
    Migration { marker: "pending", revision: 1, sql: include_str!("pending.sql") },
    Migration { marker: "deletion", revision: 1, sql: include_str!("deletion.sql") },
    Migration { marker: "writes", revision: 1, sql: include_str!("writes.sql") },
];

impl Target {
    /// Applies the migrations that the database lacks. No special privilege is needed if the
    /// database is up to date.
    pub(super) async fn migrate(&self, link: &Link) -> Result<(), Failure> {
        let metadata = link.rows(self, ABOUT, &[]).await?;
        for migration in MIGRATIONS {
            let marker = metadata.iter().find(|row| row.get::<_, &str>(0) == migration.marker);
            let applied = marker.and_then(|row| row.get::<_, &str>(1).parse::<u32>().ok());
            if applied < Some(migration.revision) {
                self.check_may_migrate(link).await?;
                link.execute(self, &migration.statement()).await?;
                let Migration { marker, revision, .. } = migration;
                tracing::debug!(store = self.name, marker, revision, "database migrated");
            }
        }
        Ok(())
    }

    async fn check_may_migrate(&self, link: &Link) -> Result<(), Failure> {
        let rows = link.rows(self, UNPRIVILEGED, &[]).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        let user: &str = row.get(0);
        let owner: &str = row.get(1);
        Err(Failure::Refused(format!(
            "the schema `tellwire` needs a migration, which requires ownership of its objects and \
             the `CREATE` privilege on it; connect once as their owner `{owner}`, or run \
             `GRANT {owner} TO {user}`"
        )))
    }
}

impl Migration {
    /// Returns the migration as a single statement, which is atomic even through a pooler. The
    /// statement takes the same advisory lock as the creation of the tables.
    fn statement(&self) -> String {
        let Self { marker, revision, sql } = self;
        format!(
            "DO $migrate$ DECLARE template pg_proc; grantee text; BEGIN
            PERFORM pg_advisory_xact_lock(hashtextextended('tellwire tables', 0));
            IF EXISTS (SELECT FROM tellwire.about WHERE name = '{marker}'
                AND CASE WHEN name = '{marker}' THEN value::bigint >= {revision} END) THEN
                RETURN;
            END IF;
            SELECT * INTO template FROM pg_proc WHERE oid = 'tellwire.careful_2'::regproc;
            PERFORM set_config('lock_timeout', '5s', true),
                set_config('role', pg_get_userbyid(template.proowner), true);
            {sql}
            -- A role that could call the existing functions can call the new ones.
            FOR grantee IN SELECT CASE acl.grantee WHEN 0 THEN 'PUBLIC'
                    ELSE acl.grantee::regrole::text END
                FROM aclexplode(coalesce(template.proacl, acldefault('f', template.proowner))) acl
            LOOP
                EXECUTE 'GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO ' || grantee;
            END LOOP;
            INSERT INTO tellwire.about VALUES ('{marker}', '{revision}')
                ON CONFLICT (name) DO UPDATE SET value = excluded.value;
            END $migrate$"
        )
    }
}

/// A query that returns the current role and the owner, unless the current role may migrate.
const UNPRIVILEGED: &str = "SELECT quote_ident(current_user), proowner::regrole::text FROM pg_proc \
    WHERE oid = 'tellwire.careful_2'::regproc \
    AND NOT (pg_has_role(proowner, 'MEMBER') AND has_schema_privilege(proowner, 'tellwire', \
    'CREATE'))";
