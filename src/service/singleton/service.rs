//! The service of one node: a task for each singleton that the node would run, which does what the
//! machine says.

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

use super::claim::{Age, Answer, Candidate, Claim, ClusterFacts, Numbers, Step, Verdict, is_early};
use super::right::{News, Right};
use super::{SingletonError, StartRun};
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic};
use crate::event::Reason;
use crate::lease::OfNode;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::door;
use crate::node::mailbox::route::Acceptor;
use crate::node::{AskError, LocalActor, Peers, RemoteRef, ReplyTo, TellError, WeakNode};
use crate::path::ActorPath;
use crate::service::group::service::{Groups, OF_SERVICES};
use crate::service::group::topic::Selector;
use crate::service::pause::PauseDetector;
use crate::service::state::pdu::Content;
use crate::service::state::service::States;

/// The singletons that one node would run, or has heard of.
pub(super) struct Singletons {
    core: Weak<Core>,
    cluster: Cluster,
    by_name: Mutex<LiteMap<String, Standing>>,
    /// The runs here, each until its actor has ended.
    runs: TaskTracker,
    /// Until when they may finish their work, if this node leaves its cluster and runs on.
    leaves_by: OnceLock<Instant>,
}

/// What a node has of a singleton.
#[derive(Default)]
struct Standing {
    /// The way to the task that would run it; none if nobody has started one.
    claims: Option<mpsc::Sender<Claimed>>,
    /// What was heard of its numbers while there is no task.
    numbers: Numbers,
    /// Why it does not run anywhere, as far as this node knows.
    problem: Option<Diagnostic>,
    /// Why its actor of another framework has not started, until the task has heard that.
    failure: Option<String>,
}

/// The claim of another node, and the way back.
struct Claimed {
    claim: Claim,
    from: UniqueAddress,
    asker: ReplyTo,
}

/// What a task was started with.
pub(super) struct Plan {
    pub(super) node: WeakNode,
    pub(super) name: String,
    pub(super) path: ActorPath,
    pub(super) selector: Selector,
    /// Who may send to it, unless it says so itself.
    pub(super) from: Option<Peers>,
    pub(super) start: StartRun,
    /// Ends it on this node.
    pub(super) stop: CancellationToken,
    pub(super) runs: watch::Sender<Option<u64>>,
}

impl Plan {
    /// Each data centre has one of its own, if one is named.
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
    /// What runs here.
    actor: Option<LocalActor>,
    /// Keeps a node that leaves in its cluster until that has ended.
    run: Option<TaskTrackerToken>,
    /// The number that this is told, and what tells that it has started, until that is so: tells
    /// wait meanwhile, or a start that fails would take them along.
    starting: Option<(u64, CancellationToken)>,
    /// When the last run here has begun.
    begun: Instant,
    pauses: PauseDetector,
    /// Members that have asked for it and are answered when it has stopped.
    askers: HashMap<UniqueAddress, ReplyTo>,
    /// Why it did not start here the last time.
    failure: Option<Diagnostic>,
    answers: JoinSet<(UniqueAddress, u64, Option<Answer>)>,
    /// None unless it is leased.
    right: Option<Right>,
    /// The number of the run that begins with the lease.
    begins: Option<u64>,
    /// Whether it leaves the lease to others for a while.
    is_standing_down: bool,
}

/// Starts the service with its node.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let singletons = Arc::new(Singletons {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        by_name: Mutex::default(),
        runs: TaskTracker::new(),
        leaves_by: OnceLock::new(),
    });
    core.slots.put(Arc::clone(&singletons));
    door::before_leaving(core, &singletons, |singletons, _| singletons.step_down());
    let weak = Arc::downgrade(&singletons);
    cluster
        .add_diagnostics(move || weak.upgrade().map(|all| all.diagnostics()).unwrap_or_default());
    door::takes(&singletons, |singletons, claim, from, asker| {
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
        // Before anybody here can tell it something.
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

    /// Has all that run here finish, and waits for that: others start them once this node is gone.
    /// A shutdown has given them its own time before.
    async fn step_down(self: Arc<Self>) {
        let Some(core) = self.core.upgrade().filter(|it| !it.directory.is_closing()) else {
            return;
        };
        self.leaves_by.get_or_init(|| now() + core.settings.cluster.leave_timeout / 4 * 3);
        self.runs.close();
        core.tasks.closing.run_until_cancelled(self.runs.wait()).await;
    }

    /// Takes the claim of another node.
    fn take(&self, claim: Claim, from: &Address, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        let node = core.peers.view(from, |peer| peer.view().peer.clone()).flatten();
        let Some(node) = node.filter(|_| claim.name.len() <= LONGEST_NAME) else {
            return asker.fail(Reason::Malformed);
        };
        let mut by_name = self.by_name.lock();
        if by_name.len() >= MOST_NAMES && !by_name.contains_key(&claim.name) {
            // Who claims one of them knows its number from the shared table too.
            by_name.retain(|_, standing| standing.claims.is_some());
        }
        let standing = by_name.entry(claim.name.clone()).or_default();
        let Some(claims) = &standing.claims else {
            let lost_at = self.cluster.view().borrow().lost_at();
            let is_early = is_early(now(), lost_at, self.cluster.detection_time());
            return asker.answer(&standing.numbers.rule(&claim, is_early));
        };
        // Asked again in a second if there is no room.
        let claimed = Claimed { claim, from: node, asker };
        drop(claims.try_send(claimed));
    }

    /// Notes why the actor at a path has not started, if that is a singleton's.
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

    /// Says whether this node would run it, if that has changed.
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

    /// Ends what runs here, or is about to, if this process has stood still for so long that it may
    /// run elsewhere. It begins only when all members have agreed anew.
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

    /// Returns whether the node is about to stop or to leave, and waits for what runs here.
    fn is_node_going(&self) -> bool {
        self.core.directory.is_closing() || self.singletons.runs.is_closed()
    }

    /// Ends what runs here if the node goes. There may be nobody who would have it, and claim it.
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

    /// Asks members whether this node may run it.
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
                    // A node of the first version runs none.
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

    /// Rules on the claim of another node.
    fn rule(&mut self, Claimed { claim, from, asker }: Claimed, steps: &mut Vec<Step>) {
        tracing::debug!(singleton = claim.name, %from, number = claim.number, "claimed");
        match self.candidate.claimed(now(), &claim, steps) {
            Verdict::Now(answer) => asker.answer(&answer),
            Verdict::WhenStopped => drop(self.askers.insert(from, asker)),
        }
    }

    /// Begins or ends with the lease.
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
                // Others may have it in 5 s.
                self.carry_out(Step::Stop { at_once: true, why }).await;
            }
        }
    }

    /// Looks who is there.
    fn facts(&self) -> ClusterFacts {
        let (cluster, selector) = (&self.singletons.cluster, &self.plan.selector);
        let state = cluster.state();
        let lost_at = cluster.view().borrow().lost_at();
        let own = state.self_member().filter(|_| self.takes_part());
        let others = state.members().iter().filter(|it| {
            // Another data centre has its own, if one is named.
            let is_near = selector
                .data_centre
                .as_ref()
                .is_none_or(|name| it.profile().data_centre().as_str() == name);
            it.node() != state.own() && it.status() != MemberStatus::Down && is_near
        });
        let may_run = |member: &&Member| {
            member.status() == MemberStatus::Up && selector.includes(member.profile())
        };
        // Who cannot ask for the lease leaves it to the next oldest.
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

    /// Returns the highest number that a run has had, as far as the shared table knows.
    fn noted_number(&self) -> u64 {
        let states: Option<Arc<States>> = self.core.slots.get();
        let noted = states.and_then(|states| states.get(RUNS, &self.plan.name));
        noted.map_or(0, |entry| entry.version)
    }

    /// Notes the least number that a run has had in another cluster which is gone: its nodes may
    /// have been stopped before they brought theirs. A run here that is older then begins anew.
    fn note_stray(&self) {
        let formed = self.singletons.cluster.view().borrow().stray_formed;
        // One that is leased has not run there, and has the number of its lease.
        let Some(least) = formed.filter(|_| self.right.is_none()).map(|it| it * 1_000) else {
            return;
        };
        if self.noted_number() < least {
            self.note_number(least);
        }
    }

    /// Notes the number of a run, for clusters that become one with this one.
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

/// The shared state with the number of the last run of each singleton, as the version of its name.
const RUNS: &str = "\0singleton";
/// Why a run ends that others may have taken over meanwhile.
const STOOD_STILL: &str = "this process has stood still";
/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/singleton";
/// Claims that may wait for the task of a singleton.
const CLAIMS: usize = 1_024;
/// Singletons that a node remembers which it would not run.
const MOST_NAMES: usize = 65_536;
/// Bytes of a name: it is a segment of a path.
const LONGEST_NAME: usize = 128;
/// The period of the tick that drives the timeouts of claims and pause detection.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a member may take to answer; one that runs it answers when that has stopped.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// How long the others are waited for, to know that it has left.
const NOTICE: Duration = Duration::from_secs(1);
