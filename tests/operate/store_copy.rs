//! The commands `store copy` and `store reclaim`.

use tellwire::testkit::Postgres;
use tellwire::{Node, Store};

use crate::{tellwire, text};

#[tokio::test]
async fn store_reclaim_opens_only_an_existing_store() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store").display().to_string();
    let reclaim = async || tellwire(&["store", "reclaim", &path, "account", "--json"]).await;
    assert_eq!(reclaim().await.status.code(), Some(2));
    assert!(!std::fs::exists(&path).unwrap());
    Store::in_memory().back_up(&path).await.unwrap();
    let report: serde_json::Value = serde_json::from_slice(&reclaim().await.stdout).unwrap();
    assert_eq!(report["reclaimed"], false);
}

#[tokio::test]
async fn store_copy_moves_a_file_to_a_database_and_back_without_printing_passwords() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap().replacen('@', ":hunter2@", 1);
    assert!(url.contains("hunter2"));
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| folder.path().join(name).display().to_string());
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let store = Store::in_memory();
    node.journal::<u64>("orders", &store).unwrap().append_all(&[7, 8, 9]).await.unwrap();
    store.back_up(&old).await.unwrap();
    let copy = async |arguments: &[&str], code| {
        let output = tellwire(&[&["store", "copy"], arguments].concat()).await;
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(!printed.contains("hunter2"), "{printed}");
        output
    };

    copy(&[&new, &url], 2).await;
    copy(&[&url, &new], 2).await;
    assert_eq!(server.run(&url, "SELECT to_regnamespace('tellwire')").unwrap(), "");
    assert!(!std::fs::exists(&new).unwrap());
    copy(&["", &new], 2).await;
    copy(&[&old, ""], 4).await;
    copy(&[&old, &url.replacen("postgres", "postgers", 1)], 2).await;
    copy(&[&old, "user=shop", "password=hunter2"], 2).await;
    assert!(text(&copy(&[&old, &url], 0).await.stderr).contains("100%"));
    copy(&[&old, &url], 4).await;
    let report = copy(&[&url, &new, "--json"], 0).await.stdout;
    let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["counts"]["records"], 3);
    let orders = node.journal::<u64>("orders", &Store::open(&new).unwrap()).unwrap();
    assert_eq!(orders.append(&10).await.unwrap(), 4);
}
