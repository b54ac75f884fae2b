//! Follower leases: select the node that delivers to a follower. With a shared store, several nodes
//! may call [`follow`](super::Journal::follow) for the same follower, and only the lease holder
//! delivers.
//!
//! ```text
//! node 1: has the lease ─▶ feeds ── dies
//! node 2: asks each second ──────────┴─ up to 16 s ─▶ has the lease ─▶ goes on behind what is confirmed
//! ```

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::receive::Followed;
use super::records::lost;
use super::source::{Feed, Source};
use super::status::Outflow;
use crate::lease::Holder;
use crate::membership::Phase;
use crate::node::core::Core;
use crate::store::{SharedBackend, Step, Store, StoreError};

/// This node's candidacy for the lease of one follower.
pub(super) struct Turn {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    follower: Arc<str>,
    holder: Holder,
}

impl Turn {
    /// Creates the candidacy, or returns `None` if the store is not shared and no lease is needed.
    pub(super) fn of(source: &Source) -> Option<Self> {
        let lease = source.store.tables().shared()?.leases();
        let Source { core, store, journal, follower, .. } = source;
        let name = format!("follow/{journal}/{follower}");
        let holder = Holder::new(lease, name, &core.address().to_string());
        let (core, store) = (Arc::clone(core), store.clone());
        let (journal, follower) = (Arc::clone(journal), Arc::clone(follower));
        Some(Self { core, store, journal, follower, holder })
    }

    /// Runs `feed` whenever this node holds the lease, until the feed ends or the follower is
    /// forgotten.
    pub(super) async fn feed(&self, source: &mut Source, feed: &mut impl Feed) {
        loop {
            source.stand_by(None);
            let words = |why: &dyn Display| format!("its lease cannot be asked for: {why}");
            let held = self.holder.wait(|why| source.stand_by(why.map(|it| words(&it)))).await;
            match self.ask(|shared, journal, follower| shared.begin(journal, follower)).await {
                Ok(number) => source.begin_behind(number),
                Err(error) => {
                    source.stand_by(Some(error.to_string()));
                    sleep(LOOK_EVERY).await;
                    continue;
                }
            }
            let outflow = Arc::clone(&source.outflow);
            tokio::select! {
                () = feed.run(source) => return,
                () = self.holder.lost(held) => continue,
                () = self.forgotten() => return,
                () = self.stranded(&outflow) => {}
            }
            source.save_all().await;
            self.give_back().await;
            sleep(OTHERS_FIRST).await;
        }
    }

    /// Waits until this node is outside its cluster and has reached no receiver for two consecutive
    /// polls.
    ///
    /// Such a node has left, or is partitioned from everything except the store. The remaining
    /// members may still be able to reach the follower.
    async fn stranded(&self, outflow: &Outflow) {
        let followed: Option<Arc<Followed>> = self.core.slots.get();
        let is_out =
            |it: &Arc<Followed>| matches!(it.cluster.phase(), Phase::Stopped(_) | Phase::Joining);
        let mut looks = 0;
        while looks < 2 {
            sleep(LOOK_EVERY).await;
            let is_stranded = outflow.reaches_nobody.load(Ordering::Relaxed)
                && followed.as_ref().is_some_and(is_out);
            looks = if is_stranded { looks + 1 } else { 0 };
        }
    }

    pub(super) async fn give_back(&self) {
        drop(self.holder.give_back().await);
    }

    /// Waits until the follower's offset is deleted from the store, which happens if any node calls
    /// `forget`.
    async fn forgotten(&self) {
        loop {
            sleep(LOOK_EVERY).await;
            let confirmed =
                self.ask(|shared, journal, follower| shared.read_confirmed(journal, follower));
            if confirmed.await == Ok(None) {
                return;
            }
        }
    }

    async fn ask<T: Default + Send + 'static>(
        &self,
        ask: impl FnOnce(&dyn SharedBackend, &str, &str) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (store, journal) = (self.store.clone(), Arc::clone(&self.journal));
        let follower = Arc::clone(&self.follower);
        let ask = move || store.tables().shared().map(|shared| ask(shared, &journal, &follower));
        // A turn exists only in a shared store, so `None` means that the node is stopping.
        self.store.block(&self.core, ask).await.flatten().unwrap_or_else(|| Ok(T::default()))
    }
}

impl Source {
    /// Rewinds the follower to the last record that survived a failover, and returns the error to
    /// report. `at` is the number and the time of the lost record after which the read started.
    pub(super) async fn lost_some(&mut self, at: (u64, u64)) -> StoreError {
        let read = self.query(move |tables, journal, follower| {
            let shared = tables.shared()?;
            let left = shared.read_left(journal, at);
            Some(left.and_then(|left| Ok((left, shared.read_confirmed(journal, follower)?))))
        });
        let (left, confirmed) = match read.await.flatten() {
            Some(Ok((left, confirmed))) => (left, confirmed.unwrap_or(0)),
            Some(Err(error)) => return error,
            None => return self.store.tables().error_of("it is closed"),
        };
        // Any stored progress beyond `left` refers to lost records, whose numbers may have been
        // reused.
        let whose = || (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let (journal, receiver) = whose();
        let mut steps = vec![Step::Done { journal, receiver, done: None, time: 0 }];
        if confirmed > left {
            let (journal, follower) = whose();
            steps.push(Step::GoBack { journal, follower, number: left });
        }
        if let Err(error) = self.store.write(steps).await {
            return error;
        }
        self.begin_behind(left.min(confirmed));
        let (number, left) = (at.0, left.min(confirmed));
        tracing::warn!(
            journal = &*self.journal,
            follower = &*self.follower,
            number,
            left,
            "a failover has lost this record, so the follower gets what is behind the last that is left"
        );
        self.store.tables().error_of(&lost(number))
    }
}

/// How long a stranded node waits after releasing the lease, so that another node can acquire it.
/// Other nodes try once per second.
const OTHERS_FIRST: Duration = Duration::from_secs(3);
/// The interval between checks that the follower still exists and is reachable. Also the retry
/// delay after a store error.
const LOOK_EVERY: Duration = Duration::from_secs(5);
