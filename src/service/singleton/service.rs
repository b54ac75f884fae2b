//! The singleton service: runs a task for each singleton for which this node is on standby. The
//! task drives the election state machine and performs its actions.

mod diagnostics;
mod runs;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use litemap::LiteMap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use super::election::{
    Age, Answer, Candidate, Claim, ClusterFacts, Numbers, Step, Verdict, is_early,
};
use super::lease::{News, Right};
use super::{SingletonError, StartRun};
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic};
use crate::event::Reason;
use crate::lease::OfNode;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::{AskError, LocalActor, Peers, RemoteRef, ReplyTo, TellError, WeakNode};
use crate::path::ActorPath;
use crate::service::group::service::{Groups, OF_SERVICES};
use crate::service::group::topic::Selector;
use crate::service::pause::PauseDetector;
use crate::service::state::pdu::Content;
use crate::service::state::service::States;

/// The singletons for which this node is on standby or has received claims.
pub(super) struct Singletons {
    core: Weak<Core>,
    cluster: Cluster,
    by_name: Mutex<LiteMap<String, Standing>>,
    /// Tracks each local run until its actor has stopped.
    runs: TaskTracker,
    /// The deadline for draining the local runs, set if this node leaves its cluster without
    /// shutting down.
    leaves_by: OnceLock<Instant>,
}

/// This node's state for one singleton.
#[derive(Default)]
struct Standing {
    /// The channel to the singleton's task, or `None` if this node is not on standby.
    claims: Option<mpsc::Sender<Claimed>>,
    /// The run numbers seen while no task exists.
    numbers: Numbers,
    /// The reason why the singleton is not running anywhere, as far as this node knows.
    problem: Option<Diagnostic>,
    /// The start error of an actor of another framework, kept until the task collects the error.
    failure: Option<String>,
}

/// A claim from another node, with the handle for the reply.
struct Claimed {
    claim: Claim,
    from: UniqueAddress,
    asker: ReplyTo,
}

/// The configuration of a singleton's task.
pub(super) struct Plan {
    pub(super) node: WeakNode,
    pub(super) name: String,
    pub(super) path: ActorPath,
    pub(super) selector: Selector,
    /// The peers that may send to the actor, unless the actor sets its own restriction.
    pub(super) from: Option<Peers>,
    pub(super) start: StartRun,
    /// Cancelled to take this node off standby.
    pub(super) stop: CancellationToken,
    pub(super) runs: watch::Sender<Option<u64>>,
}

impl Plan {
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
    plan: Plan,
    candidate: Candidate,
    /// The actor of the local run, if any.
    actor: Option<LocalActor>,
    /// Keeps a leaving node in its cluster until the local run has ended.
    run: Option<TaskTrackerToken>,
    /// The run number, and a token that is cancelled once the actor has started. Set only while the
    /// actor is starting. Tells stay buffered meanwhile, because a failed start would lose them.
    starting: Option<(u64, CancellationToken)>,
    /// The start time of the last local run.
    begun: Instant,
    pauses: PauseDetector,
    /// The claimants that are answered once the local run has stopped.
    askers: HashMap<UniqueAddress, ReplyTo>,
    /// The reason why the last local start failed.
    failure: Option<Diagnostic>,
    answers: JoinSet<(UniqueAddress, u64, Option<Answer>)>,
    /// The lease state, or `None` if the singleton is not leased.
    right: Option<Right>,
    /// The number of the run that starts once the lease is acquired.
    begins: Option<u64>,
    /// Whether this node has temporarily withdrawn from standby after a lease failure.
    is_standing_down: bool,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let singletons = Arc::new(Singletons {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        by_name: Mutex::default(),
        runs: TaskTracker::new(),
        leaves_by: OnceLock::new(),
    });
    core.slots.put(Arc::clone(&singletons));
    hooks::before_leaving(core, &singletons, |singletons, _| singletons.step_down());
    let weak = Arc::downgrade(&singletons);
    cluster
        .add_diagnostics(move || weak.upgrade().map(|all| all.diagnostics()).unwrap_or_default());
    hooks::takes(&singletons, |singletons, claim, from, asker| {
        if let Some((node, asker)) = from.address().zip(asker) {
            singletons.take(claim, node, asker);
        }
    })
}

impl Singletons {
    /// Starts the task of a singleton.
    pub(super) fn start(
        self: &Arc<Self>,
        core: &Arc<Core>,
        plan: Plan,
        lease: Option<Arc<OfNode>>,
    ) -> Result<(), SingletonError> {
        let groups: Arc<Groups> = core.slots.get().ok_or(SingletonError::Stopped)?;
        if core.tasks.closing.is_cancelled() {
            return Err(SingletonError::Stopped);
        }
        let (claims, claimed) = mpsc::channel(CLAIMS);
        let numbers = {
            let mut by_name = self.by_name.lock();
            let standing = by_name.entry(plan.name.clone()).or_default();
            if standing.claims.is_some() {
                return Err(SingletonError::Taken { name: plan.name });
            }
            standing.claims = Some(claims);
            std::mem::take(&mut standing.numbers)
        };
        groups.wake(core);
        // Announce the standby before returning, so that local tells to the singleton are buffered
        // from the start.
        groups.stand_by(core, &plan.name, &plan.selector);
        let task = Task {
            core: Arc::clone(core),
            groups,
            singletons: Arc::clone(self),
            candidate: Candidate::new(self.cluster.detection_time(), numbers),
            right: lease.map(|lease| Right::new(core, Arc::clone(&lease.0), &plan.lease_name())),
            begins: None,
            is_standing_down: false,
            plan,
            actor: None,
            run: None,
            starting: None,
            begun: now(),
            pauses: PauseDetector::start(),
            askers: HashMap::new(),
            failure: None,
            answers: JoinSet::new(),
        };
        core.tasks.spawn(task.run(claimed));
        Ok(())
    }

    /// Drains and stops all local runs before this node leaves, so that other members can start
    /// them afterwards. Does nothing during a shutdown, which has already applied its own deadline.
    async fn step_down(self: Arc<Self>) {
        let Some(core) = self.core.upgrade().filter(|it| !it.directory.is_closing()) else {
            return;
        };
        self.leaves_by.get_or_init(|| now() + core.settings.cluster.leave_timeout / 4 * 3);
        self.runs.close();
        core.tasks.closing.run_until_cancelled(self.runs.wait()).await;
    }

    /// Handles a claim from another node. Forwards the claim to the singleton's task, or answers
    /// directly if no task exists.
    fn take(&self, claim: Claim, from: &Address, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        let node = core.peers.view(from, |peer| peer.view().peer.clone()).flatten();
        let Some(node) = node.filter(|_| claim.name.len() <= LONGEST_NAME) else {
            return asker.fail(Reason::Malformed);
        };
        let mut by_name = self.by_name.lock();
        if by_name.len() >= MOST_NAMES && !by_name.contains_key(&claim.name) {
            // The evicted run numbers are not essential, because a claimant also reads them from
            // the shared state table.
            by_name.retain(|_, standing| standing.claims.is_some());
        }
        let standing = by_name.entry(claim.name.clone()).or_default();
        let Some(claims) = &standing.claims else {
            let lost_at = self.cluster.view().borrow().lost_at();
            let is_early = is_early(now(), lost_at, self.cluster.detection_time());
            return asker.answer(&standing.numbers.rule(&claim, is_early));
        };
        // If the channel is full, the claim is dropped, and the claimant resends it after a second.
        let claimed = Claimed { claim, from: node, asker };
        drop(claims.try_send(claimed));
    }

    /// Records why the actor at `path` failed to start, if the actor is a singleton.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    pub(super) fn note_failure(&self, path: &ActorPath, why: String) {
        let Some(name) = path.local().strip_prefix("/singleton/") else { return };
        if let Some(standing) = self.by_name.lock().get_mut(name) {
            standing.failure = Some(why);
        }
    }

    fn take_failure(&self, name: &str) -> Option<String> {
        self.by_name.lock().get_mut(name)?.failure.take()
    }

    #[cfg(feature = "entities")]
    pub(super) fn problem(&self, name: &str) -> Option<Diagnostic> {
        self.by_name.lock().get(name)?.problem.clone()
    }

    /// Reports the singletons that are not running.
    fn diagnostics(&self) -> Vec<Diagnostic> {
        let by_name = self.by_name.lock();
        // Services report the problems of their own singletons.
        let of_users = by_name.iter().filter(|(name, _)| !name.starts_with(OF_SERVICES));
        let mut all = Vec::from_iter(of_users.filter_map(|(_, standing)| standing.problem.clone()));
        all.sort_by(|one, other| one.subject.name.cmp(&other.subject.name));
        all
    }
}

impl Task {
    async fn run(mut self, mut claims: mpsc::Receiver<Claimed>) {
        let mut view = self.singletons.cluster.view();
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_cluster = true;
        loop {
            let mut steps = Vec::new();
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
            tokio::select! {
                () = self.plan.stop.cancelled() => break,
                news = Right::news(&mut self.right) => self.heard_of_lease(news).await,
                () = stopped => self.stopped(),
                number = started => self.started(number),
                Some(claimed) = claims.recv() => self.rule(claimed, &mut steps),
                Some(Ok((from, round, answer))) = self.answers.join_next() => {
                    if let Some(answer) = answer {
                        self.candidate.answered(now(), (&from, round), answer, &mut steps);
                    }
                }
                changed = view.changed(), if has_cluster => has_cluster = changed.is_ok(),
                _ = tick.tick() => {}
            }
            self.end_after_standstill(&mut steps).await;
            self.end_with_node().await;
            self.note_stray();
            let facts = self.facts();
            let takes_part = facts.incarnation.is_some();
            self.diagnose(takes_part);
            self.candidate.look(now(), self.core.clock.ms(), facts, &mut steps);
            for step in steps {
                let is_start = matches!(step, Step::Start { .. });
                self.carry_out(step).await;
                if is_start {
                    self.diagnose(takes_part);
                }
            }
        }
        self.stop_run(false, "it was told to stop on this node").await;
        self.right.iter_mut().for_each(Right::end_run);
        self.groups.stand_down(&self.core, &self.plan.name);
        let standing = Standing { numbers: self.candidate.into_numbers(), ..Standing::default() };
        self.singletons.by_name.lock().insert(self.plan.name, standing);
    }

    /// Withdraws this node from standby during a lease backoff, and restores the standby
    /// afterwards.
    fn stand_by(&mut self) {
        let Some(right) = &self.right else { return };
        if right.rests() == self.is_standing_down {
            return;
        }
        self.is_standing_down = right.rests();
        match self.is_standing_down {
            true => self.groups.stand_down(&self.core, &self.plan.name),
            false => self.groups.stand_by(&self.core, &self.plan.name, &self.plan.selector),
        }
    }

    /// Stops the local run and cancels any pending start after a process pause so long that the
    /// singleton may be running elsewhere. A new run requires the agreement of all members again.
    async fn end_after_standstill(&mut self, steps: &mut Vec<Step>) {
        if self.has_stood_still(TICK_INTERVAL) {
            steps.retain(|step| !matches!(step, Step::Start { .. }));
            self.carry_out(Step::Stop { at_once: true, why: STOOD_STILL }).await;
        }
    }

    /// Returns whether the other members may have downed this node during a process pause: either
    /// one long pause since the previous call, or shorter ones during which the members did not
    /// answer. Logs a warning if the pause ends a run.
    ///
    /// The task must call this after every wait. `wait` is the longest time that it meant to wait.
    fn has_stood_still(&mut self, wait: Duration) -> bool {
        let cluster = &self.singletons.cluster;
        // A node that is alone cannot be downed.
        let tolerance = cluster.time_to_be_downed().map_or(Duration::MAX, |limit| limit + wait);
        let missed = self.pauses.check(tolerance).or_else(|| cluster.missed_too_long());
        if let (Some(missed), Some(_)) = (missed, &self.run) {
            tracing::warn!(singleton = self.plan.name, ?missed, "{STOOD_STILL}, so it stops here");
        }
        missed.is_some()
    }

    /// Returns whether the node is stopping or leaving, and is waiting for the local run to end.
    fn is_node_going(&self) -> bool {
        self.core.directory.is_closing() || self.singletons.runs.is_closed()
    }

    /// Stops the local run if the node is stopping or leaving. The task cannot wait for a claim,
    /// because no other node may be on standby.
    async fn end_with_node(&mut self) {
        self.stand_by();
        if self.is_node_going() && self.actor.is_some() {
            self.carry_out(Step::Stop { at_once: false, why: "this node leaves, or ends" }).await;
        }
    }

    async fn carry_out(&mut self, step: Step) {
        match step {
            Step::Ask { of, round, number } => self.ask(of, round, number),
            Step::Start { number } => match &mut self.right {
                Some(right) => {
                    self.begins = Some(number);
                    right.ask();
                }
                None => self.start_run(number, number),
            },
            Step::Stop { at_once, why } => {
                self.stop_run(at_once, why).await;
                self.stopped();
            }
        }
    }

    /// Sends a claim to each of the members in `of`.
    fn ask(&mut self, of: Vec<UniqueAddress>, round: u64, number: u64) {
        let Some(age) = self.facts().own else { return };
        for member in of {
            let claim = Claim { name: self.plan.name.clone(), number, age: age.clone() };
            let service = RemoteRef::to_service(&self.core, SERVICE_PATH, member.address());
            let ask = async move {
                let answer = match service {
                    Some(service) => service.ask::<_, Answer>(&claim, ANSWER_WITHIN).await,
                    None => return (member, round, None),
                };
                let answer = match answer {
                    Ok(answer) => Some(answer),
                    // A node of the first release has no singleton service, and therefore runs no
                    // singletons.
                    Err(
                        AskError::Tell(TellError::UnknownToPeer { .. })
                        | AskError::Failed(Reason::UnknownManifest | Reason::UnknownPath),
                    ) => Some(Answer::Free { number: 0 }),
                    Err(_) => None,
                };
                (member, round, answer)
            };
            self.answers.spawn_on(ask, &self.core.tasks.runtime);
        }
    }

    /// Decides on a claim from another node, and answers either now or after the local run has
    /// stopped.
    fn rule(&mut self, Claimed { claim, from, asker }: Claimed, steps: &mut Vec<Step>) {
        tracing::debug!(singleton = claim.name, %from, number = claim.number, "claimed");
        match self.candidate.claimed(now(), &claim, steps) {
            Verdict::Now(answer) => asker.answer(&answer),
            Verdict::WhenStopped => drop(self.askers.insert(from, asker)),
        }
    }

    /// Handles a lease event: starts the run when the lease is acquired, and stops the run when the
    /// lease is lost.
    async fn heard_of_lease(&mut self, news: News) {
        match (news, self.begins.take()) {
            (News::Taken { number: of_lease }, Some(number))
                if !self.has_stood_still(TICK_INTERVAL) =>
            {
                self.start_run(number, of_lease);
            }
            (News::Refused { why }, _) => {
                self.fail(Code::SingletonLeaseFailed, &why);
                self.stopped();
            }
            (News::Taken { .. }, _) => self.stopped(),
            (News::Away { why }, _) => self.fail(Code::SingletonLeaseFailed, &why),
            (News::Back, _) => self.failure = None,
            (News::Lost, _) => {
                let (singleton, why) = (&self.plan.name, "its lease could not be renewed");
                tracing::warn!(code = %Code::SingletonLeaseFailed, singleton, "{why}, so it stops here");
                self.fail(Code::SingletonLeaseFailed, why);
                // Stop immediately, because another node may acquire the lease in 5 s.
                self.carry_out(Step::Stop { at_once: true, why }).await;
            }
        }
    }

    /// Builds the state machine's view of the cluster.
    fn facts(&self) -> ClusterFacts {
        let (cluster, selector) = (&self.singletons.cluster, &self.plan.selector);
        let state = cluster.state();
        let lost_at = cluster.view().borrow().lost_at();
        let own = state.self_member().filter(|_| self.takes_part());
        let others = state.members().iter().filter(|it| {
            // If the singleton is restricted to a data centre, other data centres have their own
            // instances.
            let is_near = selector
                .data_centre
                .as_ref()
                .is_none_or(|name| it.profile().data_centre().as_str() == name);
            it.node() != state.own() && it.status() != MemberStatus::Down && is_near
        });
        let may_run = |member: &&Member| {
            member.status() == MemberStatus::Up && selector.includes(member.profile())
        };
        // A node that cannot reach the lease backend leaves the singleton to the next oldest
        // member.
        let rests = self.right.as_ref().is_some_and(Right::rests);
        let own_age = own.filter(may_run).filter(|_| !rests).and_then(age);
        let standing = self.groups.standing_by(&self.plan.name);
        let mut rivals =
            state.members().iter().filter(may_run).filter(|it| standing.contains(it.node()));
        let is_oldest =
            own_age.as_ref().is_some_and(|own| rivals.all(|it| age(it).as_ref() >= Some(own)));
        ClusterFacts {
            is_oldest,
            own: own_age,
            incarnation: own.map(|own| own.node().uid().get()),
            others: others.map(|it| it.node().clone()).collect(),
            lost_at,
            number: self.noted_number(),
        }
    }

    /// Returns the highest run number recorded in the shared state table.
    fn noted_number(&self) -> u64 {
        let states: Option<Arc<States>> = self.core.slots.get();
        let noted = states.and_then(|states| states.get(RUNS, &self.plan.name));
        noted.map_or(0, |entry| entry.version)
    }

    /// Records a lower bound for the run numbers of another cluster that this node has met and that
    /// no longer exists.
    ///
    /// The nodes of that cluster may have stopped before replicating their run numbers. A local run
    /// with a lower number is then restarted.
    fn note_stray(&self) {
        let formed = self.singletons.cluster.view().borrow().stray_formed;
        // A leased singleton cannot have run in the other cluster, and takes its number from the
        // lease.
        let Some(least) = formed.filter(|_| self.right.is_none()).map(|it| it * 1_000) else {
            return;
        };
        if self.noted_number() < least {
            self.note_number(least);
        }
    }

    /// Records a run number in the shared state table, so that the number survives a merge with
    /// another cluster.
    fn note_number(&self, number: u64) {
        let states: Option<Arc<States>> = self.core.slots.get();
        let (place, nothing) =
            ((RUNS, &*self.plan.name), Content::Value { by: String::new(), bytes: Vec::new() });
        let noted = states.map(|states| states.write(&self.core, place, nothing, Some(number)));
        if let Some(Err(error)) = noted {
            tracing::debug!(singleton = place.1, number, %error, "the number of a run was not noted");
        }
    }
}

fn age(member: &Member) -> Option<Age> {
    let address = member.node().address().clone();
    Some(Age { up_number: member.up_number()?.get(), address })
}

/// The name of the shared state that stores the last run number of each singleton. The key is the
/// singleton's name, and the entry's version is the number.
const RUNS: &str = "\0singleton";
/// The reason for stopping a run after a process pause, during which another node may have taken
/// over.
const STOOD_STILL: &str = "this process has stood still";
/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/singleton";
/// The capacity of each singleton task's queue of claims.
const CLAIMS: usize = 1_024;
/// The number of known singletons at which the entries without a local task are evicted.
const MOST_NAMES: usize = 65_536;
/// The maximum length in bytes of a singleton's name, which is a path segment.
const LONGEST_NAME: usize = 128;
/// The period of the tick that drives the timeouts of claims and pause detection.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for a claim. A member that is running the singleton answers only after its run has
/// stopped.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// How long a stopping run waits for all members to learn that the actor has left its group.
const NOTICE: Duration = Duration::from_secs(1);
