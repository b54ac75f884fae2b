//! A file is compacted when it is mostly free space, whichever tables hold or held the data.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use tellwire::journal::{Journal, Retention};
use tellwire::prelude::*;
use tempfile::TempDir;

use crate::fixtures::{WAIT, eventually, single_node};

/// The size of a value. `COUNT` values fill a file that is too large to be ignored.
const SIZE: usize = 500_000;
const COUNT: usize = 24;

struct Site {
    node: Node,
    store: Store,
    events: Journal<String>,
    path: PathBuf,
    _folder: TempDir,
}

async fn handle(state: &mut String, command: String, cx: &mut Context) -> Result<(), BoxError> {
    let value = "x".repeat(SIZE);
    match &*command {
        "state" => *state = value,
        "reminder" => cx.set_reminder("large", Schedule::after(100 * WAIT), &value)?,
        "reply" => return Ok(cx.reply(&value)?),
        "clear" => state.clear(),
        "cancel" => cx.cancel_reminder("large")?,
        _ => cx.forget(state),
    }
    Ok(cx.reply(&String::new())?)
}

impl Site {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("store");
        let store = Store::open(&path).unwrap();
        let node = single_node().await;
        node.entities_with("notes", String::new(), handle).persist_in(&store).start().unwrap();
        Self { events: node.journal("events", &store).unwrap(), node, store, path, _folder: folder }
    }

    async fn ask_all(&self, command: &str) {
        for key in 0..COUNT {
            let entity = self.node.entity("notes", &key.to_string());
            entity.ask_once::<_, String>(command, &command.to_owned(), WAIT).await.unwrap();
        }
    }

    fn inode(&self) -> u64 {
        fs::metadata(&self.path).unwrap().ino()
    }
}

#[tokio::test]
async fn file_full_of_live_data_is_not_rewritten() {
    for command in ["state", "reminder", "reply"] {
        let site = Site::start().await;
        site.ask_all(command).await;
        // While the file is open, no other file can receive its inode.
        let original = File::open(&site.path).unwrap();
        site.events.set_retention(Retention::Bytes(1_000)).await.unwrap();
        for _ in 0..100 {
            site.events.append(&"e".repeat(50_000)).await.unwrap();
        }
        assert_eq!(site.inode(), original.metadata().unwrap().ino(), "{command}");
    }
}

#[tokio::test]
async fn file_shrinks_without_a_journal_after_its_data_is_removed() {
    for (fill, empty) in [("state", "forget"), ("state", "clear"), ("reminder", "cancel")] {
        let site = Site::start().await;
        site.ask_all(fill).await;
        // The database itself only truncates free pages at the end of the file.
        site.events.append(&"e".repeat(SIZE)).await.unwrap();
        let original = File::open(&site.path).unwrap();
        let full = original.metadata().unwrap();
        site.ask_all(empty).await;
        eventually(async || (site.inode() != full.ino()).then_some(())).await;
        assert!(fs::metadata(&site.path).unwrap().len() < full.len(), "{empty}");
    }
}

#[tokio::test]
async fn updates_of_one_large_state_do_not_rewrite_the_file_repeatedly() {
    let site = Site::start().await;
    let rewrite = async |state: &mut String, turn: u64, cx: &mut Context| {
        *state = format!("{turn:08}{}", "x".repeat(1_100_000));
        cx.reply(&())
    };
    site.node
        .entities_with("page", String::new(), rewrite)
        .persist_in(&site.store)
        .start()
        .unwrap();
    let mut files = vec![File::open(&site.path).unwrap()];
    for turn in 0..100_u64 {
        site.node.entity("page", "home").ask::<_, ()>(&turn, WAIT).await.unwrap();
        if files.last().unwrap().metadata().unwrap().ino() != site.inode() {
            files.push(File::open(&site.path).unwrap());
        }
    }
    assert!(files.len() <= 3, "the file was rewritten {} times", files.len() - 1);
}
