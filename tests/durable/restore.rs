//! Runs the manual's commands that back up and restore PostgreSQL.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;
use std::process::Command;

use tellwire::Store;
use tellwire::testkit::Postgres;
use tempfile::TempDir;

const MANUAL: &str = "docs/operations/deployment.md";
const MANUAL_URL: &str = "postgres://shop:secret@db-1/shop";

/// A database, and a working directory for its backup.
struct Site<'a> {
    server: &'a Postgres,
    url: String,
    directory: TempDir,
}

impl<'a> Site<'a> {
    fn new(server: &'a Postgres, golden: &str) -> Self {
        let url = server.database().unwrap();
        let site = Self { server, url, directory: TempDir::new().unwrap() };
        let dump = fs::read_to_string(format!("tests/golden/{golden}.sql")).unwrap();
        if !dump.contains("CREATE SCHEMA") {
            site.sql("CREATE SCHEMA tellwire");
        }
        site.sql(&dump);
        site
    }

    fn sql(&self, sql: &str) -> String {
        self.server.run(&self.url, sql).unwrap()
    }

    fn shell(&self, script: &str) -> Result<(), String> {
        let programs = self.sql("SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        let mut shell = Command::new("/bin/sh");
        shell.env("PATH", programs).env("URL", &self.url).current_dir(&self.directory);
        let output = shell.args(["-c", script]).output().unwrap();
        output.status.success().then_some(()).ok_or(String::from_utf8(output.stderr).unwrap())
    }

    /// Runs the manual's code block that starts with `program`.
    fn follow_manual(&self, program: &str) -> Result<(), String> {
        let manual = fs::read_to_string(MANUAL).unwrap();
        let mut blocks = manual.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        let block = blocks.find(|block| block.starts_with(program)).unwrap();
        assert!(block.contains(MANUAL_URL), "{block}");
        self.shell(&block.replace(MANUAL_URL, "\"$URL\""))
    }

    /// Returns the contents of a table that all formats have.
    fn records(&self) -> String {
        self.sql("SELECT journal, number, message FROM tellwire.records ORDER BY 1, 2")
    }
}

#[tokio::test]
async fn backup_from_before_an_upgrade_can_be_restored() {
    let Some(server) = Postgres::start().unwrap() else { return };
    for golden in ["postgres-2-composites", "postgres-2", "postgres-1"] {
        let site = Site::new(&server, golden);
        let records = site.records();
        site.follow_manual("pg_dump").unwrap();
        Store::connect(&site.url).await.unwrap();
        site.sql("TRUNCATE tellwire.records");

        assert_eq!(site.follow_manual("pg_restore"), Ok(()), "{golden}");
        Store::connect(&site.url).await.unwrap();
        assert_eq!(site.records(), records, "{golden}");
    }
}

#[test]
fn truncated_or_unrelated_backup_changes_nothing() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let site = Site::new(&server, "postgres-2");
    let records = site.records();
    assert_ne!(records, "");

    site.follow_manual("pg_dump").unwrap();
    let path = site.directory.path().join("shop.dump");
    let dump = fs::read(&path).unwrap();
    fs::write(&path, &dump[..dump.len() - 100]).unwrap();
    site.follow_manual("pg_restore").unwrap_err();
    assert_eq!(site.records(), records);

    site.shell("pg_dump -Fc --exclude-schema=tellwire --file=shop.dump \"$URL\"").unwrap();
    site.follow_manual("pg_restore").unwrap_err();
    assert_eq!(site.records(), records);
}
