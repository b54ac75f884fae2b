//! The keys that a process accepts, and the rule that revokes them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Key;
use super::vouching::{KeyVerdicts, Verdict};
use crate::address::Address;
use crate::deterministic::{HashMap, HashSet};
use crate::store::directory::{Entry, MAX_LISTED};

#[derive(Default)]
pub(super) struct KeyTable {
    keys: HashMap<Key, Accepted>,
    /// The latest revoked keys, each with the number of earlier revocations.
    revoked: HashMap<Key, u64>,
    revocations: u64,
    /// Whether the latest request for a listing has returned a recent row of this process.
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
    /// The latest time at which the key was known not to be revoked.
    confirmed_at: Option<Instant>,
    /// The latest time at which this process has read a recent row of the key.
    recent_at: Option<Instant>,
    /// The number of consecutive rounds in which the row was found absent.
    absences: u8,
    /// The number of rounds since the latest confirmation in which the database was available.
    doubts: u8,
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
    ///
    /// A key inherits the `doubts` of the member that vouches for it, so that new processes do not
    /// keep it alive.
    pub(super) fn insert(&mut self, key: &[u8], owner: Owner, doubts: u8) {
        if self.keys.len() < MAX_LISTED && owner.address.parse::<Address>().is_ok() {
            let accepted = Accepted {
                owner,
                used_at: None,
                confirmed_at: None,
                recent_at: None,
                absences: 0,
                doubts,
            };
            self.keys.entry(key.to_vec()).or_insert(accepted);
        }
    }

    /// Accepts a key that has a valid row now, even if the key was revoked earlier.
    pub(super) fn confirm(&mut self, key: &[u8], owner: impl FnOnce() -> Owner) {
        if !self.contains(key) {
            self.revoked.remove(key);
            self.insert(key, owner(), 0);
        }
        if let Some(accepted) = self.keys.get_mut(key) {
            accepted.confirm();
        }
    }

    /// Records a round in which the database was available, but nobody has confirmed the key.
    pub(super) fn doubt(&mut self, key: &[u8]) {
        if let Some(accepted) = self.keys.get_mut(key) {
            accepted.doubt();
        }
    }

    /// Confirms the keys of the recent rows.
    pub(super) fn add_rows(&mut self, rows: &[Entry]) {
        for row in rows.iter().filter(|row| row.is_recent) {
            let owner = || Owner { address: row.address.clone(), is_client: row.is_client };
            self.confirm(&row.key, owner);
            if let Some(accepted) = self.keys.get_mut(&row.key) {
                accepted.recent_at = Some(Instant::now());
            }
        }
    }

    /// Returns the addresses of the nodes that can write to the directory, as their recent rows
    /// show. Neither a restored row nor the word of a member puts a node on this list.
    pub(super) fn recent_nodes(&self) -> Vec<Address> {
        let recent = self.keys.values().filter(|it| !it.owner.is_client && it.has_recent_row());
        recent.filter_map(|accepted| accepted.owner.address.parse().ok()).collect()
    }

    /// Starts a round with the keys that have `rows`, or with `None` if the listing has failed.
    /// Returns the keys that only the members can judge, with the keys of open links first.
    ///
    /// A row extends a confirmation, but does not replace one that has lapsed: in the meantime,
    /// the row may have been deleted and restored.
    pub(super) fn compare_with(&mut self, rows: Option<&HashSet<Key>>) -> Vec<Key> {
        self.is_current = rows.is_some();
        let mut questionable = Vec::new();
        for (key, accepted) in &mut self.keys {
            match rows.map(|rows| rows.contains(key)) {
                Some(false) => accepted.doubt(),
                Some(true) if accepted.is_confirmed() => accepted.confirm(),
                Some(true) | None => questionable.push((accepted.is_in_use(), key.clone())),
            }
        }
        questionable.sort_by_key(|(is_in_use, _)| !is_in_use);
        questionable.into_iter().map(|(_, key)| key).collect()
    }

    pub(super) fn is_revoked(&self, key: &[u8]) -> bool {
        self.revoked.contains_key(key)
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

    /// Ends a round, and revokes the keys that have been absent or in doubt for too many rounds.
    pub(super) fn count_absences(&mut self, is_absent: impl Fn(&Key) -> bool) {
        self.keys.retain(|key, accepted| {
            accepted.absences = if is_absent(key) { accepted.absences + 1 } else { 0 };
            let is_valid = accepted.absences <= MAX_ABSENCES && accepted.doubts <= MAX_DOUBTS;
            if !is_valid {
                self.revoked.insert(key.clone(), self.revocations);
                self.revocations += 1;
            }
            is_valid
        });
        let oldest = self.revocations.saturating_sub(MAX_REVOKED);
        self.revoked.retain(|_, number| *number >= oldest);
    }

    pub(super) fn clients_in_use(&self) -> Vec<Key> {
        let in_use = self.keys.iter().filter(|(_, it)| it.owner.is_client && it.is_in_use());
        in_use.map(|(key, _)| key.clone()).collect()
    }

    /// Returns the addresses of the linked peers whose keys have been in doubt for over 30 s.
    pub(super) fn expiring(&self) -> Vec<String> {
        let expiring = self.keys.values().filter(|it| it.doubts > MAX_ABSENCES && it.is_in_use());
        expiring.map(|accepted| accepted.owner.address.clone()).collect()
    }

    /// Returns those of `keys` that are unknown, or whose rows were absent in the latest round.
    pub(super) fn missing(&self, keys: &[Key]) -> Vec<Key> {
        let is_missing = |key: &&Key| self.keys.get(*key).is_none_or(|known| known.absences > 0);
        keys.iter().filter(is_missing).cloned().collect()
    }

    /// Answers a peer's query. `is_absent` counts only while the listing is current.
    pub(super) fn verdicts(&self, keys: &[Key], is_absent: impl Fn(&Key) -> bool) -> KeyVerdicts {
        let verdict = |key| {
            if self.is_current && is_absent(key) { Verdict::Absent } else { self.verdict(key) }
        };
        KeyVerdicts { verdicts: keys.iter().map(verdict).collect(), has_database: self.is_current }
    }

    /// Returns what the table alone says about a key.
    fn verdict(&self, key: &Key) -> Verdict {
        match self.keys.get(key).filter(|accepted| accepted.absences == 0) {
            Some(accepted) if self.is_current && accepted.is_confirmed() => {
                Verdict::Listed(accepted.owner.clone())
            }
            Some(accepted) => {
                Verdict::Remembered { owner: accepted.owner.clone(), doubts: accepted.doubts }
            }
            None => Verdict::Unknown,
        }
    }
}

impl Accepted {
    fn confirm(&mut self) {
        self.confirmed_at = Some(Instant::now());
        self.absences = 0;
        self.doubts = 0;
    }

    fn doubt(&mut self) {
        self.doubts = self.doubts.saturating_add(1);
    }

    fn is_in_use(&self) -> bool {
        self.used_at.is_some_and(|at| at.elapsed() < IN_USE_FOR)
    }

    fn has_recent_row(&self) -> bool {
        self.absences == 0 && self.recent_at.is_some_and(|at| at.elapsed() < CONFIRMED_FOR)
    }

    fn is_confirmed(&self) -> bool {
        self.confirmed_at.is_some_and(|at| at.elapsed() < CONFIRMED_FOR)
    }
}

/// The rounds for which a key outlives its row, 30 s in all. A process whose connection to the
/// database has hung needs about half of that to restore its row.
const MAX_ABSENCES: u8 = 6;
/// The rounds for which a key outlives its confirmation, 10 minutes in all. This is the time that a
/// process has to find the database again after an outage, and the longest time for which a restore
/// can hide a revocation.
const MAX_DOUBTS: u8 = 120;
/// Half the time of a revocation, so that no revocation fits between two confirmations.
const CONFIRMED_FOR: Duration = Duration::from_secs(15);
/// The number of revoked keys that a process remembers, including those of stopped processes.
pub(super) const MAX_REVOKED: u64 = 16_384;
/// Longer than the interval at which an open link checks its key.
const IN_USE_FOR: Duration = Duration::from_secs(15);
