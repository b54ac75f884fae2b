//! Sends replication messages within a member's `inbound.max_message`.
//!
//! A message that is too large is halved until its parts fit. The parts are ordinary messages. An
//! entry that does not fit alone is reported and skipped.

use std::sync::Arc;
use std::time::Duration;

use super::described::DescribedPdu;
use super::pdu::{Entry, SharedEntry, StatePdu, SyncStatus};
use super::service::SERVICE_PATH;
use crate::address::Address;
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::oversized::{is_too_large, report_entry};

/// Sends a message to a member. The message is dropped if the outbox is full, and the next
/// comparison repairs the loss.
pub(super) fn tell(core: &Arc<Core>, node: &Address, pdu: &StatePdu) {
    let Some(to) = RemoteRef::to_service(core, SERVICE_PATH, node) else { return };
    let sent = if pdu.has_formats() { to.tell(&DescribedPdu(pdu.clone())) } else { to.tell(pdu) };
    match sent {
        Ok(()) => {}
        Err(TellError::TooLarge { .. }) => {
            for part in divide(&to, pdu.clone()) {
                tell(core, node, &part);
            }
        }
        Err(error) => {
            tracing::debug!(%node, %error, "failed to send a shared state message to a member");
        }
    }
}

/// Sends a message with backpressure.
pub(super) async fn send(to: &RemoteRef, pdu: StatePdu) -> Result<(), TellError> {
    let mut remaining = vec![pdu];
    while let Some(pdu) = remaining.pop() {
        let sent = if pdu.has_formats() {
            to.send(&DescribedPdu(pdu.clone())).await
        } else {
            to.send(&pdu).await
        };
        match sent {
            Err(TellError::TooLarge { .. }) => remaining.extend(divide(to, pdu).into_iter().rev()),
            sent => sent?,
        }
    }
    Ok(())
}

/// Asks a member to compare the buckets of a `Hashes` message. `wait` applies to each part.
pub(super) async fn compare(
    to: &RemoteRef,
    hashes: StatePdu,
    wait: Duration,
) -> Result<SyncStatus, AskError> {
    let mut total = SyncStatus { remote_has_all: true, local_has_all: true };
    let mut remaining = vec![(hashes, true)];
    while let Some((pdu, has_whole_buckets)) = remaining.pop() {
        match to.ask::<_, SyncStatus>(&pdu, wait).await {
            Ok(status) => {
                total.remote_has_all &= status.remote_has_all;
                // The member takes the rest of a divided bucket for missing. It sends those entries
                // again, together with any that are really missing.
                total.local_has_all &= status.local_has_all || !has_whole_buckets;
            }
            Err(error) if is_too_large(&error) => {
                let stays_whole = matches!(&pdu, StatePdu::Hashes(buckets) if buckets.len() > 1);
                remaining.extend(divide(to, pdu).into_iter().map(|part| (part, stays_whole)));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(total)
}

/// Returns whether an entry is certain to fit into a message of `limit` bytes.
pub(super) fn is_sure_to_fit(entry: &Entry, limit: usize) -> bool {
    entry.size() + entry.format.map_or(0, str::len) + MAX_FRAMING_BYTES <= limit
}

/// Returns the smaller messages that replace a message which is too large for `to`.
fn divide(to: &RemoteRef, pdu: StatePdu) -> Vec<StatePdu> {
    let skip = |entries: &[SharedEntry]| {
        for SharedEntry(entry) in entries {
            report_entry(to.core(), &to.peer().address, &entry.state, &entry.key);
        }
    };
    match pdu {
        StatePdu::Push(entries) if entries.len() > 1 => halve(entries).map(StatePdu::Push).into(),
        StatePdu::Push(entries) => {
            skip(&entries);
            Vec::new()
        }
        StatePdu::Missing { entries, is_last } if entries.len() > 1 => {
            let [first, second] = halve(entries);
            vec![
                StatePdu::Missing { entries: first, is_last: false },
                StatePdu::Missing { entries: second, is_last },
            ]
        }
        StatePdu::Missing { entries, is_last } if !entries.is_empty() => {
            skip(&entries);
            // The last message ends the member's comparison.
            Vec::from_iter(is_last.then(|| StatePdu::Missing { entries: Vec::new(), is_last }))
        }
        StatePdu::Want(hashes) if hashes.len() > 1 => halve(hashes).map(StatePdu::Want).into(),
        StatePdu::Hashes(buckets)
            if buckets.len() > 1 || buckets.iter().any(|(_, hashes)| hashes.len() > 1) =>
        {
            halve_buckets(buckets).map(StatePdu::Hashes).into()
        }
        StatePdu::BucketChecksums(checksums) if checksums.iter().any(|sum| *sum > PLACEHOLDER) => {
            vec![StatePdu::BucketChecksums(blur(checksums))]
        }
        // The remaining messages fit into every valid limit, and `Store` is sent only as an ask.
        _ => Vec::new(),
    }
}

fn halve<T>(mut items: Vec<T>) -> [Vec<T>; 2] {
    let second = items.split_off(items.len() / 2);
    [items, second]
}

fn halve_buckets(buckets: Vec<(u8, Vec<u64>)>) -> [Vec<(u8, Vec<u64>)>; 2] {
    match <[_; 1]>::try_from(buckets) {
        Ok([(bucket, hashes)]) => halve(hashes).map(|hashes| vec![(bucket, hashes)]),
        Err(buckets) => halve(buckets),
    }
}

/// Replaces half of the remaining checksums with a placeholder of one byte, because the message
/// must list every bucket. The member finds that these buckets differ, and sends their hashes.
fn blur(mut checksums: Vec<u64>) -> Vec<u64> {
    for checksum in checksums.iter_mut().filter(|checksum| **checksum > PLACEHOLDER).step_by(2) {
        *checksum = PLACEHOLDER;
    }
    checksums
}

/// Stands for a checksum that was left out. 0 would be the checksum of an empty bucket.
const PLACEHOLDER: u64 = 1;
/// An upper bound for the lengths, tags and numbers in a message with a single entry, in bytes.
const MAX_FRAMING_BYTES: usize = 48;
