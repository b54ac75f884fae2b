//! What `explain` says about entities: why some run nowhere, or not on a host.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::homes::OwnFile;
use super::kind::Kind;
use crate::event::OneLine;
use crate::membership::explain::list;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::door;

/// What has gone wrong last with the states of a kind, and when.
#[derive(Debug, Default)]
pub(super) struct Trouble(Mutex<Option<(String, Instant)>>);

impl Trouble {
    /// Notes it, and logs it unless that was done a moment ago.
    pub(super) fn note(&self, core: &Core, kind: &str, why: String) {
        let mut last = self.0.lock();
        if last.as_ref().is_some_and(|(known, at)| *known == why && now() < *at + LASTS / 2) {
            return;
        }
        if let Some(held_back) = core.log.admit() {
            tracing::warn!(kind, held_back, "{}", OneLine(&why));
        }
        *last = Some((why, now()));
    }

    fn present(&self) -> Option<String> {
        self.0.lock().clone().filter(|(_, at)| now() < *at + LASTS).map(|(why, _)| why)
    }
}

impl Kind {
    /// Says that states are left on this node, which is about to run none any more.
    pub(super) fn note_left(&self, core: &Core, is_in_time: bool) {
        let Some(running) = self.running() else { return };
        let goes_on = self.homes.read().goes_on_without(core.address());
        let why = match (goes_on, is_in_time) {
            (false, _) => "it is their last host",
            (true, true) => "no other host can take them, as its shards or store differ",
            (true, false) => {
                "they were not given away in time; what is on its way may still arrive"
            }
        };
        // With its last host a kind ends as a cluster does: that is no fault of the shutdown.
        self.note_lost(core, (running.states(), why), goes_on);
    }

    /// Says that so many states end, and with `is_undone` that a shutdown has not done all.
    pub(super) fn note_lost(&self, core: &Core, (states, why): (usize, &str), is_undone: bool) {
        if states > 0 {
            tracing::warn!(kind = %self.name, states, why, "states of entities end on this node");
            if is_undone {
                door::leave_undone(core);
            }
        }
    }

    /// Says what is not as it should be, one line for each cause.
    pub(super) fn remarks(&self) -> Vec<String> {
        let lacks_store = self.lacks_store();
        let (name, homes) = (&self.name, self.homes.read());
        let mut remarks = Vec::new();
        if homes.database.is_some() && lacks_store {
            remarks.push(format!(
                "entities `{name}`: this node runs none, since their states are in a database \
                 that it does not keep them in"
            ));
        } else if !homes.has_hosts() && self.is_wanted.load(Ordering::Relaxed) {
            let among = self.among.lock();
            let among = if among.is_empty() { String::new() } else { format!(" with {among}") };
            remarks.push(format!(
                "entities `{name}`: this node wants one, and no member{among} runs any"
            ));
        }
        remarks.extend(
            self.trouble.present().map(|why| format!("entities `{name}`: {}", OneLine(why))),
        );
        if let Some(offer) = homes.offer() {
            for (node, other) in homes.misfits(offer) {
                let why = if offer.of == other.of {
                    "keeps their states in another store than the others".to_owned()
                } else {
                    format!(
                        "was started with `shards({})`, and the others with `shards({})`",
                        other.of, offer.of
                    )
                };
                remarks.push(format!("entities `{name}`: {node} runs none, since it {why}"));
            }
        }
        if let Some(OwnFile { node, .. }) = &homes.file {
            if homes.host(node).is_none() {
                let why = format!("their states are in a file of {node}, which is away");
                remarks.push(format!("entities `{name}`: {why}"));
            } else if lacks_store {
                let why = format!("their states are in a file of {node}");
                remarks.push(format!("entities `{name}`: this node runs none, since {why}"));
            }
        }
        let (homeless, all) = homes.homeless();
        let overtaken = homes.overtaken().len();
        if overtaken > 0 {
            remarks.push(format!(
                "entities `{name}`: another cluster uses this store, and has {overtaken} of {all} \
                 shards"
            ));
        }
        let (away, hosts) = homes.out_of_reach();
        if away > 0 {
            let hosts = list(&Vec::from_iter(hosts));
            remarks.push(format!(
                "entities `{name}`: {away} of {all} shards are on nodes that this one cannot reach, \
                 and what is for them waits: {hosts}"
            ));
        }
        let missing = self.missing.lock();
        if homeless <= overtaken || !homes.has_hosts() {
            // That says all, or nobody wants them.
        } else if missing.is_empty() {
            remarks.push(format!(
                "entities `{name}`: {homeless} of {all} shards run nowhere at the moment"
            ));
        } else {
            let missing = list(&Vec::from_iter(missing.iter()));
            remarks.push(format!(
                "entities `{name}`: {homeless} of {all} shards run nowhere until these have \
                 answered, or are removed: {missing}"
            ));
        }
        remarks
    }
}

/// How long a trouble is named that has not come again.
const LASTS: Duration = Duration::from_secs(60);
