//! Follower names: the key of a follower's offset, and the offset that a new name starts from.
//!
//! An actor with the same path on another node is either an earlier run of a new follower, or an
//! unrelated follower. A wrong guess repeats or skips records, so the program has to decide.

use std::sync::Arc;

use tokio::time::sleep;

use super::follow::FollowError;
use super::source::Source;
use crate::path::ActorPath;
use crate::service::redelivery::BACKOFF;
use crate::store::{Backend, StoreError, WriteOp};

/// The name of a follower.
pub(super) struct Naming {
    pub(super) name: Arc<str>,
    /// Present if the follower may have an offset under another name.
    pub(super) adoption: Option<Adoption>,
}

/// The earlier follower that the program has specified.
pub(super) enum Predecessor {
    Unspecified,
    /// The follower is new.
    Nobody,
    /// The name of a follower, or the local path of an actor on any node.
    Follower(String),
}

/// The names under which a follower may have stored an offset before.
#[derive(Clone)]
pub(super) struct Adoption {
    /// The name that the follower has if it is given none.
    default: String,
    /// Whether `default` denotes the same follower at each start.
    is_fixed: bool,
    requested: Option<String>,
}

/// The offsets that decide where a follower starts.
enum Search {
    Own(u64),
    Adopted(Offset),
    /// The offsets of the actors with the same local path, the highest first.
    Candidates(Vec<Offset>),
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Offset {
    number: u64,
    follower: String,
}

/// The reason why a follower does not know its offset yet.
#[derive(Debug, thiserror::Error)]
enum AdoptError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "the follower has no offset, but {earlier} has confirmed record {number}; call `adopt` \
         with that name or its local path to continue from there, or `adopt_nothing` to receive \
         all records"
    )]
    Undecided { earlier: String, number: u64 },
}

impl Naming {
    /// Validates a `given` name. `prefix` marks the kind of follower in both names, and `is_fixed`
    /// is whether the `default` name is the same at each start.
    pub(super) fn new(
        prefix: &str,
        default: &str,
        is_fixed: bool,
        given: Option<&str>,
        predecessor: Predecessor,
    ) -> Result<Self, FollowError> {
        if let Some(name) = given.filter(|name| !is_valid(name)) {
            return Err(FollowError::Name { name: name.to_owned() });
        }
        let name = format!("{prefix}{}", given.unwrap_or(default)).into();
        let adoption =
            |requested| Adoption { default: format!("{prefix}{default}"), is_fixed, requested };
        let adoption = match predecessor {
            Predecessor::Unspecified => given.map(|_| adoption(None)),
            Predecessor::Nobody => None,
            Predecessor::Follower(earlier) => Some(adoption(Some(earlier))),
        };
        Ok(Self { name, adoption })
    }
}

impl Source {
    /// Copies the offset of the follower's predecessor if the follower has no offset yet. Retries
    /// until the store answers, and while the predecessor is ambiguous.
    pub(super) async fn adopt_offset(&mut self, adoption: Adoption) {
        let mut backoff = BACKOFF;
        // A follower in standby stores no offset when it stops.
        self.enter_standby(None);
        let offset = loop {
            match self.try_adopt(adoption.clone()).await {
                Ok(offset) => break offset,
                Err(error) => self.enter_standby(Some(error.to_string())),
            }
            sleep(backoff.next_delay()).await;
        };
        // Clear the stall of the failed attempts.
        self.enter_standby(None);
        match offset {
            Some(number) => self.restart_after(number),
            None => self.leave_standby(),
        }
    }

    /// Returns the follower's offset, or `None` if the follower is new under any name.
    async fn try_adopt(&self, adoption: Adoption) -> Result<Option<u64>, AdoptError> {
        let search =
            self.query(move |tables, journal, name| adoption.search(tables, journal, name));
        let Offset { number, follower: earlier } =
            match search.await.unwrap_or_else(|| Err(self.stopped()))? {
                Search::Own(number) => return Ok(Some(number)),
                Search::Adopted(offset) => offset,
                Search::Candidates(offsets) => return self.rule_out(offsets).map(|()| None),
            };
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        self.store.write(vec![WriteOp::AddFollower { journal, follower, number }]).await?;
        let (journal, follower) = (&*self.journal, &*self.follower);
        tracing::info!(journal, follower, earlier, number, "follower has adopted an offset");
        Ok(Some(number))
    }

    /// Fails if a candidate may be an earlier run of this follower, and has handled a record. A
    /// follower that this process also runs is another follower.
    fn rule_out(&self, candidates: Vec<Offset>) -> Result<(), AdoptError> {
        for Offset { number, follower: earlier } in candidates {
            if number > 0 && !self.store.journals().is_delivering(&self.journal, &earlier) {
                return Err(AdoptError::Undecided { earlier, number });
            }
        }
        Ok(())
    }

    fn stopped(&self) -> StoreError {
        self.store.backend().store_error("this node has stopped")
    }
}

impl Adoption {
    fn search(
        &self,
        tables: &dyn Backend,
        journal: &str,
        name: &str,
    ) -> Result<Search, StoreError> {
        if let Some(number) = tables.read_confirmed(journal, name)? {
            return Ok(Search::Own(number));
        }
        let own_default = self.is_fixed.then_some(&self.default);
        for earlier in self.requested.iter().chain(own_default) {
            if let Some(offset) = offsets_of(tables, journal, earlier)?.into_iter().next() {
                return Ok(Search::Adopted(offset));
            }
        }
        let Some(path) = local_path(&self.default) else {
            return Ok(Search::Candidates(Vec::new()));
        };
        offsets_of(tables, journal, &path).map(Search::Candidates)
    }
}

/// Returns the offsets of the followers with this name or local path, the highest first.
fn offsets_of(tables: &dyn Backend, journal: &str, name: &str) -> Result<Vec<Offset>, StoreError> {
    let mut followers = vec![name.to_owned()];
    if name.starts_with('/') {
        followers = tables.read_followers(journal)?;
        followers.retain(|follower| local_path(follower).is_some_and(|path| path == name));
    }
    let mut offsets = Vec::new();
    for follower in followers {
        if let Some(number) = tables.read_confirmed(journal, &follower)? {
            offsets.push(Offset { number, follower });
        }
    }
    offsets.sort_by(|first, second| second.cmp(first));
    Ok(offsets)
}

/// Returns the local path of the actor, for the name of an unnamed follower.
fn local_path(follower: &str) -> Option<String> {
    follower.parse::<ActorPath>().ok().map(|path| path.local().to_owned())
}

/// Keeps given names apart from paths, and from names with a prefix.
fn is_valid(name: &str) -> bool {
    let is_allowed = |c: char| c != '/' && !c.is_whitespace() && !c.is_control();
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed)
}

const MAX_NAME_BYTES: usize = 128;
