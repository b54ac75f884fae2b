//! Keeps the listing of the current schema up to date.

use std::{env, fs};

use crate::store::Store;
use crate::testkit::Postgres;

#[tokio::test]
async fn schema_listing_is_current() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    Store::connect(&url).await.unwrap();
    let sections = QUERIES.map(|query| server.run(&url, query).unwrap());
    let listing =
        format!("{HEADER}\n{}\n", sections.map(|text| text.trim().to_owned()).join("\n\n"));
    if env::var_os("TELLWIRE_UPDATE_DOCS").is_some() {
        fs::write(PATH, &listing).unwrap();
    }
    let committed = fs::read_to_string(PATH).unwrap();
    let difference = committed.lines().zip(listing.lines()).find(|(old, new)| old != new);
    assert!(committed == listing, "run this test with TELLWIRE_UPDATE_DOCS=1: {difference:?}");
}

const PATH: &str = "docs/internals/schema.sql";
const HEADER: &str = "\
-- The schema of a new database, after all migrations. The test `schema_listing_is_current` generates
-- this listing from the catalog. It is meant for reading: `Store::connect` creates the schema.
";
/// The output of `pg_dump` and the text of views differ between server versions. These queries do
/// not.
const QUERIES: [&str; 4] = [
    r"SELECT format(E'%s tellwire.%s (\n%s\n);\n',
        CASE c.relkind WHEN 'r' THEN 'TABLE' WHEN 'v' THEN 'VIEW' ELSE 'TYPE' END, c.relname,
        string_agg(concat_ws(' ', '   ', a.attname, format_type(a.atttypid, a.atttypmod),
            CASE WHEN a.attnotnull THEN 'NOT NULL' END,
            CASE WHEN a.attidentity <> '' THEN 'GENERATED AS IDENTITY' END,
            'DEFAULT ' || pg_get_expr(d.adbin, d.adrelid)), E',\n' ORDER BY a.attnum))
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
    LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (c.oid, a.attnum)
    WHERE c.relnamespace = 'tellwire'::regnamespace AND c.relkind IN ('r', 'v', 'c')
    GROUP BY c.relkind, c.relname ORDER BY c.relkind <> 'r', c.relkind, c.relname",
    r"SELECT replace(indexdef, 'CREATE ', '') || ';' FROM pg_indexes WHERE schemaname = 'tellwire'
    ORDER BY tablename, indexname",
    r"SELECT replace(pg_get_triggerdef(t.oid), 'CREATE ', '') || ';'
    FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid
    WHERE c.relnamespace = 'tellwire'::regnamespace AND NOT t.tgisinternal ORDER BY t.tgname",
    r"SELECT format(E'FUNCTION tellwire.%s(%s)\nRETURNS %s%s%s AS $$%s$$;\n', proname,
        pg_get_function_arguments(oid), pg_get_function_result(oid),
        CASE WHEN prosecdef THEN ' SECURITY DEFINER' END,
        E'\nSET ' || array_to_string(proconfig, ' SET '), prosrc)
    FROM pg_proc WHERE pronamespace = 'tellwire'::regnamespace ORDER BY proname, pronargs",
];
