//! Keeps the messages of shard coordination within a peer's `inbound.max_message`.
//!
//! A list of shards is divided among several ordinary messages. A member's report must arrive as a
//! whole, so the member keeps a report that is too large, and the coordinator fetches it in pages.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::service::KindRegistry;
use crate::address::Address;
use crate::codec::{Bincode, Bytes, Codec, RemoteMessage, encode};
use crate::hash::fnv1a;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{RemoteRef, ReplyTo, hooks};
use crate::service::oversized;
use crate::sharding::pdu::EntityAnswer;

/// Asks a member for the part of its report that starts at `offset`. The reply is a
/// [`ReportPage`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportQuery {
    kind: String,
    query: QueryId,
    offset: usize,
}

/// A part of an encoded [`EntityAnswer`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportPage {
    /// The hash of the whole answer.
    checksum: u64,
    bytes: Bytes,
    is_last: bool,
}

/// Identifies a coordinator's query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryId {
    pub(super) run: u64,
    pub(super) number: u64,
}

/// The latest report of this member that did not fit into a reply.
#[derive(Default)]
pub(super) struct LargeReport(Option<(QueryId, Vec<u8>)>);

impl RemoteMessage for ReportQuery {
    const MANIFEST: &'static str = "tellwire.v1.ReportQuery";
    type Codec = Bincode;
}

impl RemoteMessage for ReportPage {
    const MANIFEST: &'static str = "tellwire.v1.ReportPage";
    type Codec = Bincode;
}

impl LargeReport {
    /// Answers a query. A report that is too large is kept instead, and the missing reply makes the
    /// coordinator fetch the report.
    pub(super) fn reply(&mut self, query: QueryId, answer: &EntityAnswer, asker: ReplyTo) {
        let mut bytes = Vec::new();
        let is_large =
            encode(answer, &mut bytes).is_ok() && bytes.len() > asker.peer().max_message();
        if !is_large {
            self.0 = None;
            asker.reply_from_service(answer);
        } else if self.0.as_ref().is_none_or(|(known, _)| *known != query) {
            // A repeated query must not replace the report that is being fetched.
            self.0 = Some((query, bytes));
        }
    }

    fn page(&self, request: &ReportQuery, limit: usize) -> Option<ReportPage> {
        let (_, report) = self.0.as_ref().filter(|(query, _)| *query == request.query)?;
        let rest = report.get(request.offset..)?;
        let page = rest.chunks(limit.saturating_sub(PAGE_FRAMING_BYTES).max(1)).next()?;
        let checksum = fnv1a(report.iter().copied());
        Some(ReportPage {
            checksum,
            bytes: Bytes(page.to_vec()),
            is_last: page.len() == rest.len(),
        })
    }
}

/// Starts the service that answers [`ReportQuery`]s.
pub(crate) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, request: ReportQuery, _, asker| {
        let Some((kind, asker)) = kinds.known_kind(&request.kind).zip(asker) else { return };
        let page = kind.hosting.lock().large_report.page(&request, asker.peer().max_message());
        if let Some(page) = page {
            asker.reply_from_service(&page);
        }
    })
}

/// Fetches the report that a member has kept for a query, if any.
pub(super) async fn fetch_report(
    core: &Arc<Core>,
    kind: &str,
    member: &Address,
    query: QueryId,
) -> Option<EntityAnswer> {
    let service = RemoteRef::to_service(core, PATH, member)?;
    let mut report = Vec::new();
    while report.len() < MAX_REPORT_BYTES {
        let request = ReportQuery { kind: kind.to_owned(), query, offset: report.len() };
        let page: ReportPage = service.ask(&request, PAGE_TIMEOUT).await.ok()?;
        if page.bytes.0.is_empty() {
            break;
        }
        report.extend(page.bytes.0);
        if page.is_last && page.checksum == fnv1a(report.iter().copied()) {
            return <Bincode as Codec<EntityAnswer>>::decode(&report).ok();
        }
    }
    None
}

/// Returns how many shards a command or a request to hold shards may list.
pub(super) fn shards_per_message(core: &Core, kind: &str, to: &Address) -> usize {
    let room = oversized::limit_for(core, to).saturating_sub(kind.len() + COMMAND_FRAMING_BYTES);
    (room / SHARD_BYTES).max(1)
}

/// Returns how many shards a transfer may list. Every part repeats the list, so the list may take
/// only an eighth of a message.
pub(super) fn shards_per_transfer(core: &Core, to: &Address) -> usize {
    (oversized::limit_for(core, to) / 8 / SHARD_BYTES).max(1)
}

/// The path of the service that serves the pages of reports.
pub(crate) const PATH: &str = "/system/entity-report";
/// The maximum encoded size of a shard with its epoch.
pub(super) const SHARD_BYTES: usize = 12;
/// The room for the other fields of a command, which include the address of a new owner.
const COMMAND_FRAMING_BYTES: usize = 512;
const PAGE_FRAMING_BYTES: usize = 32;
/// More than a report of the most shards needs, even if all of them are in a handoff.
const MAX_REPORT_BYTES: usize = 16 << 20;
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_page_wire_format_is_stable() {
        let query = QueryId { run: 7, number: 8 };
        let mut bytes = Vec::new();
        encode(&ReportQuery { kind: "k".to_owned(), query, offset: 9 }, &mut bytes).unwrap();
        encode(&ReportPage { checksum: 5, bytes: Bytes(vec![6]), is_last: true }, &mut bytes)
            .unwrap();
        assert_eq!(bytes, b"\x01k\x07\x08\x09\x05\x01\x06\x01");
    }
}
