//! The operations that a store may carry out later: retention, and the trimming of positions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Subject;
use crate::store::{Backend, Retention, StoreError, WriteOp, excess_positions};

/// Checks that both stores reach the same, expected state.
pub(super) async fn compare(subjects: [Subject; 2]) {
    for mut subject in subjects {
        subject.retain(Retention::UntilConfirmed, 4).await;
        subject.retain(Retention::Bytes(0), 10).await;
        subject.retain(Retention::For(Duration::ZERO), 10).await;
        subject.trim().await;
    }
}

impl Subject {
    /// Applies a policy to ten records, of which a follower has confirmed three.
    async fn retain(&mut self, retention: Retention, first: u64) {
        let name: Arc<str> = format!("{retention:?}").into();
        let journal = || Arc::clone(&name);
        let mut appends: Vec<_> = (0..10).map(|_| self.append_to(journal())).collect();
        for append in &mut appends {
            if let WriteOp::Append { message, .. } = append {
                message.push(0);
            }
        }
        let follow = WriteOp::AddFollower { journal: journal(), follower: "ada".into(), number: 3 };
        for ops in
            [appends, vec![follow], vec![WriteOp::SetRetention { journal: journal(), retention }]]
        {
            self.write(ops).await.unwrap();
        }
        self.wait_for(&name.clone(), first, move |tables| tables.first(&name)).await;
    }

    async fn trim(&self) {
        let owner = if self.store.capabilities().is_shared { "\0tcp://Test@node:1" } else { "" };
        let (positions, excess) = excess_positions(owner);
        let newest = positions.iter().rev().find_map(|op| match op {
            WriteOp::SetPosition { key, time: 2.., .. } => Some(Arc::clone(key)),
            _ => None,
        });
        self.write(positions).await.unwrap();
        self.write(vec![WriteOp::Trim]).await.unwrap();
        let keys = [Arc::clone(excess.last().unwrap()), newest.unwrap()];
        for (key, number) in keys.into_iter().zip([0, 1]) {
            self.wait_for("trim", number, move |tables| Ok(tables.position(&key)?.last.number))
                .await;
        }
    }

    async fn wait_for(
        &self,
        subject: &str,
        expected: u64,
        read: impl Fn(&dyn Backend) -> Result<u64, StoreError> + Clone + Send + 'static,
    ) {
        let mut found = None;
        let wait = async {
            while *found.insert(self.read(read.clone()).await) != expected {
                sleep(Duration::from_millis(50)).await;
            }
        };
        drop(timeout(Duration::from_secs(30), wait).await);
        assert_eq!(found, Some(expected), "{subject} in {:?}", self.store);
    }
}
