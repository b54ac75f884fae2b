//! Gathers what the builder was told of the cluster, and makes the membership of a node from it.

use std::path::PathBuf;
use std::sync::Arc;

use crate::address::{Address, UniqueAddress};
use crate::lease::Lease;
use crate::membership::downing::{ByLease, DowningStrategy, KeepMajority};
use crate::membership::gossip::RemovalTime;
use crate::membership::machine::{MAX_SEEDS, Membership, Setup};
use crate::membership::profile::{Label, Profile, ProfileError};
use crate::membership::settings::ClusterSettings;
use crate::node::StartError;
use crate::node::clock::{Moment, now};
use crate::node::cluster::Cluster;
use crate::node::cluster::gossiper::{self, Founding};
use crate::node::cluster::members_file::{MembersFile, Remembered};
use crate::node::cluster::seeds::{SeedError, SeedRules, add};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::cluster::seeker::SeekerParts;
use crate::node::mailbox::sink::GossipSink;
use crate::seeds::Seeds;
use crate::settings::Settings;

/// What the builder was told of the cluster; texts are checked at the start.
#[derive(Default)]
pub(crate) struct ClusterPlan {
    pub(crate) seeds: Vec<String>,
    pub(crate) seeds_file: Option<PathBuf>,
    pub(crate) seeds_from: Option<Arc<dyn Seeds>>,
    pub(crate) members_file: Option<PathBuf>,
    /// Whether the node forms no cluster, even when others name it as a seed.
    pub(crate) is_standalone: bool,
    pub(crate) profile: Profile,
    pub(crate) roles: Option<Vec<String>>,
    pub(crate) app_version: Option<String>,
    pub(crate) data_centre: Option<String>,
    pub(crate) settings: ClusterSettings,
    pub(crate) strategy: Option<Box<dyn DowningStrategy>>,
    /// What decides which of two halves goes on.
    pub(crate) lease: Option<Arc<dyn Lease>>,
    /// Whether the address of the node was given to it, and so may be that of another one.
    pub(crate) advertises: bool,
    /// Takes the place of the membership.
    pub(crate) sink: Option<Arc<dyn GossipSink>>,
}

/// A node's membership before it begins.
pub(crate) struct Prepared {
    pub(crate) cluster: Cluster,
    pub(crate) sink: Arc<dyn GossipSink>,
    /// None where a sink takes its place.
    pub(crate) tasks: Option<(gossiper::GossiperParts, SeekerParts)>,
    pub(crate) members_file: Option<MembersFile>,
}

/// Whom a node can ask for its cluster when it starts.
struct KnownNodes {
    /// The seeds that the builder was given.
    given: Vec<Address>,
    file: Option<SeedsFile>,
    /// The seeds in that file.
    filed: Vec<Address>,
    /// The members before its last end.
    remembered: Option<Remembered>,
    members_file: Option<MembersFile>,
}

impl ClusterPlan {
    /// Makes the machine, which begins to join if there are seeds, its inbox and its handle;
    /// `schemes` are those of the node's transports, and it begins at a moment with random bits.
    pub(crate) fn prepare(
        self,
        own: &UniqueAddress,
        schemes: Vec<&'static str>,
        settings: &Settings,
        (begun, seed): (Moment, u64),
    ) -> Result<Prepared, StartError> {
        let rules = SeedRules { own: own.address().clone(), schemes };
        let known = self.known_nodes(&rules)?;
        let source =
            self.seeds_from.clone().map(|seeds| SeedsSource { seeds, rules: rules.clone() });
        let (seeds, join, profile) = (known.seeds()?, self.settings.join.clone(), self.profile()?);
        let may_get_seeds = source.is_some() || known.file.is_some();
        // A node that was told of no seeds is one itself, for whoever names it.
        let is_seed = seeds.is_empty() && !self.is_standalone && !may_get_seeds;
        let founding = if is_seed { Founding::WhenAsked } else { Founding::Never };
        let strategy = self.strategy.unwrap_or_else(|| Box::new(KeepMajority::new()));
        let mut machine = Membership::new(Setup {
            own: own.clone(),
            profile: profile.clone(),
            settings: self.settings,
            strategy: match &self.lease {
                Some(lease) => Box::new(ByLease(strategy, lease.id())),
                None => strategy,
            },
            seed,
            started: (begun.instant, RemovalTime::since_1970(begun.since_1970)),
        })?;
        if self.advertises {
            machine.ask_first();
        }
        let remembered = known.remembered.filter(|_| !self.is_standalone);
        match remembered.map(|it| (use_of(&it, own.address(), &seeds), it)) {
            Some((Use::Return, known)) => {
                let centres = known.by_centre();
                machine.handle_remembered_in(
                    now(),
                    seeds,
                    known.cluster,
                    known.members,
                    &centres,
                    &known.roles,
                )?;
            }
            Some((Use::AskToo, Remembered { mut members, .. })) => {
                // A scheme that no seed has any more is one that the cluster has moved from.
                members.retain(|it| seeds.iter().any(|seed| seed.scheme() == it.scheme()));
                machine.handle_moved(now(), seeds, members)?;
            }
            _ if !seeds.is_empty() => machine.handle_join(now(), seeds)?,
            _ if may_get_seeds => machine.handle_await_seeds(now()),
            _ => {}
        }
        let (cluster, ends) = Cluster::new(&machine, profile, rules, settings);
        if let Some(sink) = self.sink {
            return Ok(Prepared { cluster, sink, tasks: None, members_file: None });
        }
        let sink = cluster.sink();
        let seeker = cluster.seeker(known.given, (known.file, known.filed), source, join);
        let tasks = Some((gossiper::GossiperParts { machine, ends, founding }, seeker));
        Ok(Prepared { cluster, sink, tasks, members_file: known.members_file })
    }

    /// Gathers whom the node can ask for its cluster; nobody, where a sink takes the place of the
    /// membership.
    fn known_nodes(&self, rules: &SeedRules) -> Result<KnownNodes, StartError> {
        let given = rules.read(&self.seeds)?;
        let file = self.seeds_file.clone().map(|path| SeedsFile { path, rules: rules.clone() });
        let filed = file.as_ref().map(SeedsFile::read).transpose()?.unwrap_or_default();
        let has_seeds = file.is_some() || self.seeds_from.is_some() || !given.is_empty();
        if self.sink.is_some() && has_seeds {
            return Err(StartError::NoMembership);
        }
        let members_file =
            self.members_file.clone().map(|path| MembersFile { path, rules: rules.clone() });
        let remembered = members_file.as_ref().and_then(MembersFile::open);
        Ok(KnownNodes { given, file, filed, remembered, members_file })
    }

    pub(super) fn profile(&self) -> Result<Profile, ProfileError> {
        let mut profile = self.profile.clone();
        if let Some(roles) = &self.roles {
            let roles: Vec<Label> =
                roles.iter().map(|role| role.parse()).collect::<Result<_, _>>()?;
            profile = profile.with_roles(roles)?;
        }
        if let Some(version) = &self.app_version {
            profile = profile.with_app_version(version.parse()?);
        }
        if let Some(place) = &self.data_centre {
            profile = profile.with_data_centre(place.parse()?);
        }
        Ok(profile)
    }
}

impl KnownNodes {
    /// Returns all seeds, each once.
    fn seeds(&self) -> Result<Vec<Address>, SeedError> {
        let mut seeds = self.given.clone();
        self.filed.iter().try_for_each(|seed| add(&mut seeds, seed.clone()))?;
        Ok(seeds)
    }
}

/// What the members are for that a node remembers.
enum Use {
    /// It is on its way back to them.
    Return,
    /// It asks them beside its seeds, and waits for none.
    AskToo,
    Nothing,
}

/// Returns what a node at this address does with the members that it remembers. One that has moved
/// goes by its seeds if it has any: the others may have moved as well, and would be waited for in
/// vain. On another host the file may be a copy, and the node none that belongs to them.
fn use_of(remembered: &Remembered, own: &Address, seeds: &[Address]) -> Use {
    let members = &remembered.members;
    let has_moved = !members.contains(own) && !remembered.is_entering && members.len() < MAX_SEEDS;
    if members.iter().all(|member| member == own) {
        return Use::Nothing;
    }
    match has_moved && !seeds.is_empty() {
        false => Use::Return,
        true if members.iter().any(|member| member.host() == own.host()) => Use::AskToo,
        true => {
            tracing::info!(%own, "the members file was written on another host, so it is not used");
            Use::Nothing
        }
    }
}

debug_by!(ClusterPlan, |it| seeds: it.seeds);
