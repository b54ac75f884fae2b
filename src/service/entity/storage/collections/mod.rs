//! The collections of a kind: their declarations, and the deletion of forgotten rows.

mod overlay;
mod view;

use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::view::RowView;
use super::store_clock::StoreClock;
use super::upkeep;
use crate::node::core::Core;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::rows::{IdType, RowRange};
use crate::store::collections::RowQuery;
use crate::store::{EncodedState, Store};

/// A collection that a kind has declared.
pub(crate) struct DeclaredCollection {
    pub(crate) name: Arc<str>,
    pub(crate) id_type: IdType,
    /// The type of the values, which is `Encoded` for a kind without Rust types.
    pub(crate) value_type: TypeId,
    /// Converts a stored value into the first version and encoding that a reader accepts.
    pub(crate) transcode: fn(&Core, &Payload, &[String]) -> Option<Payload>,
    /// The wire name of the type's current version in JSON, or `json:` without a Rust type.
    #[cfg(feature = "admin")]
    pub(crate) json_name: String,
}

/// Rows with their encoded IDs, in the order of their range.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EncodedPage {
    pub(crate) rows: Vec<(Vec<u8>, EncodedState)>,
    pub(crate) has_more: bool,
}

impl DeclaredCollection {
    pub(crate) fn query(&self, kind: &Arc<str>, key: &Arc<str>, range: RowRange) -> RowQuery {
        let RowRange { start, end, is_reversed, limit } = range;
        let collection = Arc::clone(&self.name);
        RowQuery {
            kind: Arc::clone(kind),
            key: Arc::clone(key),
            collection,
            start,
            end,
            is_reversed,
            limit,
        }
    }

    /// Returns the query for one row with the other type of ID, which every other query misses.
    pub(crate) fn other_type_query(&self, kind: &Arc<str>, key: &Arc<str>) -> RowQuery {
        let range = RowRange { limit: 1, ..RowRange::all() };
        self.query(kind, key, range.of_type(self.id_type.other()))
    }
}

/// Deletes the rows of the forgotten entities of all kinds in a store. Never returns.
///
/// A kind without collections also sweeps, rarely, because the application may have had some.
pub(crate) async fn sweep(
    core: &Core,
    store: &Store,
    clock: &StoreClock,
    collections: &[DeclaredCollection],
) {
    let interval = if collections.is_empty() { RARE_SWEEP_INTERVAL } else { SWEEP_INTERVAL };
    let ticker = clock.ticker();
    loop {
        ticker.sleep(interval).await;
        let sweep = store.sweep_unless_recent(|| clock.instant(), interval / 2);
        if let Err(error) = Box::pin(sweep).await {
            let message = "the rows of forgotten entities cannot be deleted";
            upkeep::report_failure(core, store, message, &error);
        }
    }
}

/// The maximum length of the name of a collection, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 128;

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const RARE_SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
