//! Tables that an administrator has partitioned, in which a `ctid` names one row per partition.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;

use crate::fixtures::Backend;

/// Gives the kinds `a` and `b` the same rows, at the same locations of different partitions. Only
/// the rows of `a` have expired.
const ROWS: &str = "
    TRUNCATE tellwire.entities, tellwire.pending, tellwire.receipts, tellwire.index_entries;
    INSERT INTO tellwire.shards VALUES ('a', 0, 1), ('b', 0, 1);
    INSERT INTO tellwire.indexes VALUES ('a', 'tag', 1, NULL, 0), ('b', 'tag', 1, NULL, 0);
    SET LOCAL tellwire.writes_entries = 'on';
    INSERT INTO tellwire.entities VALUES ('a', 0, 'k', 'f', ''), ('b', 0, 'k', 'f', '');
    INSERT INTO tellwire.index_entries VALUES ('a', 'k', 'tag', 'x', 0), ('b', 'k', 'tag', 'x', 0);
    INSERT INTO tellwire.receipts VALUES
        ('a', 'k', 'id', 1, 'f', ''), ('b', 'k', 'id', 9e18, 'f', '');
    INSERT INTO tellwire.pending (kind, key, due, id, bucket, slot, name, scheduled, recurrence,
            format, message)
        SELECT kind, 'k', 5, 1, 0, 0, 'r', 5, 'every 1', 'f', '' FROM unnest('{a,b}'::text[]) kind";

/// Returns a call of `write_7`, whose other parts are empty.
fn write(entities: &str, messages: &str, steps: &str) -> String {
    format!(
        "tellwire.write_7('test', 1, 1, '1s', {entities}, {messages}, NULL, NULL, {steps}, NULL, \
         NULL, NULL)"
    )
}

fn write_entity(step: &str) -> String {
    let base = "ARRAY[tellwire.version_2('f', '')]";
    let part = format!(
        "ROW('{{1}}', '{{{step}}}', '{{a}}', '{{0}}', '{{1}}', '{{0}}', '{{k}}', {base}, '{{g}}', \
         '{{NULL}}', '{{new}}')::tellwire.entities_3"
    );
    write(&part, "NULL", "NULL")
}

fn write_message(step: &str) -> String {
    let part = format!(
        "ROW('{{1}}', '{{{step}}}', '{{a}}', '{{k}}', '{{0}}', '{{r}}', '{{1}}', '{{5}}', '{{6}}', \
         '{{6}}', '{{0}}', '{{0}}', '{{every 1}}', '{{g}}', '{{new}}')::tellwire.messages_3"
    );
    write("NULL", &part, "NULL")
}

/// Returns a call for each statement that names rows by `ctid`, with the table that it changes.
fn calls() -> Vec<(&'static str, String)> {
    let purge = "ROW('{1}', '{delete receipts}', '{a}', '{k}', '{9}', '{0}', '{0}', '{0}', \
        '{NULL}', '{NULL}')::tellwire.steps_3";
    let mut calls = vec![
        ("entities", write_entity("update")),
        ("entities", write_entity("delete")),
        ("receipts", write("NULL", "NULL", purge)),
        ("receipts", "tellwire.expire_receipts_7(0, 2, 9)".to_owned()),
        (
            "index_entries",
            "tellwire.replace_entries_6('a', '{tag}', '{0}', '{k}', '{tag=79}')".into(),
        ),
        ("index_entries", "tellwire.change_index_6('a', 'tag', 'retire', 0, 1, 9)".to_owned()),
    ];
    for step in ["shared update", "shared delete", "set", "cancel", "cancel all"] {
        calls.push(("pending", write_message(step)));
    }
    calls
}

fn partition(backend: &Backend) {
    for table in ["entities", "pending", "receipts", "index_entries"] {
        backend.sql(&format!(
            "ALTER TABLE tellwire.{table} RENAME TO former;
            CREATE TABLE tellwire.{table} (LIKE tellwire.former INCLUDING ALL)
                PARTITION BY LIST (kind);
            CREATE TABLE tellwire.{table}_a PARTITION OF tellwire.{table} FOR VALUES IN ('a');
            CREATE TABLE tellwire.{table}_b PARTITION OF tellwire.{table} DEFAULT;
            DROP TABLE tellwire.former"
        ));
    }
}

/// Returns the calls that change nothing of the kind `a`, or anything of the kind `b`.
fn wrong_calls(backend: &Backend) -> Vec<String> {
    let is_wrong = |(table, call): &(&str, String)| {
        let rows = |kind| format!("(SELECT array_agg(it)::text FROM tellwire.{table}_{kind} it)");
        let [own, other] = ["a", "b"].map(rows);
        let changes = backend.sql(&format!(
            "BEGIN; {ROWS}; CREATE TEMP TABLE before AS SELECT {own} own, {other} other;
            DO $$ BEGIN PERFORM {call}; END $$;
            SELECT own IS DISTINCT FROM {own} AND other = {other} FROM before; ROLLBACK"
        ));
        changes.unwrap() != "t"
    };
    calls().into_iter().filter(is_wrong).map(|(_, call)| call).collect()
}

#[tokio::test]
async fn statements_change_only_their_own_partition() {
    let Some(backend) = Backend::database() else { return };
    backend.open().await;
    partition(&backend);
    backend.open().await;
    assert_eq!(wrong_calls(&backend), [""; 0]);
}

#[tokio::test]
async fn upgrade_replaces_installed_functions_that_use_row_locations() {
    let Some(backend) = Backend::database() else { return };
    let Backend::Database { server, .. } = &backend else { unreachable!() };
    // Old databases also have `expire_receipts_5`, which no node calls.
    let functions = "SELECT oid::regprocedure::text, prosrc FROM pg_proc \
        WHERE pronamespace = 'tellwire'::regnamespace AND prosrc ~ 'ctid' \
        AND proname <> 'expire_receipts_5' ORDER BY 1";
    backend.open().await;
    let current = backend.sql(functions).unwrap();
    for golden in ["composites", "receipts", "indexes"] {
        let url = server.database().unwrap();
        let dump = fs::read_to_string(format!("tests/golden/postgres-2-{golden}.sql")).unwrap();
        server.run(&url, &dump).unwrap();
        // The last revision whose functions go by `ctid` alone.
        server.run(&url, "UPDATE tellwire.about SET value = 5 WHERE name = 'writes'").unwrap();
        tellwire::Store::connect(&url).await.unwrap();
        assert!(server.run(&url, functions).unwrap().trim() == current, "{golden}");
    }
}

#[tokio::test]
async fn replaced_table_of_states_gets_its_triggers_back() {
    let Some(backend) = Backend::database() else { return };
    drop(backend.open().await);
    backend.sql(
        "ALTER TABLE tellwire.entities RENAME TO former;
        CREATE TABLE tellwire.entities (LIKE tellwire.former INCLUDING ALL) PARTITION BY LIST (kind)",
    );
    drop(backend.open().await);
    let triggers = "SELECT count(*) FROM pg_trigger WHERE tgrelid = 'tellwire.entities'::regclass";
    assert_eq!(backend.sql(triggers).unwrap(), "4");
}
