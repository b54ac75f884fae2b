//! Reads of entity states and keys.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio_postgres::Row;

use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::requests::{Queue, Request};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::{EncodedState, Version, slot_of};

/// A request for the state of an entity.
pub(crate) struct ReadState {
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
}

/// A request for the version of an entity's state, which does not transfer the state.
pub(crate) struct ReadVersion(pub(crate) ReadState);

/// A request for up to `limit` keys in a range of slots, starting after the key `after` in the
/// first slot.
pub(crate) struct ListKeys {
    pub(crate) kind: Arc<str>,
    pub(crate) slots: RangeInclusive<u16>,
    pub(crate) after: Arc<str>,
    pub(crate) limit: usize,
}

impl Request for ReadState {
    type Response = Option<EncodedState>;
    const SQL: &str = "SELECT * FROM tellwire.read_states_6($1, $2, $3, $4)";
    const MAX_BATCH: usize = 1_024;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.state_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let mut args = entity_args(batch.iter().copied());
        args.push(Arg::count(MAX_STATE_BYTES));
        args
    }

    fn parse_row(row: &Row) -> Self::Response {
        row.get::<_, Option<&str>>(0).map(|format| (unescape(format), row.get(1)))
    }
}

impl Request for ReadVersion {
    type Response = Version;
    const SQL: &str = "SELECT (SELECT tellwire.version_2(it.format, it.state) \
            FROM tellwire.entities it WHERE it.kind = wanted.kind AND it.slot = wanted.slot \
            AND it.key = wanted.key) \
        FROM unnest($1, $2, $3) WITH ORDINALITY wanted (kind, slot, key, place) ORDER BY place";
    const MAX_BATCH: usize = 64;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.version_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        entity_args(batch.iter().map(|read| &read.0))
    }

    fn parse_row(row: &Row) -> Self::Response {
        Version(number(row, 0))
    }
}

impl Request for ListKeys {
    type Response = Vec<Arc<str>>;
    const SQL: &str = "SELECT ARRAY(SELECT it.key FROM tellwire.entities it \
            WHERE it.kind = wanted.kind AND (it.slot, it.key) > (wanted.first, wanted.after) \
            AND it.slot <= wanted.last ORDER BY it.slot, it.key LIMIT wanted.most) \
        FROM unnest($1, $2, $3, $4, $5) WITH ORDINALITY \
            wanted (kind, first, after, last, most, place) ORDER BY place";
    const MAX_BATCH: usize = 64;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.key_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::texts(batch.iter().map(|list| escape(&list.kind)).collect()),
            Arg::numbers(batch.iter().map(|list| (*list.slots.start()).into()).collect()),
            Arg::texts(batch.iter().map(|list| escape(&list.after)).collect()),
            Arg::numbers(batch.iter().map(|list| (*list.slots.end()).into()).collect()),
            Arg::numbers(batch.iter().map(|list| list.limit as u64).collect()),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        row.get::<_, Vec<&str>>(0).into_iter().map(|key| unescape(key).into()).collect()
    }
}

/// Returns the kinds, the slots and the keys of entities.
fn entity_args<'a>(reads: impl Iterator<Item = &'a ReadState> + Clone) -> Vec<Arg> {
    vec![
        Arg::escaped(reads.clone().map(|read| Some(&*read.kind))),
        Arg::numbers(reads.clone().map(|read| slot_of(&read.key).into()).collect()),
        Arg::escaped(reads.map(|read| Some(&*read.key))),
    ]
}

/// The total size of states, in bytes, after which a query returns no further rows. At 1 Mbit/s,
/// this amount still arrives within the query timeout.
pub(super) const MAX_STATE_BYTES: usize = 1 << 20;
