//! A copy covers every table and column.

use std::fs;

use tellwire::Store;
use tellwire::testkit::Postgres;

use crate::fixtures::Backend;

/// The tables of a database that hold no data of their own, or that belong to running nodes. A copy
/// omits the rows of dropped generations.
const NOT_COPIED: &str = "('about', 'formats', 'batches', 'leases', 'nodes', 'dropped')";
/// A selection, because each round trip creates two databases.
const GOLDEN: [&str; 8] = [
    "postgres-2.sql",
    "postgres-2-pending.sql",
    "postgres-2-schemas.sql",
    "postgres-2-tasks.sql",
    "store-2-gaps.lz4",
    "store-2-schemas.lz4",
    "store-4.lz4",
    "store-6-tasks.lz4",
];

fn has_word(text: &str, word: &str) -> bool {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').any(|other| other == word)
}

/// Returns all copied rows, independently of the code that copies them.
pub(super) fn dump(server: &Postgres, url: &str) -> String {
    let tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'tellwire' AND tablename";
    let tables = server.run(url, &format!("{tables} NOT IN {NOT_COPIED}")).unwrap();
    let rows = tables.lines().map(|table| {
        // The numbers of formats and the time of a retry request may differ.
        format!(
            "SELECT '{table}' || (data - 'format' - 'asked')::text || (data->>'asked' IS NULL) \
             || coalesce(f.label, data->>'format', '') FROM tellwire.{table} it, to_jsonb(it) data \
             LEFT JOIN tellwire.formats f ON f.id::text = data->>'format' UNION ALL "
        )
    });
    let id = "SELECT value FROM tellwire.about WHERE name = 'id' ORDER BY 1";
    server.run(url, &(String::from_iter(rows) + id)).unwrap()
}

#[test]
fn copy_knows_every_table_of_a_file() {
    // Clock samples describe one machine, `open` converts the legacy table, and a copy omits the
    // rows of dropped generations.
    let known = fs::read_to_string("src/store/redb/transfer/import.rs").unwrap()
        + "ABOUT CLOCK_SAMPLES DROPPED LEGACY_ENTITIES";
    let mut count = 0;
    let mut paths = vec![std::path::PathBuf::from("src/store/redb")];
    while let Some(path) = paths.pop() {
        let entries = fs::read_dir(&path).into_iter().flatten();
        paths.extend(entries.map(|entry| entry.unwrap().path()));
        let source = fs::read_to_string(path).unwrap_or_default();
        for (place, _) in source.match_indices("TableDefinition::new(") {
            let (table, _) =
                source[..place].rsplit("const ").next().unwrap().split_once(':').unwrap();
            assert!(has_word(&known, table), "add {table} to src/store/redb/transfer");
            count += 1;
        }
    }
    assert!(count > 25, "the definitions have moved");
}

#[tokio::test]
async fn copy_knows_every_table_and_column_of_a_database() {
    let Some(backend) = Backend::database() else { return };
    backend.open().await;
    let source = fs::read_to_string("src/store/postgres/transfer/tables.rs").unwrap();
    let columns = backend.sql(&format!(
        "SELECT relname || ' ' || attname FROM pg_class c JOIN pg_attribute ON attrelid = c.oid \
         WHERE relnamespace = 'tellwire'::regnamespace AND relkind = 'r' AND attnum > 0 \
         AND NOT attisdropped AND relname NOT IN {NOT_COPIED}"
    ));
    for (table, column) in columns.unwrap().split('\n').map(|line| line.split_once(' ').unwrap()) {
        let mapping =
            source.split("const ").find(|item| item.contains(&format!("table!({table}[")));
        let is_known = mapping.is_some_and(|mapping| has_word(mapping, column));
        assert!(is_known, "add {table}.{column} to src/store/postgres/transfer");
    }
}

#[tokio::test]
async fn golden_stores_survive_a_round_trip() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let connect = async |url: &str| Store::connect(url).await.unwrap();
    for name in GOLDEN {
        let golden = format!("tests/golden/{name}");
        let [first, second] = [(); 2].map(|()| server.database().unwrap());
        let folder = tempfile::tempdir().unwrap();
        let file = |name| Store::open(folder.path().join(name)).unwrap();
        if name.ends_with(".sql") {
            server.run(&first, &fs::read_to_string(&golden).unwrap()).unwrap();
        } else {
            let bytes = lz4_flex::decompress_size_prepended(&fs::read(&golden).unwrap()).unwrap();
            fs::write(folder.path().join("golden"), bytes).unwrap();
            file("golden").copy_to(&file("twin")).await.unwrap();
            file("twin").copy_to(&connect(&first).await).await.unwrap();
        }
        assert!(connect(&first).await.copy_to(&file("between")).await.unwrap().rows() > 0);
        file("between").copy_to(&connect(&second).await).await.unwrap();
        // A file does not keep the owner of a position.
        let strip = r"UPDATE tellwire.handled SET key = split_part(key, '\0tellwire', 1)";
        server.run(&first, strip).unwrap();
        assert_eq!(dump(&server, &first), dump(&server, &second), "{name}");
    }
}
