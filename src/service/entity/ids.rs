//! The names and numbers that all layers share: keys, shards, service paths and fixed answers.

use crate::hash::fnv1a;
use crate::node::EntityId;
use crate::service::group::rendezvous::spread;
#[doc(no_inline)]
use crate::service::routing::RouteError;
use crate::sharding::pdu::EntityAnswer;
use crate::wire::TEXT_LIMIT;

tokio::task_local! {
    /// The entity whose task is currently running.
    pub(crate) static HANDLING: EntityId;
}

/// Returns the shard of a key, given the shard count `shard_count`, which must be a power of two.
///
/// The shard consists of the leading bits of the key's hash, so doubling the count splits each
/// shard in two.
pub(crate) fn shard_of(key: &str, shard_count: u16) -> u16 {
    let bits = shard_count.trailing_zeros();
    let hash = spread(fnv1a(key.bytes()));
    u16::try_from(hash.checked_shr(u64::BITS - bits).unwrap_or(0)).unwrap_or(0)
}

/// Validates the length of a key. The wire format cannot carry a longer text alongside a message.
pub(crate) fn check_key(key: &str) -> Result<(), RouteError> {
    match key.len() {
        1..=TEXT_LIMIT => Ok(()),
        length => Err(RouteError::Key { length }),
    }
}

/// The maximum number of shards of a kind.
pub(crate) const MAX_SHARDS: u16 = 16_384;

/// The answer to a watch request for an entity that is not on this node.
pub(crate) const NOT_HERE: EntityAnswer = EntityAnswer::Refused { highest: 0, shards: Vec::new() };
/// The path of this service on each node.
pub(crate) const SERVICE_PATH: &str = "/system/entity";
/// The path of the service that answers [`StoreCheck`]s.
pub(crate) const STORE_CHECK_PATH: &str = "/system/entity-store";

/// The name prefix of the shared states in which hosts publish their shards.
pub(crate) const PREFIX: &str = "\0entity/";

/// The answer of a member that has been paused itself.
pub(crate) const UNCONFIRMED: EntityAnswer =
    EntityAnswer::Refused { highest: 0, shards: Vec::new() };

#[cfg(test)]
mod tests {
    use super::shard_of;

    /// All releases must map a key to the same shard.
    #[test]
    fn key_to_shard_mapping_is_stable_and_splits_when_count_doubles() {
        let keys = ["ada", "bob", "cart 7", "ключ", ""];
        let shards_for = |shards| keys.map(|key| shard_of(key, shards));
        for (coarse, fine) in shards_for(64).into_iter().zip(shards_for(128)) {
            assert_eq!(fine / 2, coarse);
        }
        assert_eq!(shards_for(64), [55, 21, 62, 35, 35]);
        let mut counts = [0_u32; 64];
        for n in 0..64_000 {
            counts[usize::from(shard_of(&format!("key-{n}"), 64))] += 1;
        }
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }
}
