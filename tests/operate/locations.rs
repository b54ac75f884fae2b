//! The command line and the node take a store's location to mean the same store.

use std::path::Path;
use std::process::Output;

use tellwire::node::StartError;
use tellwire::{Node, Store};
use tokio::process::Command;

use crate::common::LONG;
use crate::text;

#[tokio::test]
async fn node_opens_the_store_that_was_copied_to_its_url() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let root = folder.display();
    create(&folder.join("old.db"), 7).await;
    for (destination, url) in [
        ("file:shop.db".to_owned(), format!("file:{root}/shop.db")),
        ("file://relative.db".to_owned(), format!("file:{root}/relative.db")),
        ("my shop.db".to_owned(), format!("file://{root}/my%20shop.db")),
        (format!("file://{root}/our%20shop.db"), format!("file:{root}/our shop.db")),
    ] {
        let output = run_in(folder, &["store", "copy", "old.db", &destination]).await;
        assert!(output.status.success(), "{destination}: {}", text(&output.stderr));
        assert_eq!(count_records(&url).await, 7, "{destination}");
    }
    assert!(run_in(folder, &["store", "copy", "file:old.db", "new.db"]).await.status.success());
}

#[tokio::test]
async fn node_decodes_its_url_unless_the_undecoded_file_exists() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}/my%20shop.db", folder.path().display());
    let decoded = folder.path().join("my shop.db");
    create(&decoded, 7).await;
    assert_eq!(count_records(&url).await, 7);
    create(&folder.path().join("my%20shop.db"), 3).await;
    let refused = Node::builder("Shop").database(&url).start().await.unwrap_err();
    assert!(matches!(&refused, StartError::Database { why } if why.contains("my shop.db")));
    std::fs::remove_file(decoded).unwrap();
    assert_eq!(count_records(&url).await, 3);
}

#[cfg(unix)]
#[tokio::test]
async fn link_to_the_store_is_no_second_file() {
    let folder = tempfile::tempdir().unwrap();
    create(&folder.path().join("my shop.db"), 7).await;
    std::os::unix::fs::symlink("my shop.db", folder.path().join("my%20shop.db")).unwrap();
    assert_eq!(count_records(&format!("file:{}/my%20shop.db", folder.path().display())).await, 7);
}

#[cfg(unix)]
#[tokio::test]
async fn command_keeps_a_file_that_is_named_like_a_url() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    create(&folder.join("file:shop.db"), 3).await;
    create(&folder.join("shop.db"), 7).await;
    let output = run_in(folder, &["store", "copy", "file:shop.db", "new.db"]).await;
    assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
    std::fs::remove_file(folder.join("shop.db")).unwrap();
    let output = run_in(folder, &["store", "copy", "file:shop.db", "new.db"]).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(count_records(&format!("file:{}/new.db", folder.display())).await, 3);
}

#[cfg(unix)]
#[tokio::test]
async fn connection_string_needs_no_host() {
    let folder = tempfile::tempdir().unwrap();
    let database = "user=shop port=5433";
    for arguments in [&["--database", database, "members"][..], &["store", "copy", database, "new"]]
    {
        let output = run_in(folder.path(), arguments).await;
        assert_eq!(output.status.code(), Some(3), "{}", text(&output.stderr));
    }
}

/// Runs the command in a folder, which is also the default host: a socket directory without a
/// server.
async fn run_in(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
    command.args(arguments).current_dir(folder).env("PGHOST", folder).output().await.unwrap()
}

/// Creates a store with this number of records.
async fn create(path: &Path, records: usize) {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let store = Store::in_memory();
    node.journal::<u64>("orders", &store).unwrap().append_all(&vec![0; records]).await.unwrap();
    store.back_up(path).await.unwrap();
}

/// Returns the number of records that a node with this database finds, and appends another.
async fn count_records(url: &str) -> u64 {
    let node = Node::builder("Shop").database(url).start().await.unwrap();
    let orders = node.journal::<u64>("orders", &node.store().unwrap()).unwrap();
    let number = orders.append(&0).await.unwrap();
    node.shutdown(LONG).await;
    number - 1
}
