//! Cluster configuration of the builder, from which the node's membership is created.

use std::path::PathBuf;
use std::sync::Arc;

use crate::address::{Address, UniqueAddress};
use crate::lease::Lease;
use crate::logging::print_without_subscriber;
use crate::membership::downing::{ByLease, DowningStrategy, KeepMajority};
use crate::membership::gossip::RemovalTime;
use crate::membership::machine::{FormationRule, MAX_SEEDS, Membership, Setup};
use crate::membership::profile::{Label, Profile, ProfileError};
use crate::membership::settings::ClusterSettings;
use crate::node::StartError;
use crate::node::clock::{Moment, now};
use crate::node::cluster::Cluster;
use crate::node::cluster::client_seeds::ClientSeeds;
use crate::node::cluster::discovery::DiscoveryParts;
use crate::node::cluster::gossiper::{self, Founding};
use crate::node::cluster::members_file::{MembersFile, MembersRecord};
use crate::node::cluster::seeds::{SeedError, SeedRules, add_seed};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
#[cfg(feature = "testkit")]
use crate::node::cluster::simulated_file::SimulatedFile;
use crate::node::mailbox::sink::GossipSink;
use crate::roster;
use crate::seeds::Seeds;
use crate::settings::Settings;
use crate::transport::{Privacy, is_loopback};

/// The builder's cluster options. String values are validated when the node starts.
#[derive(Default)]
pub(crate) struct ClusterPlan {
    pub(crate) seeds: Vec<String>,
    pub(crate) seeds_file: Option<PathBuf>,
    pub(crate) seeds_from: Option<Arc<dyn Seeds>>,
    pub(crate) members_file: Option<PathBuf>,
    /// The members file of a simulated host, unless the node has its own file or a lease backend.
    #[cfg(feature = "testkit")]
    pub(crate) simulated_file: Option<SimulatedFile>,
    /// Derived from the advertised address at startup, unless the node is simulated.
    pub(crate) reach: Option<Reach>,
    pub(crate) without_seeds: WithoutSeeds,
    /// The warning about builder calls that contradict each other, which is logged at startup.
    pub(crate) seed_conflict: Option<&'static str>,
    pub(crate) profile: Profile,
    pub(crate) roles: Option<Vec<String>>,
    pub(crate) app_version: Option<String>,
    pub(crate) data_centre: Option<String>,
    pub(crate) settings: ClusterSettings,
    pub(crate) strategy: Option<Box<dyn DowningStrategy>>,
    /// The lease backend that breaks the tie when the cluster splits evenly.
    pub(crate) lease: Option<Arc<dyn Lease>>,
    /// The identifier that is stored in the lease backend, if any.
    pub(crate) lease_instance: Option<String>,
    /// Whether the cluster's lease alone decides who forms a cluster.
    pub(crate) forms_by_lease_alone: bool,
    /// Whether the node's address was configured with `advertise`, and so may belong to another
    /// node.
    pub(crate) advertises: bool,
    /// A sink that receives gossip instead of the membership state machine.
    pub(crate) sink: Option<Arc<dyn GossipSink>>,
}

/// What a node does if it has no source of seeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WithoutSeeds {
    /// The node forms a cluster when another node uses it as a seed.
    #[default]
    ActsAsSeed,
    /// The node never forms a cluster by itself.
    StandsAlone,
    /// The node is its own seed.
    FormsCluster,
}

/// Where the other members of a node's cluster can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    OneMachine {
        /// Whether an earlier process may have had the node's address.
        has_fixed_address: bool,
    },
    SeveralMachines,
}

impl Reach {
    /// Returns the reach of a node that advertises `address`, whose transport has this `privacy`.
    pub(super) fn of(address: &Address, privacy: Option<Privacy>, has_fixed_port: bool) -> Self {
        if privacy != Some(Privacy::Local) && !is_loopback(address.host()) {
            return Self::SeveralMachines;
        }
        // An in-process network ends with its process.
        Self::OneMachine { has_fixed_address: has_fixed_port && address.scheme() != "mem" }
    }
}

/// The parts of a node's membership, before their tasks start.
pub(crate) struct Prepared {
    pub(crate) cluster: Cluster,
    pub(crate) sink: Arc<dyn GossipSink>,
    /// The state of the gossiper and discovery tasks, or `None` if a sink replaces the membership.
    pub(crate) tasks: Option<(gossiper::GossiperParts, DiscoveryParts)>,
    pub(crate) members_file: Option<MembersFile>,
}

/// The nodes that a starting node can contact to find its cluster.
struct KnownNodes {
    /// The seeds passed to the builder.
    given: Vec<Address>,
    file: Option<SeedsFile>,
    /// The seeds read from `file`.
    file_seeds: Vec<Address>,
    /// The members of the node's previous run, from the members file.
    remembered: Option<MembersRecord>,
    members_file: Option<MembersFile>,
}

impl ClusterPlan {
    /// Removes all sources of seeds.
    pub(crate) fn clear_seeds(&mut self, without_seeds: WithoutSeeds) {
        if self.lists_seeds() || self.seeds_file.is_some() || self.seeds_from.is_some() {
            self.seed_conflict = Some(
                "the seeds are ignored, because `single_node()` or `standalone()` is called after \
                 they are set",
            );
        }
        self.seeds.clear();
        self.seeds_file = None;
        self.seeds_from = None;
        self.without_seeds = without_seeds;
    }

    /// Makes the node use the source of seeds that has just been set.
    pub(crate) fn use_seeds(&mut self) {
        let conflict = match std::mem::take(&mut self.without_seeds) {
            WithoutSeeds::ActsAsSeed => return,
            WithoutSeeds::StandsAlone => {
                "`standalone()` is ignored, because seeds are set after it"
            }
            WithoutSeeds::FormsCluster => {
                "`single_node()` is ignored, because seeds are set after it"
            }
        };
        self.seed_conflict = Some(conflict);
    }

    /// Returns whether the list of seeds has an entry that is not blank.
    pub(crate) fn lists_seeds(&self) -> bool {
        self.seeds.iter().any(|seed| !seed.trim().is_empty())
    }

    /// Creates the membership state machine, its inbox and the `Cluster` handle. The machine starts
    /// joining if there are seeds.
    ///
    /// `started_at` is the start time, and `seed` initializes the machine's random number
    /// generator.
    pub(crate) fn prepare(
        self,
        local: &UniqueAddress,
        rules: SeedRules,
        settings: &Settings,
        started_at: Moment,
        seed: u64,
    ) -> Result<Prepared, StartError> {
        if let Some(conflict) = self.seed_conflict {
            tracing::warn!("{conflict}");
            print_without_subscriber(conflict);
        }
        let known = self.known_nodes(&rules)?;
        let source =
            self.seeds_from.clone().map(|seeds| SeedsSource { seeds, rules: rules.clone() });
        let seeds = known.seeds()?;
        let join = self.settings.join.clone();
        let formation_rule = self.formation_rule();
        let has_members_file = self.has_members_file();
        let profile = self.profile()?;
        let may_get_seeds = source.is_some() || known.file.is_some();
        let expects_others = may_get_seeds
            || known.members_file.is_some()
            || seeds.iter().any(|seed| seed != local.address());
        let is_standalone = self.without_seeds == WithoutSeeds::StandsAlone;
        // A node without any source of seeds acts as a seed for other nodes.
        let is_seed = seeds.is_empty() && !is_standalone && !may_get_seeds;
        let founding = if is_seed { Founding::WhenAsked } else { Founding::Never };
        let strategy = self.strategy.unwrap_or_else(|| Box::new(KeepMajority::new()));
        let failover = roster::Config {
            lease: self.settings.failover.lease,
            silence: self.settings.eviction_silence(),
            has_backend: self.lease.is_some(),
        };
        let allows_roster = self.settings.failover.enabled && strategy.keeps_majority();
        let mut machine = Membership::new(Setup {
            own: local.clone(),
            profile: profile.clone(),
            settings: self.settings,
            strategy: match &self.lease {
                Some(lease) => Box::new(ByLease(strategy, lease.id())),
                None => strategy,
            },
            seed,
            started: (started_at.instant, RemovalTime::since_1970(started_at.since_1970)),
        })?;
        if let Some(id) = &self.lease_instance {
            machine.set_lease_instance(id);
        }
        if allows_roster {
            machine.offer_failover();
        }
        if self.forms_by_lease_alone {
            machine.form_by_lease_alone();
        }
        machine.set_formation_rule(formation_rule);
        if self.advertises {
            machine.ask_first();
        }
        let kind_files = known.remembered.as_ref().map(|record| record.kind_files.clone());
        let remembered = known.remembered.filter(|_| !is_standalone);
        match remembered
            .map(|remembered| (members_file_use(&remembered, local.address(), &seeds), remembered))
        {
            Some((MembersFileUse::Rejoin, remembered)) => {
                let centres = remembered.by_centre();
                machine.remember_voters(&remembered.voters);
                machine.handle_remembered_in(
                    now(),
                    seeds,
                    remembered.cluster,
                    remembered.members,
                    &centres,
                    &remembered.roles,
                )?;
            }
            Some((MembersFileUse::AlsoContact, MembersRecord { mut members, .. })) => {
                // If no seed uses a scheme any more, the cluster has migrated away from the scheme.
                members.retain(|member| seeds.iter().any(|seed| seed.scheme() == member.scheme()));
                machine.handle_moved(now(), seeds, members)?;
            }
            _ if !seeds.is_empty() => machine.handle_join(now(), seeds)?,
            _ if may_get_seeds => machine.handle_await_seeds(now()),
            _ => {}
        }
        let (cluster, channels) = Cluster::new(&machine, profile, rules, settings, failover);
        cluster.restore_kind_files(kind_files.unwrap_or_default());
        if has_members_file {
            cluster.failover().set_recorded(Arc::default());
        }
        if expects_others {
            cluster.expect_others();
        }
        if is_standalone {
            cluster.stand_alone();
        }
        if let Some(sink) = self.sink {
            return Ok(Prepared { cluster, sink, tasks: None, members_file: None });
        }
        let sink = cluster.sink();
        let discovery =
            cluster.discovery_parts(known.given, known.file, known.file_seeds, source, join);
        let tasks = Some((gossiper::GossiperParts { machine, channels, founding }, discovery));
        Ok(Prepared { cluster, sink, tasks, members_file: known.members_file })
    }

    /// Removes the seeds from the plan of a client, which does not join through them. Returns
    /// `None` if the client has no source of seeds.
    pub(crate) fn take_client_seeds(
        &mut self,
        rules: &SeedRules,
    ) -> Result<Option<ClientSeeds>, SeedError> {
        let given = rules.parse(std::mem::take(&mut self.seeds))?;
        let file = self.seeds_file.take().map(|path| SeedsFile { path, rules: rules.clone() });
        file.as_ref().map(SeedsFile::read).transpose()?;
        let source =
            self.seeds_from.take().map(|seeds| SeedsSource { seeds, rules: rules.clone() });
        let has_seeds = !given.is_empty() || file.is_some() || source.is_some();
        Ok(has_seeds.then_some(ClientSeeds { given, file, source }))
    }

    /// Returns the members file of a simulated host, if the node needs that file.
    #[cfg(feature = "testkit")]
    pub(super) fn simulated_file(&self) -> Option<&SimulatedFile> {
        let is_needed = self.members_file.is_none() && self.lease.is_none() && self.sink.is_none();
        self.simulated_file.as_ref().filter(|_| is_needed)
    }

    fn has_members_file(&self) -> bool {
        #[cfg(feature = "testkit")]
        if self.simulated_file().is_some() {
            return true;
        }
        self.members_file.is_some()
    }

    fn formation_rule(&self) -> FormationRule {
        match self.reach {
            // A node with a sink forms no cluster.
            _ if self.lease.is_some() || self.sink.is_some() => FormationRule::Timeout,
            Some(Reach::OneMachine { has_fixed_address }) => {
                FormationRule::OneMachine { has_fixed_address }
            }
            _ if self.has_members_file() => FormationRule::MembersFile,
            _ if self.without_seeds == WithoutSeeds::FormsCluster => FormationRule::SingleNode,
            _ => FormationRule::Unguarded,
        }
    }

    /// Reads the seeds and the members file. Seeds are an error if a sink replaces the membership.
    fn known_nodes(&self, rules: &SeedRules) -> Result<KnownNodes, StartError> {
        let given = match self.without_seeds {
            WithoutSeeds::FormsCluster => vec![rules.own_address.clone()],
            WithoutSeeds::ActsAsSeed | WithoutSeeds::StandsAlone => rules.parse(&self.seeds)?,
        };
        let file = self.seeds_file.clone().map(|path| SeedsFile { path, rules: rules.clone() });
        let file_seeds = file.as_ref().map(SeedsFile::read).transpose()?.unwrap_or_default();
        let has_seeds = file.is_some() || self.seeds_from.is_some() || !given.is_empty();
        if self.sink.is_some() && has_seeds {
            return Err(StartError::NoMembership);
        }
        // A client may share the environment of a member, but has no use for that member's file.
        let path = self.members_file.clone().filter(|_| self.sink.is_none());
        let members_file = path.map(|path| MembersFile { path, rules: rules.clone() });
        let open = |file: &MembersFile| {
            file.open().map_err(|why| StartError::MembersFile { path: file.path.clone(), why })
        };
        let remembered = members_file.as_ref().map(open).transpose()?.flatten();
        #[cfg(feature = "testkit")]
        let remembered = remembered.or_else(|| self.simulated_file()?.read());
        Ok(KnownNodes { given, file, file_seeds, remembered, members_file })
    }

    pub(super) fn profile(&self) -> Result<Profile, ProfileError> {
        let mut profile = self.profile.clone();
        let roles: Vec<Label> = match &self.roles {
            Some(roles) => roles.iter().map(|role| role.parse()).collect::<Result<_, _>>()?,
            // A deserialized profile has not passed the check of the role limit.
            None => profile.roles().cloned().collect(),
        };
        profile = profile.with_roles(roles)?;
        if let Some(version) = &self.app_version {
            profile = profile.with_app_version(version.parse()?);
        }
        if let Some(name) = &self.data_centre {
            profile = profile.with_data_centre(name.parse()?);
        }
        Ok(profile)
    }
}

impl KnownNodes {
    /// Returns all seeds, without duplicates.
    fn seeds(&self) -> Result<Vec<Address>, SeedError> {
        let mut seeds = self.given.clone();
        self.file_seeds.iter().try_for_each(|seed| add_seed(&mut seeds, seed.clone()))?;
        Ok(seeds)
    }
}

/// How a node uses the members listed in its members file.
enum MembersFileUse {
    /// The node rejoins its former members.
    Rejoin,
    /// The node contacts the former members in addition to its seeds, but does not wait for them.
    AlsoContact,
    Ignore,
}

/// Decides how the node at `address` uses its members file.
///
/// A node whose address has changed uses its seeds, if it has any, because the former members may
/// have moved too and would never answer. On another host, the file may be a copy, and the node may
/// not belong to the listed cluster at all.
fn members_file_use(
    remembered: &MembersRecord,
    address: &Address,
    seeds: &[Address],
) -> MembersFileUse {
    let members = &remembered.members;
    let has_moved =
        !members.contains(address) && !remembered.is_not_yet_up && members.len() < MAX_SEEDS;
    let voters = remembered.voters.iter().flat_map(|set| set.addresses());
    if members.iter().chain(voters).all(|member| member == address) {
        return MembersFileUse::Ignore;
    }
    if !has_moved || seeds.is_empty() {
        MembersFileUse::Rejoin
    } else if members.iter().any(|member| member.host() == address.host()) {
        MembersFileUse::AlsoContact
    } else {
        tracing::info!(%address, "members file was written on another host and is ignored");
        MembersFileUse::Ignore
    }
}

debug_by!(ClusterPlan, |plan| seeds: plan.seeds);
