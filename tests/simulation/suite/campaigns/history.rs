//! What the callers, handlers, subscribers and the provider have seen, and what the store holds.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tellwire::BoxError;
use tellwire::entity::Span;
use tellwire::testkit::World;
use tokio::time::Instant;

use super::application::campaign;
use super::releases::Release;
use super::releases::second::{Entry, Totals, Update};
use super::{CAMPAIGNS, MINUTE};

pub(super) type Shared = Mutex<History>;

/// The record of a run. The index of a donation, a run or a process is its number.
#[derive(Default)]
pub(super) struct History {
    pub(super) donations: Vec<Donation>,
    /// The runs of the handler for donations, including those that were rolled back.
    pub(super) runs: Vec<Run>,
    /// The attempts of the tasks, in the order of their starts.
    pub(super) attempts: Vec<Attempt>,
    /// The subscriber of each process, including the client.
    pub(super) subscribers: Vec<Subscriber>,
    /// Whether the steady callers have stopped.
    pub(super) is_paused: bool,
}

#[derive(Debug)]
pub(super) struct Donation {
    pub(super) campaign: &'static str,
    pub(super) cents: u64,
    pub(super) end: End,
}

/// What the caller of a donation has learned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Acknowledged {
        run: usize,
    },
    Declined,
    /// The campaign has refused the ask because of overload.
    Shed,
    /// Another error has promised that the handler has not run.
    NotRun,
    /// An error has promised that nothing was stored.
    Failed,
    /// The error promises nothing, or the caller has crashed.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) donation: usize,
    pub(super) release: u8,
    pub(super) process: usize,
}

/// An attempt lasts from its first step to its latest step.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) run: usize,
    pub(super) token: u128,
    pub(super) charity: String,
    pub(super) began: Instant,
    pub(super) stepped: Instant,
}

pub(super) struct Subscriber {
    /// The host, or `None` for the client.
    pub(super) host: Option<usize>,
    pub(super) release: u8,
    pub(super) updates: Vec<Received>,
    pub(super) gaps: usize,
    /// The states that the subscriber has read after subscribing, and after each gap.
    pub(super) reads: Vec<(&'static str, Totals)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    pub(super) update: Update,
    /// The number of gaps before the update.
    pub(super) gaps: usize,
}

/// The campaigns at the end of a run, as the second release reads them.
pub(super) struct Stored {
    pub(super) campaigns: BTreeMap<&'static str, StoredCampaign>,
    /// The place of each committed run.
    pub(super) commits: BTreeMap<usize, Place>,
}

pub(super) struct StoredCampaign {
    pub(super) totals: Totals,
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) campaign: &'static str,
    /// The index in the campaign's entries.
    pub(super) index: usize,
}

impl History {
    pub(super) fn add_donation(&mut self, campaign: &'static str, cents: u64) -> usize {
        self.donations.push(Donation { campaign, cents, end: End::Unknown });
        self.donations.len() - 1
    }

    pub(super) fn add_run(&mut self, run: Run) -> usize {
        self.runs.push(run);
        self.runs.len() - 1
    }

    pub(super) fn add_attempt(&mut self, attempt: Attempt) -> usize {
        self.attempts.push(attempt);
        self.attempts.len() - 1
    }

    pub(super) fn add_process(&mut self, host: Option<usize>, release: u8) -> usize {
        let subscriber =
            Subscriber { host, release, updates: Vec::new(), gaps: 0, reads: Vec::new() };
        self.subscribers.push(subscriber);
        self.subscribers.len() - 1
    }

    pub(super) fn gaps(&self) -> usize {
        self.subscribers.iter().map(|subscriber| subscriber.gaps).sum()
    }

    /// Returns the client's process, and the latest process of each host.
    pub(super) fn running_processes(&self, world: &World) -> Vec<usize> {
        let latest = |host| self.subscribers.iter().rposition(|process| process.host == host);
        world.hosts().into_iter().map(Some).chain([None]).filter_map(latest).collect()
    }
}

impl Stored {
    /// Reads all states and rows through a host, which must run the second release.
    pub(super) async fn read(world: &World) -> Result<Self, BoxError> {
        let node = world.node(world.hosts()[0]).unwrap();
        let mut stored = Self { campaigns: BTreeMap::new(), commits: BTreeMap::new() };
        for key in CAMPAIGNS {
            let campaign = campaign(&node, key);
            let totals = campaign.untyped().read::<Totals>(MINUTE).await?.unwrap_or_default();
            let mut entries = Vec::new();
            let mut span = Some(Span::all());
            while let Some(current) = span {
                let page = campaign.untyped().read_rows(Totals::ENTRIES, current, MINUTE).await?;
                for row in page.entries {
                    let entry = row.value?;
                    stored.commits.insert(entry.run, Place { campaign: key, index: entries.len() });
                    entries.push(entry);
                }
                span = page.next.map(|last| Span::range(last + 1..));
            }
            stored.campaigns.insert(key, StoredCampaign { totals, entries });
        }
        Ok(stored)
    }

    /// Returns the entries of a campaign up to and including a place.
    pub(super) fn entries_until(&self, place: Place) -> &[Entry] {
        &self.campaigns[place.campaign].entries[..=place.index]
    }
}
