//! Tests with a `search_path` on which every role may create functions.

use tellwire::Store;

use super::{node, numbers, pooler};
use crate::store_fixtures::server;

#[tokio::test]
async fn functions_on_an_open_search_path_are_never_called() {
    let Some(server) = server() else { return };
    for (grant, schema) in [(OPEN_SCHEMA, "public"), (OPEN_DATABASE, "postgres")] {
        let url = server.database().unwrap();
        server.run(&url, grant).unwrap();
        server.run(&url, &overloads(schema)).unwrap();
        let (_node, journal) = numbers(&format!("{url}?options=-c%20work_mem%3D8MB")).await;
        assert_eq!(journal.append(&7).await, Ok(1));
        assert_eq!(journal.records(1).next().await.unwrap().unwrap().message, 7);
        let reader = Store::connect_read_only(&url).await.unwrap();
        let node = node().await;
        let mut records = node.journal::<u64>("numbers", &reader).unwrap().records(1);
        assert_eq!(records.next().await.unwrap().unwrap().message, 7);
    }
}

#[tokio::test]
async fn trigger_keeps_a_search_path_that_is_not_open() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    drop(Store::connect(&url).await.unwrap());
    let trigger = "CREATE TABLE audit (); \
        CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN INSERT INTO audit DEFAULT VALUES; RETURN NEW; END'; \
        CREATE TRIGGER record BEFORE INSERT ON tellwire.records \
            FOR EACH ROW EXECUTE FUNCTION record(); \
        REVOKE CREATE ON SCHEMA public FROM PUBLIC; \
        CREATE SCHEMA open; GRANT CREATE ON SCHEMA open TO PUBLIC";
    server.run(&url, trigger).unwrap();
    let (_node, journal) = numbers(&url).await;
    assert_eq!(journal.append(&7).await, Ok(1));
}

#[tokio::test]
async fn open_search_path_behind_a_pooler_is_refused_until_the_role_has_another() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    server.run(&url, &format!("{OPEN_SCHEMA}; {OPEN_DATABASE}")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let Some((_pooler, pooled)) = pooler::start(&url, folder.path()).await else { return };
    let error = Store::connect(&pooled).await.unwrap_err().to_string();
    assert!(error.contains("ALTER ROLE postgres SET search_path = pg_catalog"), "{error}");

    let database = url.rsplit('/').next().unwrap();
    let remedy = format!("ALTER ROLE postgres IN DATABASE {database} SET search_path = pg_catalog");
    server.run(&url, &remedy).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (_pooler, pooled) = pooler::start(&url, folder.path()).await.unwrap();
    let (_node, journal) = numbers(&pooled).await;
    assert_eq!(journal.append(&7).await, Ok(1));
}

/// Returns functions that match the store's arguments better than the server's own functions.
fn overloads(schema: &str) -> String {
    let functions = ["text", "name", "bigint", "bytea"].map(|element| {
        format!(
            "CREATE FUNCTION {schema}.unnest({element}[]) RETURNS SETOF {element} \
                LANGUAGE plpgsql AS 'BEGIN RAISE ''the overload has run''; END'; \
            CREATE FUNCTION {schema}.cardinality({element}[]) RETURNS integer \
                LANGUAGE plpgsql AS 'BEGIN RAISE ''the overload has run''; END';"
        )
    });
    format!("CREATE SCHEMA IF NOT EXISTS {schema}; {}", functions.concat())
}

/// The default before PostgreSQL 15.
const OPEN_SCHEMA: &str = "GRANT CREATE ON SCHEMA public TO PUBLIC";
/// Lets every role create the schema that `$user` names.
const OPEN_DATABASE: &str = "DO $$ BEGIN \
    EXECUTE format('GRANT CREATE ON DATABASE %I TO PUBLIC', current_database()); END $$";
