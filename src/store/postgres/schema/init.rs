//! Database initialization: validates the server's settings, and creates or upgrades the tables.

use tokio_postgres::Row;

use super::migrations::{PIN_SEARCH_PATH, cancel_vacuums};
use crate::store::identity::{Access, UNFINISHED_VERSION};
use crate::store::postgres::connection::link::{Arg, Failure, Link};
use crate::store::postgres::connection::settings::Target;
use crate::store::postgres::reads::unescape;
use crate::store::{StoreError, slot_of};

/// The contents of `tellwire.about`.
#[derive(Clone, Copy, Default)]
pub(crate) struct About {
    pub(crate) version: u32,
    pub(crate) id: u128,
    pub(crate) is_copy: bool,
    /// Whether a user that writes to the store lacks `INSERT` on this table.
    pub(crate) lacks_insert: bool,
}

impl Target {
    /// Opens the first connection and prepares the schema. Returns the connection, the store's
    /// metadata, and warnings about the server's settings. A read-only store takes the schema as it
    /// is, and does not depend on the settings.
    pub(crate) async fn open(&self) -> Result<(Link, About, Vec<&'static str>), StoreError> {
        let to_error = |failure: Failure| self.error(failure.reason());
        let link = self.connect().await.map_err(to_error)?;
        let exists = link.rows(self, TABLES_EXIST, &[]).await.map_err(to_error)?;
        let exists = exists.first().is_some_and(|row| row.get(0));
        if self.access != Access::ReadWrite {
            if !exists {
                return Err(StoreError::NotFound { store: self.name.clone() });
            }
            let about = self.read_version(&link).await.map_err(to_error)??;
            return Ok((link, about, Vec::new()));
        }
        let settings = link.rows(self, SETTINGS, &[]).await.map_err(to_error)?;
        let mut warnings = Vec::new();
        if let Some(settings) = settings.first() {
            warnings = self.check_settings(settings)?;
            warnings.extend(self.check_encoding(settings.get(6), exists)?);
        }
        if !exists {
            let create = format!("DO $make$ BEGIN {PIN_SEARCH_PATH}; {CREATE_TABLES} END $make$");
            link.execute(self, &create).await.map_err(to_error)?;
            tracing::info!(store = %self.name, "created a new store");
        }
        let about = self.read_version(&link).await.map_err(to_error)??;
        self.migrate(&link).await.map_err(to_error)?;
        let privilege = link.rows(self, LACKS_INSERT, &[]).await.map_err(to_error)?;
        let lacks_insert = privilege.first().is_some_and(|row| row.get(0));
        Ok((link, About { lacks_insert, ..about }, warnings))
    }

    async fn read_version(&self, link: &Link) -> Result<Result<About, StoreError>, Failure> {
        let mut metadata = link.rows(self, ABOUT, &[]).await?;
        if metadata.iter().any(is_first_version) {
            if self.access != Access::ReadWrite {
                let reason = "the schema has version 1; upgrade it with `Store::connect` first";
                return Ok(Err(self.error(reason)));
            }
            self.upgrade_from_v1(link).await?;
            metadata = link.rows(self, ABOUT, &[]).await?;
        }
        let value = |name: &str| {
            let row = metadata.iter().find(|row| row.get::<_, &str>(0) == name);
            row.map_or("", |row| row.get::<_, &str>(1)).to_owned()
        };
        let version = value("version").parse();
        let id = u128::from_str_radix(&value("id"), 16);
        let is_copy = !value("copied").is_empty();
        let about = version.ok().zip(id.ok()).map(|(version, id)| About {
            version,
            id,
            is_copy,
            lacks_insert: false,
        });
        let path = self.name.clone().into();
        Ok(match about {
            Some(About { version, .. }) if version > VERSION && version != UNFINISHED_VERSION => {
                Err(StoreError::Newer { path, version })
            }
            Some(about) => Ok(about),
            None => Err(StoreError::Damaged {
                path,
                why: "the table `tellwire.about` has no valid `version` or `id`".to_owned(),
            }),
        })
    }

    /// Upgrades the tables from version 1 to the current version in a single transaction. After a
    /// failure, closing the connection rolls the transaction back.
    async fn upgrade_from_v1(&self, link: &Link) -> Result<(), Failure> {
        let cancel_vacuums = cancel_vacuums(&["entities"]);
        let begin = format!(
            "BEGIN; {PIN_SEARCH_PATH}; {LOCK_SCHEMA}; DO $$ BEGIN {cancel_vacuums} END $$; \
             {LOCK_ENTITIES}"
        );
        self.change_schema(link, "version 2", &begin).await?;
        if !link.rows(self, ABOUT, &[]).await?.iter().any(is_first_version) {
            return link.execute(self, "COMMIT").await;
        }
        link.execute(self, "ALTER TABLE tellwire.entities ADD slot bigint").await?;
        let mut last = (String::new(), String::new());
        loop {
            let after = [Arg::text(last.0), Arg::text(last.1)];
            let rows = link.rows(self, NEXT_ENTITY_KEYS, &after).await?;
            let column = |index: usize| rows.iter().map(|row| row.get(index)).collect::<Vec<_>>();
            let kinds: Vec<String> = column(0);
            let keys: Vec<String> = column(1);
            let Some(end) = kinds.last().cloned().zip(keys.last().cloned()) else { break };
            last = end;
            let slots = keys.iter().map(|key| slot_of(&unescape(key)).into()).collect();
            let args = [Arg::texts(kinds), Arg::texts(keys), Arg::numbers(slots)];
            link.rows(self, SET_SLOTS, &args).await?;
        }
        link.execute(self, FINISH_UPGRADE).await
    }

    /// Returns an error for server settings that would make the store incorrect, and warnings for
    /// settings that put its data at risk.
    fn check_settings(&self, settings: &Row) -> Result<Vec<&'static str>, StoreError> {
        let text = |column: usize| settings.get::<_, &str>(column);
        let version: i32 = settings.get(0);
        let isolation = text(2);
        if version < MIN_SERVER_VERSION {
            return Err(self.error(format!(
                "PostgreSQL {} is not supported; version 13 or later is required",
                text(5)
            )));
        }
        if isolation != "read committed" {
            let reason = format!(
                "`default_transaction_isolation` is `{isolation}`, but must be `read committed`"
            );
            return Err(self.error(reason));
        }
        let has_standbys = settings.get::<_, i64>(4) > 0;
        let no_fsync = (text(1) == "off")
            .then_some("`fsync` is off: a power failure can lose or corrupt acknowledged writes");
        let no_standby = (text(3).is_empty() && has_standbys).then_some(
            "`synchronous_standby_names` is empty: a failover can lose acknowledged writes",
        );
        Ok([no_fsync, no_standby].into_iter().flatten().collect())
    }

    /// Refuses to create a store in a database that cannot represent every key and name. An
    /// existing store must stay usable, and therefore only causes a warning.
    fn check_encoding(
        &self,
        encoding: &str,
        exists: bool,
    ) -> Result<Option<&'static str>, StoreError> {
        match encoding {
            // With `SQL_ASCII` the server stores the client's bytes unconverted.
            "UTF8" | "SQL_ASCII" => Ok(None),
            _ if exists => Ok(Some(
                "`server_encoding` is not `UTF8`: keys and names with characters outside that \
                 encoding fail; restore a dump into a database created with `ENCODING 'UTF8'`",
            )),
            _ => Err(self.error(format!(
                "`server_encoding` is `{encoding}`, which cannot represent every key and name; \
                 create the database with `ENCODING 'UTF8'`"
            ))),
        }
    }

    /// Registers journals and formats on the server, which assigns their numeric IDs.
    pub(crate) async fn register_names(
        &self,
        link: &Link,
        journals: &[(String, String)],
        formats: &[String],
    ) -> Result<(), Failure> {
        let (names, first_formats): (Vec<_>, Vec<_>) = journals.iter().cloned().unzip();
        let args = [Arg::texts(names), Arg::texts(first_formats), Arg::texts(formats.to_vec())];
        link.rows(self, "SELECT tellwire.name_2($1, $2, $3)", &args).await.map(drop)
    }
}

fn is_first_version(row: &Row) -> bool {
    row.get::<_, &str>(0) == "version" && row.get::<_, &str>(1) == "1"
}

const SETTINGS: &str = "SELECT current_setting('server_version_num')::int4, \
    current_setting('fsync'), current_setting('default_transaction_isolation'), \
    current_setting('synchronous_standby_names'), \
    (SELECT count(*) FROM pg_stat_replication), current_setting('server_version'), \
    current_setting('server_encoding')";
/// Checks whether the tables exist. The query fails for a user without access to the schema.
const TABLES_EXIST: &str = "SELECT to_regclass('tellwire.about') IS NOT NULL";
const LACKS_INSERT: &str = "SELECT NOT pg_catalog.has_table_privilege('tellwire.about', 'INSERT')";
const ABOUT: &str = "SELECT name, value FROM tellwire.about WHERE name NOT LIKE 'layout %'";
/// PL/pgSQL statements that create the tables. The advisory lock ensures that only one node creates
/// the tables if several nodes connect concurrently.
const CREATE_TABLES: &str = concat!(
    "PERFORM pg_advisory_xact_lock(hashtextextended('tellwire tables', 0)); \
     IF NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = 'tellwire' AND tablename = 'about') \
     THEN IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'tellwire') THEN CREATE SCHEMA \
     tellwire; END IF;\n",
    include_str!("base/tables.sql"),
    include_str!("base/functions.sql"),
    "\nEND IF;"
);
/// The current schema version.
pub(crate) const VERSION: u32 = 2;
const LOCK_SCHEMA: &str = "SELECT pg_advisory_xact_lock(hashtextextended('tellwire tables', 0))";
/// Waits for entity writes in progress to finish.
const LOCK_ENTITIES: &str =
    "LOCK TABLE tellwire.entities IN ACCESS EXCLUSIVE MODE; SET LOCAL lock_timeout = 0";
const NEXT_ENTITY_KEYS: &str = "SELECT kind, key FROM tellwire.entities WHERE (kind, key) > ($1, \
    $2) ORDER BY kind, key LIMIT 5000";
const SET_SLOTS: &str = "UPDATE tellwire.entities it SET slot = new.slot \
    FROM unnest($1, $2, $3) new (kind, key, slot) WHERE it.kind = new.kind AND it.key = new.key";
const FINISH_UPGRADE: &str = concat!(
    "ALTER TABLE tellwire.entities DROP CONSTRAINT entities_pkey, ADD PRIMARY KEY (kind, slot, \
     key);\n",
    include_str!("base/functions.sql"),
    "\nUPDATE tellwire.about SET value = '2' WHERE name = 'version'; COMMIT"
);
/// The oldest supported server version (13), in the format of `server_version_num`.
const MIN_SERVER_VERSION: i32 = 130_000;
