//! The random operations on indexes.

use std::sync::Arc;

use super::{KEYS, Subject};
use crate::store::indexes::{
    Entries, Fill, IndexChange, IndexRange, IndexStatus, IndexedState, PageQuery, PageResult, Scope,
};
use crate::store::{Outcome, Version, WriteOp};

impl Subject {
    /// Returns the entries of a writer that knows some of the indexes.
    pub(super) fn entries(&mut self) -> Option<Entries> {
        let names = self.pick([&NAMES[..], &NAMES, &NAMES[1..], &[]]);
        let values = names.iter().map(|name| (Arc::from(*name), self.values())).collect();
        (!names.is_empty()).then(|| Entries { values: Arc::new(values), is_unchanged: false })
    }

    pub(super) async fn change_index(
        &mut self,
    ) -> (Outcome, Vec<IndexStatus>, Vec<(String, Version, Vec<String>)>) {
        let change = match self.rng.u8(..10) {
            0..2 => IndexChange::Declare { build: 1, now: self.rng.u64(..3) },
            2 => IndexChange::Rebuild,
            3 => IndexChange::Retire { cutoff: self.rng.u64(..3) },
            _ => IndexChange::Fill(self.fill().await),
        };
        let name = Arc::<str>::from(self.pick(NAMES));
        let kind = || Arc::clone(&self.name);
        let op = WriteOp::Index { kind: kind(), name: Arc::clone(&name), change };
        let outcome = self.write(vec![op]).await.unwrap();
        let session = self.store.session();
        let entries = session.index_entries(kind(), name, KEYS.map(String::from).into()).await;
        let entries = entries.unwrap().into_iter();
        let entries = entries.map(|state| (state.key, state.version, state.values)).collect();
        (outcome, session.indexes(kind()).await.unwrap(), entries)
    }

    pub(super) async fn pages(&mut self) -> Vec<PageResult> {
        let [first, second] = NAMES.map(|name| Scope::Index(self.range(name)));
        let mut pages = Vec::new();
        for scope in [first, second, Scope::After(self.pick(["", KEYS[0], KEYS[3]]).into())] {
            let query = PageQuery {
                kind: Arc::clone(&self.name),
                scope,
                limit: self.pick([1, 99, 99]),
                max_bytes: self.pick([1, 99, 99]),
            };
            pages.push(self.store.state_page(query).await.unwrap());
        }
        pages
    }

    fn range(&mut self, name: &str) -> IndexRange {
        let mut low = (Vec::new(), String::new());
        let mut high = (vec![0xff], String::new());
        let is_reversed = self.rng.bool();
        if self.rng.bool() {
            let start = if is_reversed { &mut high } else { &mut low };
            *start = (self.pick(VALUES).into(), self.pick(KEYS).into());
        }
        IndexRange { name: name.into(), low, high, is_reversed, must_be_complete: self.rng.bool() }
    }

    async fn fill(&mut self) -> Fill {
        let mut states = Vec::new();
        for key in KEYS {
            let (format, state) = self.entity(key).await.state.unwrap_or_default();
            let version = Version::of(self.pick([&format, &format, "outdated"]), &state);
            states.push(IndexedState { key: key.into(), version, values: self.values() });
        }
        let from = self.pick([None, Some(""), Some(KEYS[2])]).map(str::to_owned);
        let to = self.pick([None, None, Some(KEYS[2])]).map(str::to_owned);
        Fill { build: self.pick([1, 1, 2]), from, to, states }
    }

    fn values(&mut self) -> Vec<String> {
        VALUES.into_iter().filter(|_| self.rng.bool()).map(str::to_owned).collect()
    }
}

const NAMES: [&str; 2] = ["By.date", "by-name"];
const VALUES: [&str; 3] = ["", "a =\\'", "ü"];
