//! Shard transfer: packs states, watches, timers and queued tells on the old owner, and unpacks
//! them on the new owner.
//!
//! All of them are sent as entries of the same `Cargo`, distinguished by their wire names. A queued
//! tell therefore reaches the new owner before the shard opens there, and is handled before any
//! message that its sender has buffered in the meantime.
//!
//! The tells keep their order and their sender, but not their trace context.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::codec::format::{add_layout_texts, layout_texts, remove_layout_texts};
use crate::codec::{Bincode, Bytes, DecodeError, RemoteMessage, decode_reply};
use crate::deterministic::HashMap;
use crate::diagnostic::Code;
use crate::event::OneLine;
use crate::event::{DeadLetter, Reason};
use crate::format;
use crate::node::actor::timers::Timer;
use crate::node::core::Core;
use crate::node::mailbox::rejected::{TellOrigin, TellSource};
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Encoded, Envelope, RemoteRef, TellError};
use crate::service::entity::error::report;
use crate::service::entity::ids::shard_of;
use crate::service::entity::runtime::actor::AnyActor;
use crate::service::entity::runtime::dispatch::message::{AnySlot, BoxedMessage, reject};
use crate::service::entity::runtime::dispatch::shard::{Shard, Transfer};
use crate::service::entity::runtime::timers::TIMERS;
use crate::service::entity::runtime::watch_list::Targets;
use crate::service::entity::runtime::{EntityRuntime, watch_list};

/// A tell that was queued for an entity when its shard moved. Sent only to peers that list this
/// manifest.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct QueuedTell {
    /// The node that sent the tell, which is informed if the tell becomes a dead letter.
    origin: Option<Address>,
    /// The path of the sending actor.
    sender: Option<String>,
    /// The wire name, or the whole [format](crate::format) if the receiver can use one.
    wire_name: String,
    payload: Bytes,
}

/// The received data of shards that have not opened yet.
pub(crate) type Arrivals = HashMap<u16, Arrival>;

/// The received data of one shard, by entity key.
pub(crate) struct Arrival {
    /// The old owner.
    pub(crate) from: Address,
    pub(crate) actors: Vec<(Arc<str>, AnyActor)>,
    pub(in crate::service) watches: Vec<(Arc<str>, Targets)>,
    pub(crate) timers: Vec<(Arc<str>, Vec<Timer>)>,
    pub(crate) tells: Vec<(Arc<str>, QueuedTell)>,
}

impl RemoteMessage for QueuedTell {
    const MANIFEST: &'static str = "tellwire.v1.QueuedTell";
    type Codec = Bincode;
}

const QUEUED_TELL: &str = "bincode:tellwire.v1.QueuedTell";
/// An entry which says that the old owner is about to stop. Refusing the transfer would then lose
/// all states, so the new owner drops only those that it cannot decode.
const LAST_ATTEMPT: &str = "bincode:tellwire.v1.LastAttempt";

impl EntityRuntime {
    /// Encodes a closed shard for its next owner.
    pub(crate) fn pack_shard(
        &self,
        local: &mut Shard,
        next_epoch: u64,
        to: &RemoteRef,
        left_behind: &mut Vec<BoxedMessage>,
    ) -> Result<Vec<(String, Encoded)>, TellError> {
        let mut entries = self.pack_states(local, to)?;
        entries.extend(self.pack_shard_timers(local, to)?);
        let accepts_queues = self.admits(to.core(), &to.peer().address);
        let is_urgent = self.is_urgent.load(Ordering::Relaxed);
        if is_urgent && !entries.is_empty() {
            let marker = Encoded { wire_name: LAST_ATTEMPT.to_owned(), payload: Vec::new() };
            entries.push((String::new(), marker));
        }
        let mut failure = None;
        for (key, row) in &mut local.rows {
            let Some(active) = row.active() else { continue };
            active.queue.extract(left_behind, &local.queued_bytes, &mut |queued| {
                // The watch moves instead of its notice, and the next owner repeats the request.
                if queued.envelope().is_some_and(|envelope| envelope.is_notice()) {
                    return false;
                }
                let unknown = TellError::UnknownToPeer { manifest: QueuedTell::MANIFEST };
                match if accepts_queues { pack_tell(queued, to) } else { Err(unknown) } {
                    Ok(tell) => entries.push((key.to_string(), tell)),
                    // Losing this tell is better than losing the whole shard.
                    Err(_) if is_urgent => return true,
                    Err(error) => failure = Some(error),
                }
                false
            });
        }
        if let Some(error) = failure {
            return Err(error);
        }
        local.transfer.get_or_insert(Transfer { next_epoch, in_doubt: 0 }).in_doubt += 1;
        Ok(entries)
    }

    fn pack_states(
        &self,
        local: &Shard,
        to: &RemoteRef,
    ) -> Result<Vec<(String, Encoded)>, TellError> {
        let Some(codec) = &self.factory.codec else { return Ok(Vec::new()) };
        let watches = local.watches.iter().map(|(key, list)| Ok((key.to_string(), list.pack())));
        // The next owner reads persistent states from the store.
        let rows = local.rows.iter().filter(|_| self.store.is_none());
        // Only the first state of a shard with a layout carries its text.
        let mut sent = BTreeSet::new();
        let states = rows.filter_map(|(key, row)| {
            Some((codec.pack)(row.actor()?, to).map(|Encoded { wire_name, payload }| {
                let is_repeated = |hash, text: &str| !text.is_empty() && !sent.insert(hash);
                let wire_name = remove_layout_texts(&wire_name, is_repeated).into_owned();
                (key.to_string(), Encoded { wire_name, payload })
            }))
        });
        watches.chain(states).collect()
    }

    /// Encodes the timers of entities whose state moves.
    fn pack_shard_timers(
        &self,
        local: &Shard,
        to: &RemoteRef,
    ) -> Result<Vec<(String, Encoded)>, TellError> {
        if self.factory.codec.is_none() {
            return Ok(Vec::new());
        }
        let pack = |(key, timers): (&Arc<str>, _)| {
            Ok((key.to_string(), to.encode_value(&self.pack_timers(timers))?))
        };
        local.timers.iter().map(pack).collect()
    }

    /// Decodes the entries of a shard transfer.
    pub(crate) fn unpack_entries(
        &self,
        core: &Core,
        from: &Address,
        entries: Vec<(String, Encoded)>,
    ) -> Result<Arrivals, DecodeError> {
        let mut arrivals = Arrivals::default();
        let is_last_attempt = entries.iter().any(|(_, entry)| entry.wire_name == LAST_ATTEMPT);
        let mut layouts = BTreeMap::new();
        for (key, entry) in entries.into_iter().filter(|(_, entry)| entry.wire_name != LAST_ATTEMPT)
        {
            let arrival =
                arrivals.entry(shard_of(&key, self.shard_count())).or_insert_with(|| Arrival {
                    from: from.clone(),
                    actors: Vec::new(),
                    watches: Vec::new(),
                    timers: Vec::new(),
                    tells: Vec::new(),
                });
            let key = Arc::<str>::from(key);
            if entry.wire_name == QUEUED_TELL {
                arrival.tells.push((key, decode_reply(None, QUEUED_TELL, &entry.payload)?));
            } else if let Some(codec) = &self.factory.codec {
                if let Some(targets) = watch_list::unpack(&entry) {
                    arrival.watches.push((key, targets));
                } else if entry.wire_name == TIMERS {
                    let moved = decode_reply(None, TIMERS, &entry.payload)?;
                    let timers = self.unpack_timers(core, &key, moved);
                    arrival.timers.push((key, timers));
                } else if self.store.is_none() {
                    match (codec.unpack)(core, &with_layouts(entry, &mut layouts)) {
                        Ok(actor) => arrival.actors.push((key, actor)),
                        Err(error) if is_last_attempt => {
                            let message =
                                "a transferred state was lost, because it cannot be decoded";
                            let detail = format!("`{}`: {error}", OneLine(&key));
                            report(core, &self.kind, Code::EntityStateFailed, message, detail);
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(arrivals)
    }

    /// Decodes a tell that has arrived from the old owner `from`. A tell that the kind does not
    /// accept becomes a dead letter.
    pub(crate) fn unpack_tell(
        &self,
        core: &Core,
        from: &Address,
        tell: &QueuedTell,
    ) -> Option<BoxedMessage> {
        let decode = || self.decoders.read().decode(core, &tell.wire_name, &tell.payload.0).ok();
        let Some(mut message) = self.admits(core, from).then(decode).flatten() else {
            self.reject_tell(core, from, tell, Reason::NotAccepted.into());
            return None;
        };
        message.set_envelope(self.envelope_of(core, from, tell));
        Some(message)
    }

    /// Turns a tell that has arrived from the old owner `from` into a dead letter.
    pub(crate) fn reject_tell(
        &self,
        core: &Core,
        from: &Address,
        tell: &QueuedTell,
        error: DeliverError,
    ) {
        let envelope = self.envelope_of(core, from, tell);
        if envelope.source.is_some() {
            return reject(envelope, error);
        }
        core.observers.dead_letter(error.reason, 1, || {
            let mut letter = DeadLetter::new(error.reason);
            letter.target = Some(self.path.clone());
            letter.peer = Some(from.clone());
            letter
        });
    }

    fn envelope_of(&self, core: &Core, from: &Address, tell: &QueuedTell) -> Envelope {
        Envelope {
            sender: tell.sender.as_ref().and_then(|sender| sender.parse().ok()).map(Arc::new),
            source: self.source_of(core, from, tell),
            ..Envelope::sized(tell.payload.0.len())
        }
    }

    fn source_of(&self, core: &Core, from: &Address, tell: &QueuedTell) -> Option<Arc<TellSource>> {
        let origin = tell.origin.as_ref().and_then(|origin| core.peers.get(origin));
        let peer = origin.or_else(|| core.peers.get(from))?;
        Some(Arc::new(TellSource {
            codec: core.codec(self.path.local(), format::wire_name(&tell.wire_name))?,
            original: None,
            registered: Arc::clone(self.registered.get()?),
            origin: TellOrigin::new(&core.observers, &peer),
            ended: None,
        }))
    }

    /// Returns whether `only_from` lets a node send to these entities.
    pub(crate) fn admits(&self, core: &Core, node: &Address) -> bool {
        let peers = self.registered.get().and_then(|registered| registered.allowed_peers());
        peers.is_none_or(|peers| core.is_among(peers, node))
    }
}

/// Adds the layouts of earlier states to a state's format, and remembers the state's own layouts.
fn with_layouts(state: Encoded, layouts: &mut BTreeMap<u64, String>) -> Encoded {
    layouts.extend(layout_texts(&state.wire_name).map(|(hash, text)| (hash, text.to_owned())));
    let wire_name = add_layout_texts(&state.wire_name, |hash| layouts.get(&hash)).into_owned();
    Encoded { wire_name, ..state }
}

fn pack_tell(queued: &mut dyn AnySlot, to: &RemoteRef) -> Result<Encoded, TellError> {
    let (Encoded { wire_name, payload }, envelope) = queued.encode(to)?;
    to.encode_value(&QueuedTell {
        origin: envelope.source.as_ref().map(|source| source.origin.address().clone()),
        sender: envelope.sender.as_ref().map(ToString::to_string),
        wire_name,
        payload: Bytes(payload),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_tell_wire_format_is_stable() {
        let tell = QueuedTell {
            origin: Some("mem://S@a:1".parse().unwrap()),
            sender: Some("/user/x".to_owned()),
            wire_name: "bincode:u8".to_owned(),
            payload: Bytes(vec![7]),
        };
        let mut bytes = Vec::new();
        crate::codec::encode(&tell, &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01\x0bmem://S@a:1\x01\x07/user/x\x0abincode:u8\x01\x07");
        assert!(decode_reply::<QueuedTell>(None, QUEUED_TELL, &bytes).is_ok());
    }
}
