//! Reminders that are set again with a slightly different format.

use std::sync::Arc;

use super::Stores;
use crate::codec::format::{layout_hash, with_exact};
use crate::store::pending::{Attributes, DueQuery, PendingChange, PendingRow, RowStatus};
use crate::store::{Store, WriteOp};

/// Old rows have a layout, but lack `!exact`.
#[tokio::test]
async fn reminder_keeps_its_id_with_and_without_exact() {
    let Some(stores) = Stores::open().await else { return };
    let earlier = format!("bincode:a.v1.A ~{:016x}=struct(a:u8)", layout_hash("struct(a:u8)"));
    let exact = with_exact(&earlier);
    let directions = [("upgrade", &earlier, &exact), ("rollback", &exact, &earlier)];
    for store in [&stores.file, &stores.simulated, &stores.postgres] {
        for (key, first, second) in directions {
            let stored = set(store, key, first).await;
            assert_eq!(stored.format, *first);
            assert_eq!(set(store, key, second).await.id, stored.id, "{key}");
        }
    }
}

/// Sets the only reminder of an entity, and returns its row.
async fn set(store: &Store, key: &str, format: &str) -> PendingRow {
    let kind: Arc<str> = "kind".into();
    let key: Arc<str> = key.into();
    let status = RowStatus { due: 1, scheduled: 1, ..RowStatus::default() };
    let post = PendingRow::post(status, (format.to_owned(), vec![7]), Attributes::default());
    let change = PendingChange::Put(PendingRow { name: Some("due".into()), ..post });
    let op = WriteOp::Pending { kind: Arc::clone(&kind), key: Arc::clone(&key), change };
    store.write(vec![op]).await.unwrap();
    let query = DueQuery { kind, key, posts_after: 0, except: Vec::new(), now: 2 };
    store.due_rows(query).await.unwrap().value.rows.pop().unwrap()
}
