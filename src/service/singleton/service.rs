//! The singleton service: runs a task for each singleton for which this node is on standby. The
//! task drives the election state machine and performs its actions.

mod diagnostics;
mod runs;

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use litemap::LiteMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use super::election::{
    Action, Age, Answer, Candidate, Claim, ClusterFacts, RunNumbers, Verdict, is_within_margin,
};
use super::lease::{LeaseEvent, SingletonLease};
use super::{SingletonError, StartRun};
use crate::address::{Address, UniqueAddress};
use crate::deterministic::{HashMap, watch};
use crate::diagnostic::{Code, Diagnostic};
use crate::event::Reason;
use crate::lease::NodeLease;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::{LocalActor, Peers, RemoteRef, ReplyTo, WeakNode};
use crate::path::ActorPath;
use crate::service::group::service::{Groups, INTERNAL_SINGLETON_PREFIX};
use crate::service::group::topic::Selector;
use crate::service::pause::PauseDetector;
use crate::service::state::pdu::Content;
use crate::service::state::service::StateService;
use crate::service::takeover::Takeover;

/// The singletons for which this node is on standby or has received claims.
pub(super) struct Singletons {
    core: Weak<Core>,
    cluster: Cluster,
    by_name: Mutex<LiteMap<String, SingletonEntry>>,
    /// Tracks each local run until its actor has stopped.
    runs: TaskTracker,
    /// The deadline for draining the local runs, set if this node leaves its cluster without
    /// shutting down.
    drain_deadline: OnceLock<Instant>,
}

/// This node's state for one singleton.
#[derive(Default)]
struct SingletonEntry {
    /// The channel to the singleton's task, or `None` if this node is not on standby.
    claims: Option<mpsc::Sender<IncomingClaim>>,
    /// The run numbers seen while no task exists.
    numbers: RunNumbers,
    /// The reason why the singleton is not running anywhere, as far as this node knows.
    diagnostic: Option<Diagnostic>,
    /// The start error of an actor of another framework, kept until the task collects the error.
    failure: Option<String>,
}

/// A claim from another node, with the handle for the reply.
struct IncomingClaim {
    claim: Claim,
    from: UniqueAddress,
    reply_to: ReplyTo,
}

/// The configuration of a singleton's task.
pub(super) struct SingletonConfig {
    pub(super) node: WeakNode,
    pub(super) name: String,
    pub(super) path: ActorPath,
    pub(super) selector: Selector,
    /// The peers that may send to the actor, unless the actor sets its own restriction.
    pub(super) from: Option<Peers>,
    pub(super) takeover: Takeover,
    pub(super) start: StartRun,
    /// Cancelled to take this node off standby.
    pub(super) stop: CancellationToken,
    pub(super) current_run: watch::Sender<Option<u64>>,
}

impl SingletonConfig {
    /// Returns the name of the lease. A singleton that is restricted to a data centre has a
    /// separate lease per data centre.
    fn lease_name(&self) -> String {
        match &self.selector.data_centre {
            Some(centre) => format!("{}@{centre}", self.name),
            None => self.name.clone(),
        }
    }
}

/// The task of one singleton.
struct Task {
    core: Arc<Core>,
    groups: Arc<Groups>,
    singletons: Arc<Singletons>,
    config: SingletonConfig,
    candidate: Candidate,
    /// The actor of the local run, if any.
    actor: Option<LocalActor>,
    /// Keeps a leaving node in its cluster until the local run has ended.
    run: Option<TaskTrackerToken>,
    /// Ends the futures that the local run [guards](super::Run::guard).
    guarded: Option<DropGuard>,
    /// The run number, and a token that is cancelled once the actor has started. Set only while the
    /// actor is starting. Tells stay buffered meanwhile, because a failed start would lose them.
    starting: Option<(u64, CancellationToken)>,
    /// The start time of the last local run.
    started_at: Instant,
    pauses: PauseDetector,
    /// The claimants that are answered once the local run has stopped.
    waiting_claimants: HashMap<UniqueAddress, ReplyTo>,
    /// The reason why the last local start failed.
    failure: Option<Diagnostic>,
    answers: JoinSet<(UniqueAddress, u64, Option<Answer>)>,
    /// The lease state, or `None` if the singleton is not leased.
    lease: Option<SingletonLease>,
    /// The number of the run that starts once the lease is acquired.
    pending_run: Option<u64>,
    /// Whether this node has temporarily withdrawn from standby after a lease failure.
    is_withdrawn: bool,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let singletons = Arc::new(Singletons {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        by_name: Mutex::default(),
        runs: TaskTracker::new(),
        drain_deadline: OnceLock::new(),
    });
    core.slots.insert(Arc::clone(&singletons));
    hooks::before_leaving(core, &singletons, |singletons, _| singletons.step_down());
    let weak = Arc::downgrade(&singletons);
    cluster.add_diagnostics(move || {
        weak.upgrade().map(|singletons| singletons.diagnostics()).unwrap_or_default()
    });
    hooks::service_acceptor(&singletons, |singletons, claim, from, reply_to| {
        if let Some((node, reply_to)) = from.address().zip(reply_to) {
            singletons.handle_claim(claim, node, reply_to);
        }
    })
}

impl Singletons {
    /// Starts the task of a singleton.
    pub(super) fn start(
        self: &Arc<Self>,
        core: &Arc<Core>,
        config: SingletonConfig,
        lease: Option<Arc<NodeLease>>,
    ) -> Result<(), SingletonError> {
        let groups: Arc<Groups> = core.slots.get().ok_or(SingletonError::Stopped)?;
        if core.tasks.closing.is_cancelled() {
            return Err(SingletonError::Stopped);
        }
        if self.cluster.needs_members_file() && config.selector.includes(self.cluster.profile()) {
            return Err(SingletonError::NoMembersFile { name: config.name });
        }
        let (claims, claims_rx) = mpsc::channel(CLAIM_QUEUE_CAPACITY);
        let numbers = {
            let mut by_name = self.by_name.lock();
            let entry = by_name.entry(config.name.clone()).or_default();
            if entry.claims.is_some() {
                return Err(SingletonError::Taken { name: config.name });
            }
            entry.claims = Some(claims);
            std::mem::take(&mut entry.numbers)
        };
        groups.ensure_started(core);
        self.cluster.failover().request_roster();
        // Announce the standby before returning, so that local tells to the singleton are buffered
        // from the start.
        groups.announce_standby(core, &config.name, &config.selector);
        let task = Task {
            core: Arc::clone(core),
            groups,
            singletons: Arc::clone(self),
            candidate: Candidate::new(self.cluster.detection_time(), numbers),
            lease: lease
                .map(|lease| SingletonLease::new(core, lease.0.clone(), &config.lease_name())),
            pending_run: None,
            is_withdrawn: false,
            config,
            actor: None,
            run: None,
            guarded: None,
            starting: None,
            started_at: now(),
            pauses: PauseDetector::start(),
            waiting_claimants: HashMap::default(),
            failure: None,
            answers: JoinSet::new(),
        };
        core.tasks.spawn(task.run(claims_rx));
        Ok(())
    }

    /// Drains and stops all local runs before this node leaves, so that other members can start
    /// them afterwards. Does nothing during a shutdown, which has already applied its own deadline.
    async fn step_down(self: Arc<Self>) {
        let Some(core) = self.core.upgrade().filter(|core| !core.directory.is_closing()) else {
            return;
        };
        self.drain_deadline.get_or_init(|| now() + core.settings.cluster.leave_timeout / 4 * 3);
        self.runs.close();
        core.tasks.closing.run_until_cancelled(self.runs.wait()).await;
    }

    /// Handles a claim from another node. Forwards the claim to the singleton's task, or answers
    /// directly if no task exists.
    fn handle_claim(&self, claim: Claim, from: &Address, reply_to: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        let node = core.peers.view(from, |peer| peer.view().peer.clone()).flatten();
        let Some(node) = node.filter(|_| claim.name.len() <= MAX_NAME_BYTES) else {
            return reply_to.fail(Reason::Malformed);
        };
        if !self.may_grant(&node) {
            return reply_to.reply_from_service(&Answer::Taken { number: 0 });
        }
        let mut by_name = self.by_name.lock();
        if by_name.len() >= MAX_KNOWN_SINGLETONS && !by_name.contains_key(&claim.name) {
            // The evicted run numbers are not essential, because a claimant also reads them from
            // the shared state table.
            by_name.retain(|_, entry| entry.claims.is_some());
        }
        let entry = by_name.entry(claim.name.clone()).or_default();
        let Some(claims) = &entry.claims else {
            let last_downed_at = self.cluster.view().borrow().lost_at();
            let in_margin = is_within_margin(now(), last_downed_at, self.cluster.detection_time());
            return reply_to.reply_from_service(&entry.numbers.decide(&claim, in_margin));
        };
        // If the channel is full, the claim is dropped, and the claimant resends it after a second.
        let incoming = IncomingClaim { claim, from: node, reply_to };
        drop(claims.try_send(incoming));
    }

    /// Returns whether the roster allows this node to consider a claim by `claimant`.
    fn may_grant(&self, claimant: &UniqueAddress) -> bool {
        let view = self.cluster.view();
        let standing = &view.borrow().standing;
        match &standing.roster {
            Some(roster) => roster.contains(claimant),
            // The claimant may never have had a seat, and then knows nothing of the last hold.
            None => {
                !standing.is_barred && standing.long_hold_until.is_none_or(|until| until <= now())
            }
        }
    }

    /// Records why the actor at `path` failed to start, if the actor is a singleton.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(super) fn record_start_failure(&self, path: &ActorPath, reason: String) {
        let Some(name) = path.local().strip_prefix("/singleton/") else { return };
        if let Some(entry) = self.by_name.lock().get_mut(name) {
            entry.failure = Some(reason);
        }
    }

    fn take_failure(&self, name: &str) -> Option<String> {
        self.by_name.lock().get_mut(name)?.failure.take()
    }

    #[cfg(feature = "entities")]
    pub(super) fn diagnostic(&self, name: &str) -> Option<Diagnostic> {
        self.by_name.lock().get(name)?.diagnostic.clone()
    }

    /// Reports the singletons that are not running.
    fn diagnostics(&self) -> Vec<Diagnostic> {
        let by_name = self.by_name.lock();
        // Services report the problems of their own singletons.
        let user_defined =
            by_name.iter().filter(|(name, _)| !name.starts_with(INTERNAL_SINGLETON_PREFIX));
        let mut diagnostics =
            Vec::from_iter(user_defined.filter_map(|(_, entry)| entry.diagnostic.clone()));
        diagnostics.sort_by(|one, other| one.subject.name.cmp(&other.subject.name));
        diagnostics
    }
}

impl Task {
    async fn run(mut self, mut claims: mpsc::Receiver<IncomingClaim>) {
        let mut view = self.singletons.cluster.view();
        let mut tick = self.core.tasks.ticks(TICK_INTERVAL);
        let mut has_cluster = true;
        let gate = Arc::clone(&self.core.gate);
        let mut is_suspended = false;
        loop {
            let mut actions = Vec::new();
            let hold_until = self.candidate.held_until(now());
            let released = async {
                if hold_until.is_some() {
                    sleep_until(hold_until).await;
                }
                gate.opened(gate.pass()).await;
            };
            let stopped = async {
                match &self.actor {
                    Some(actor) => actor.stopped().await,
                    None => std::future::pending().await,
                }
            };
            let started = async {
                let Some((number, started)) = &self.starting else {
                    return std::future::pending().await;
                };
                started.cancelled().await;
                *number
            };
            tokio::select! { biased;
                () = self.config.stop.cancelled() => break,
                event = SingletonLease::next_event(&mut self.lease) => {
                    self.on_lease_event(event).await
                }
                () = stopped => self.stopped(),
                number = started => self.started(number),
                Some(incoming) = claims.recv() => self.on_claim(incoming, &mut actions),
                Some(Ok((from, round, answer))) = self.answers.join_next() => {
                    if let Some(answer) = answer {
                        self.candidate.on_answer(now(), &from, round, answer, &mut actions);
                    }
                }
                changed = view.changed(), if has_cluster => has_cluster = changed.is_ok(),
                () = released, if is_suspended || hold_until.is_some() => {}
                _ = tick.tick() => {}
            }
            self.stop_after_pause(&mut actions).await;
            self.stop_with_node().await;
            self.record_dead_cluster_number();
            let facts = self.facts();
            let is_member = facts.incarnation.is_some();
            is_suspended = facts.is_suspended;
            self.diagnose(is_member);
            self.candidate.update(now(), self.core.clock.ms(), facts, &mut actions);
            if let Some(number) = self.candidate.number() {
                self.singletons.cluster.failover().request_token(number);
            }
            for action in actions {
                let is_start = matches!(action, Action::Start { .. });
                self.execute(action).await;
                if is_start {
                    self.diagnose(is_member);
                }
            }
        }
        self.stop_run(false, "`stop` was called on this node").await;
        if let Some(lease) = &mut self.lease {
            lease.end_run();
        }
        self.groups.withdraw_standby(&self.core, &self.config.name);
        let entry =
            SingletonEntry { numbers: self.candidate.into_numbers(), ..SingletonEntry::default() };
        self.singletons.by_name.lock().insert(self.config.name, entry);
    }

    /// Withdraws this node from standby during a lease backoff, and restores the standby
    /// afterwards.
    fn update_standby(&mut self) {
        let Some(lease) = &self.lease else { return };
        if lease.is_backing_off() == self.is_withdrawn {
            return;
        }
        self.is_withdrawn = lease.is_backing_off();
        if self.is_withdrawn {
            self.groups.withdraw_standby(&self.core, &self.config.name)
        } else {
            self.groups.announce_standby(&self.core, &self.config.name, &self.config.selector)
        }
    }

    /// Stops the local run and cancels any pending start after a process pause so long that the
    /// singleton may be running elsewhere. A new run requires the agreement of all members again.
    async fn stop_after_pause(&mut self, actions: &mut Vec<Action>) {
        if self.was_paused(TICK_INTERVAL) {
            actions.retain(|action| !matches!(action, Action::Start { .. }));
            self.execute(Action::Stop { immediate: true, reason: PROCESS_PAUSED }).await;
        }
    }

    /// Returns whether the other members may have downed this node during a process pause: either
    /// one long pause since the previous call, or shorter ones during which the members did not
    /// answer. Logs a warning if the pause ends a run.
    ///
    /// The task must call this after every wait. `expected_wait` is the longest time that it meant
    /// to wait.
    fn was_paused(&mut self, expected_wait: Duration) -> bool {
        let cluster = &self.singletons.cluster;
        // A node that is alone cannot be downed.
        let tolerance =
            cluster.time_to_be_downed().map_or(Duration::MAX, |limit| limit + expected_wait);
        let pause = self.pauses.check(tolerance).or_else(|| cluster.silence_across_pause());
        // The gate keeps the run suspended until this node knows whether it was evicted.
        let is_gated = self.config.takeover != Takeover::Slow && self.lease.is_none();
        let pause = pause.filter(|_| !(is_gated && cluster.view().borrow().standing.is_active()));
        if let (Some(pause), Some(_)) = (pause, &self.run) {
            tracing::warn!(
                singleton = self.config.name,
                ?pause,
                "process pause detected; stopping the singleton on this node"
            );
        }
        pause.is_some()
    }

    /// Returns whether the node is stopping or leaving, and is waiting for the local run to end.
    fn is_node_stopping(&self) -> bool {
        self.core.directory.is_closing() || self.singletons.runs.is_closed()
    }

    /// Stops the local run if the node is stopping or leaving. The task cannot wait for a claim,
    /// because no other node may be on standby.
    async fn stop_with_node(&mut self) {
        self.update_standby();
        if self.is_node_stopping() && self.actor.is_some() {
            self.execute(Action::Stop {
                immediate: false,
                reason: "this node is leaving or shutting down",
            })
            .await;
        }
    }

    async fn execute(&mut self, action: Action) {
        match action {
            Action::SendClaims { members, round, number } => {
                self.send_claims(members, round, number)
            }
            Action::Start { number } => match &mut self.lease {
                Some(lease) => {
                    self.pending_run = Some(number);
                    lease.start_acquire();
                }
                None => self.start_run(number, number),
            },
            Action::Stop { immediate, reason } => {
                self.stop_run(immediate, reason).await;
                self.stopped();
            }
        }
    }

    /// Sends a claim to each of the members in `members`.
    fn send_claims(&mut self, members: Vec<UniqueAddress>, round: u64, number: u64) {
        let Some(age) = self.facts().local_age else { return };
        for member in members {
            let claim = Claim { name: self.config.name.clone(), number, age: age.clone() };
            let service = RemoteRef::to_service(&self.core, SERVICE_PATH, member.address());
            let ask = async move {
                let Some(service) = service else { return (member, round, None) };
                (member, round, service.ask::<_, Answer>(&claim, CLAIM_TIMEOUT).await.ok())
            };
            self.core.tasks.spawn_in(&mut self.answers, ask);
        }
    }

    /// Decides on a claim from another node, and answers either now or after the local run has
    /// stopped.
    fn on_claim(
        &mut self,
        IncomingClaim { claim, from, reply_to }: IncomingClaim,
        actions: &mut Vec<Action>,
    ) {
        tracing::debug!(
            singleton = claim.name,
            %from,
            number = claim.number,
            "received a singleton claim"
        );
        match self.candidate.on_claim(now(), &claim, actions) {
            Verdict::Now(answer) => reply_to.reply_from_service(&answer),
            Verdict::WhenStopped => drop(self.waiting_claimants.insert(from, reply_to)),
        }
    }

    /// Handles a lease event: starts the run when the lease is acquired, and stops the run when the
    /// lease is lost.
    async fn on_lease_event(&mut self, event: LeaseEvent) {
        match (event, self.pending_run.take()) {
            (LeaseEvent::Acquired { number: fencing_token }, Some(number))
                if !self.was_paused(TICK_INTERVAL) =>
            {
                self.start_run(number, fencing_token);
            }
            (LeaseEvent::Refused { reason }, _) => {
                self.fail(Code::SingletonLeaseFailed, &reason);
                self.stopped();
            }
            (LeaseEvent::Acquired { .. }, _) => self.stopped(),
            (LeaseEvent::BackendUnavailable { reason }, _) => {
                self.fail(Code::SingletonLeaseFailed, &reason)
            }
            (LeaseEvent::BackendRecovered, _) => self.failure = None,
            (LeaseEvent::Lost, _) => {
                let singleton = &self.config.name;
                let reason = "the lease could not be renewed";
                tracing::warn!(
                    code = %Code::SingletonLeaseFailed,
                    singleton,
                    "the lease could not be renewed; stopping the singleton on this node"
                );
                self.fail(Code::SingletonLeaseFailed, reason);
                // Stop immediately, because another node may acquire the lease in 5 s.
                self.execute(Action::Stop { immediate: true, reason }).await;
            }
        }
    }

    /// Builds the state machine's view of the cluster.
    fn facts(&self) -> ClusterFacts {
        let cluster = &self.singletons.cluster;
        let selector = &self.config.selector;
        // The seats and the hold must come from the same view.
        let view = cluster.view().borrow().clone();
        let state = &view.state;
        let roster = view.standing.roster.as_deref();
        let local = state.self_member().filter(|_| self.may_run());
        let others = state.members().iter().filter(|member| {
            // If the singleton is restricted to a data centre, other data centres have their own
            // instances.
            let is_same_centre = selector
                .data_centre
                .as_ref()
                .is_none_or(|name| member.profile().data_centre().as_str() == name);
            member.node() != state.own() && member.status() != MemberStatus::Down && is_same_centre
        });
        let others = match roster {
            Some(roster) => {
                let seats = roster.seats().iter().map(|seat| &seat.node);
                seats.filter(|node| *node != state.own()).cloned().collect()
            }
            None => others.map(|member| member.node().clone()).collect(),
        };
        let may_run = |member: &&Member| {
            member.status() == MemberStatus::Up
                && selector.includes(member.profile())
                && roster.is_none_or(|roster| roster.contains(member.node()))
        };
        // A node that cannot reach the lease backend leaves the singleton to the next oldest
        // member.
        let is_backing_off = self.lease.as_ref().is_some_and(SingletonLease::is_backing_off);
        let local_age = local.filter(may_run).filter(|_| !is_backing_off).and_then(age);
        let standbys = self.groups.standby_nodes(&self.config.name);
        let mut rivals = state
            .members()
            .iter()
            .filter(may_run)
            .filter(|member| standbys.contains(member.node()));
        let is_oldest = local_age
            .as_ref()
            .is_some_and(|local_age| rivals.all(|member| age(member).as_ref() >= Some(local_age)));
        let gate = &self.core.gate;
        ClusterFacts {
            is_oldest,
            local_age,
            incarnation: local.map(|local| local.node().uid().get()),
            others,
            last_downed_at: view.lost_at(),
            number: self.recorded_run_number(),
            allowed_numbers: roster
                .map(|roster| roster.terms().token_floor..roster.terms().token_limit),
            hold_until: self.config.takeover.hold_until(&view.standing),
            anchor: roster.and_then(|roster| roster.terms().anchor),
            is_suspended: !gate.is_open(gate.pass()),
        }
    }

    /// Returns the highest run number recorded in the shared state table.
    fn recorded_run_number(&self) -> u64 {
        let states: Option<Arc<StateService>> = self.core.slots.get();
        let entry = states.and_then(|states| states.get(RUN_NUMBERS_STATE, &self.config.name));
        entry.map_or(0, |entry| entry.version)
    }

    /// Records a lower bound for the run numbers of another cluster that this node has met and that
    /// no longer exists.
    ///
    /// The nodes of that cluster may have stopped before replicating their run numbers. A local run
    /// with a lower number is then restarted.
    fn record_dead_cluster_number(&self) {
        let formed = self.singletons.cluster.view().borrow().other_cluster_formed_at;
        // A leased singleton cannot have run in the other cluster, and takes its number from the
        // lease.
        let Some(lower_bound) =
            formed.filter(|_| self.lease.is_none()).map(|formed_at| formed_at * 1_000)
        else {
            return;
        };
        if self.recorded_run_number() < lower_bound {
            self.record_run_number(lower_bound);
        }
    }

    /// Records a run number in the shared state table, so that the number survives a merge with
    /// another cluster.
    fn record_run_number(&self, number: u64) {
        let states: Option<Arc<StateService>> = self.core.slots.get();
        let name = &*self.config.name;
        let empty_value = Content::Value { wire_name: String::new(), bytes: Vec::new() };
        let result = states.map(|states| {
            states.write(&self.core, RUN_NUMBERS_STATE, name, empty_value, Some(number))
        });
        if let Some(Err(error)) = result {
            tracing::debug!(singleton = name, number, %error, "failed to record the run number");
        }
    }
}

fn age(member: &Member) -> Option<Age> {
    let address = member.node().address().clone();
    Some(Age { up_number: member.up_number()?.get(), address })
}

/// The name of the shared state that stores the last run number of each singleton. The key is the
/// singleton's name, and the entry's version is the number.
const RUN_NUMBERS_STATE: &str = "\0singleton";
/// The reason for stopping a run after a process pause, during which another node may have taken
/// over.
const PROCESS_PAUSED: &str = "process pause detected";
/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/singleton";
/// The capacity of each singleton task's queue of claims.
const CLAIM_QUEUE_CAPACITY: usize = 1_024;
/// The number of known singletons at which the entries without a local task are evicted.
const MAX_KNOWN_SINGLETONS: usize = 65_536;
/// The maximum length in bytes of a singleton's name, which is a path segment.
const MAX_NAME_BYTES: usize = 128;
/// The period of the tick that drives the timeouts of claims and pause detection.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for a claim. A member that is running the singleton answers only after its run has
/// stopped.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a stopping run waits for all members to learn that the actor has left its group.
const LEAVE_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
