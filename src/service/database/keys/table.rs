//! The keys that a process accepts, and the rule that revokes them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Key;
use super::vouching::Verdict;
use crate::address::Address;
use crate::deterministic::HashMap;
use crate::store::directory::MAX_LISTED;

#[derive(Default)]
pub(super) struct KeyTable {
    keys: HashMap<Key, Accepted>,
    /// Whether the database has answered the latest request for a listing.
    pub(super) is_current: bool,
}

/// The process that has a key, as its row names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) address: String,
    pub(super) is_client: bool,
}

struct Accepted {
    owner: Owner,
    /// The time at which a link last presented the key or checked it again.
    used_at: Option<Instant>,
    /// The number of consecutive rounds in which the row was found absent.
    absences: u8,
}

impl Owner {
    /// Returns the host that the process may claim, unless the process is a client.
    pub(super) fn host(&self) -> Option<String> {
        let address = self.address.parse::<Address>().ok().filter(|_| !self.is_client)?;
        Some(address.host().to_owned())
    }
}

impl KeyTable {
    /// Accepts a key, unless the table is full or the owner's address is invalid.
    pub(super) fn insert(&mut self, key: &[u8], owner: Owner) {
        if let Some(accepted) = self.keys.get_mut(key) {
            accepted.absences = 0;
        } else if self.keys.len() < MAX_LISTED && owner.address.parse::<Address>().is_ok() {
            self.keys.insert(key.to_vec(), Accepted { owner, used_at: None, absences: 0 });
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns the owner of an accepted key, and records that a link uses the key.
    pub(super) fn present(&mut self, key: &[u8]) -> Option<&Owner> {
        let accepted = self.keys.get_mut(key)?;
        accepted.used_at = Some(Instant::now());
        Some(&accepted.owner)
    }

    /// Ends a round, and revokes the keys that have been absent for too many rounds.
    pub(super) fn count_absences(&mut self, is_absent: impl Fn(&Key) -> bool) {
        self.keys.retain(|key, accepted| {
            accepted.absences = if is_absent(key) { accepted.absences + 1 } else { 0 };
            accepted.absences <= MAX_ABSENCES
        });
    }

    pub(super) fn in_use(&self) -> Vec<Key> {
        self.keys_where(Accepted::is_in_use)
    }

    pub(super) fn clients_in_use(&self) -> Vec<Key> {
        self.keys_where(|accepted| accepted.owner.is_client && accepted.is_in_use())
    }

    fn keys_where(&self, filter: fn(&Accepted) -> bool) -> Vec<Key> {
        let matching = self.keys.iter().filter(|(_, accepted)| filter(accepted));
        matching.map(|(key, _)| key.clone()).collect()
    }

    /// Returns those of `keys` that are unknown, or whose rows were absent in the latest round.
    pub(super) fn doubtful(&self, keys: &[Key]) -> Vec<Key> {
        let is_doubtful = |key: &&Key| self.keys.get(*key).is_none_or(|known| known.absences > 0);
        keys.iter().filter(is_doubtful).cloned().collect()
    }

    /// Returns what the table alone says about a key.
    pub(super) fn verdict(&self, key: &Key) -> Verdict {
        match self.keys.get(key).filter(|accepted| accepted.absences == 0) {
            Some(accepted) if self.is_current => Verdict::Listed(accepted.owner.clone()),
            Some(accepted) => Verdict::Remembered(accepted.owner.clone()),
            None => Verdict::Unknown,
        }
    }
}

impl Accepted {
    fn is_in_use(&self) -> bool {
        self.used_at.is_some_and(|at| at.elapsed() < IN_USE_FOR)
    }
}

/// The rounds for which a key outlives its row, 30 s in all. A process whose connection to the
/// database has hung needs about half of that to restore its row.
const MAX_ABSENCES: u8 = 6;
/// Longer than the interval at which an open link checks its key.
const IN_USE_FOR: Duration = Duration::from_secs(15);
