//! Tests that a role gains no rights through the store's functions or through the search path.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::fs;

use crate::store::Store;
use crate::testkit::Postgres;

/// Returns a migrated database with data that the privileged functions could change.
async fn database_with_reader(server: &Postgres) -> String {
    let url = server.url("postgres", "postgres");
    let dump = fs::read_to_string("tests/golden/postgres-2-collections.sql").unwrap();
    server.run(&url, &dump).unwrap();
    Store::connect(&url).await.unwrap();
    server.run(&url, ADD_ENTRIES).unwrap();
    let prepare = "CREATE ROLE reader LOGIN; GRANT USAGE ON SCHEMA tellwire TO reader; \
        GRANT SELECT ON ALL TABLES IN SCHEMA tellwire TO reader";
    server.run(&url, prepare).unwrap();
    url
}

/// Attaches each trigger function to a table of the reader, and deletes that table's rows.
fn fire_triggers_as_reader(server: &Postgres) {
    let as_reader = |sql: &str| server.run(&server.url("reader", "postgres"), sql).unwrap();
    for function in TRIGGERS {
        as_reader(&format!(
            "CREATE TEMP TABLE entities AS \
                SELECT kind, key, generation, slot + 1 AS slot FROM tellwire.entities; \
            CREATE TRIGGER each AFTER DELETE ON pg_temp.entities FOR EACH ROW \
                EXECUTE FUNCTION tellwire.{function}(); \
            CREATE TRIGGER whole BEFORE TRUNCATE ON pg_temp.entities \
                EXECUTE FUNCTION tellwire.{function}(); \
            DELETE FROM pg_temp.entities; TRUNCATE pg_temp.entities"
        ));
    }
}

#[tokio::test]
async fn reader_changes_nothing_through_privileged_functions() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = database_with_reader(&server).await;
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let as_reader = |sql: &str| server.run(&server.url("reader", "postgres"), sql).unwrap();
    let privileged = "SELECT string_agg(proname, ' ' ORDER BY proname) FROM pg_proc \
        WHERE pronamespace = 'tellwire'::regnamespace AND prosecdef";
    let mut known = [&FUNCTIONS[..], &TRIGGERS].concat();
    known.sort_unstable();
    assert_eq!(run(privileged), known.join(" "));
    let unpinned = format!(
        "{privileged} AND (proconfig @> '{{\"search_path=pg_catalog, pg_temp\"}}') IS NOT TRUE"
    );
    assert_eq!(run(&unpinned), "");

    let before = run(CONTENTS);
    for function in FUNCTIONS {
        as_reader(&format!("SELECT tellwire.{function}()"));
    }
    fire_triggers_as_reader(&server);
    assert_eq!(run(CONTENTS), before);
}

#[tokio::test]
async fn connection_and_migration_marker_restore_replaced_trigger_functions() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    Store::connect(&url).await.unwrap();
    for function in TRIGGERS {
        let body = format!("SELECT prosrc FROM pg_proc WHERE proname = '{function}'");
        let guarded = server.run(&url, &body).unwrap();
        let replace = format!(
            "CREATE OR REPLACE FUNCTION tellwire.{function}() RETURNS trigger LANGUAGE plpgsql \
             AS 'BEGIN RETURN NULL; END'"
        );
        server.run(&url, &replace).unwrap();
        Store::connect(&url).await.unwrap();
        assert_eq!(server.run(&url, &body).unwrap(), guarded);

        let mark = "UPDATE tellwire.about SET value = value WHERE name = 'indexes'";
        server.run(&url, &format!("{replace}; {mark}")).unwrap();
        assert_eq!(server.run(&url, &body).unwrap(), guarded);
    }
}

#[tokio::test]
async fn revoked_privilege_stays_revoked_after_a_migration() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = database_with_reader(&server).await;
    let run = |sql: &str| server.run(&url, sql).unwrap();
    run("REVOKE EXECUTE ON FUNCTION tellwire.drop_rows_7 FROM PUBLIC; \
         DELETE FROM tellwire.about WHERE name = 'leases'");
    Store::connect(&url).await.unwrap();
    let may_call = "SELECT has_function_privilege('reader', 'tellwire.drop_rows_7()', 'EXECUTE')";
    assert_eq!(run(may_call), "f");
}

#[tokio::test]
async fn schema_changes_call_no_function_from_the_search_path() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let old_schema = fs::read_to_string("tests/golden/postgres-1.sql").unwrap();
    for schema in [String::new(), format!("CREATE SCHEMA tellwire; {old_schema}")] {
        let url = server.database().unwrap();
        server.run(&url, &format!("SELECT; {schema}")).unwrap();
        // These overloads match the arguments better than the server's own functions.
        let overloads = "CREATE FUNCTION public.format(text, text, text) RETURNS text \
                LANGUAGE plpgsql AS 'BEGIN RAISE ''the overload has run''; END'; \
            CREATE FUNCTION public.hashtextextended(text, integer) RETURNS bigint \
                LANGUAGE plpgsql AS 'BEGIN RAISE ''the overload has run''; END'";
        server.run(&url, overloads).unwrap();
        Store::connect(&url).await.unwrap();
    }
}

/// The `SECURITY DEFINER` functions that a role can call, and those that it can use in a trigger.
const FUNCTIONS: [&str; 4] = ["advance_ids_2", "advance_ids_3", "check_ids_4", "last_id_4"];
const TRIGGERS: [&str; 2] = ["drop_rows_7", "unindex_6"];
const ADD_ENTRIES: &str = "INSERT INTO tellwire.index_entries \
    SELECT kind, key, 'colour', 'red', slot FROM tellwire.entities ON CONFLICT DO NOTHING";
const CONTENTS: &str = "SELECT ARRAY(SELECT it::text FROM tellwire.dropped it ORDER BY 1), \
    ARRAY(SELECT it::text FROM tellwire.index_entries it ORDER BY 1), \
    ARRAY(SELECT last_value FROM pg_sequences WHERE schemaname = 'tellwire' ORDER BY sequencename)";
