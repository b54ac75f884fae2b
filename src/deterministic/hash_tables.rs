//! Hash tables whose iteration order depends only on the seed in a simulated run.

use std::hash::{BuildHasher, DefaultHasher, Hash, RandomState};

pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, HashKeys>;
pub(crate) type HashSet<T> = std::collections::HashSet<T, HashKeys>;
/// Create a map that is iterated with [`dash_map`].
pub(crate) type DashMap<K, V> = dashmap::DashMap<K, V, HashKeys>;

/// The keys of a hash function. They are secret, except in a simulated run.
#[derive(Debug, Clone)]
pub(crate) enum HashKeys {
    Secret(RandomState),
    #[cfg(feature = "testkit")]
    Seeded(u64),
}

/// Creates a concurrent map. The default number of shards depends on the number of cores, which
/// would keep a seed from replaying on another machine.
pub(crate) fn dash_map<K: Eq + Hash, V>() -> DashMap<K, V> {
    match HashKeys::default() {
        keys @ HashKeys::Secret(_) => DashMap::with_hasher(keys),
        #[cfg(feature = "testkit")]
        keys @ HashKeys::Seeded(_) => DashMap::with_hasher_and_shard_amount(keys, 2),
    }
}

impl Default for HashKeys {
    fn default() -> Self {
        #[cfg(feature = "testkit")]
        if let Some(run) = super::run::current() {
            return Self::Seeded(run.hash_seed());
        }
        Self::Secret(RandomState::new())
    }
}

impl BuildHasher for HashKeys {
    type Hasher = DefaultHasher;

    #[inline]
    fn build_hasher(&self) -> DefaultHasher {
        match self {
            Self::Secret(keys) => keys.build_hasher(),
            #[cfg(feature = "testkit")]
            Self::Seeded(seed) => {
                let mut hasher = DefaultHasher::new();
                seed.hash(&mut hasher);
                hasher
            }
        }
    }
}
