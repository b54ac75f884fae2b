//! Simulates rolling deploys, reverts and skipped versions of five builds, under all other faults.
//!
//! Each turn gives its state a unique revision, and records what that revision must contain. The
//! next turn can therefore check every field, whichever of the earlier turns were committed.
//!
//! | Property | Check |
//! |---|---|
//! | Fidelity | A build reads each field as last written, unless a build has ignored it since. |
//! | Durability | Each acknowledged revision descends from the previous acknowledged revision. |
//! | Availability | At each step of a deploy, an entity answers if all builds can keep its state. |
//!
//! `TELLWIRE_SEEDS=500` and `TELLWIRE_SEED=17` select the seeds.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, CodecEntry};
use tellwire::entity::PersistentEntity;
use tellwire::node::{AskError, Context};
use tellwire::prelude::RouteAskError;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation, World};
use tellwire::{BoxError, Node, NodeBuilder, Store};
use tokio::time::{Instant, sleep};

/// Guarantee: kept-fields.
#[test]
fn deploys_in_any_order_lose_no_acknowledged_field() {
    let seeds = Seeds::from_environment(SEEDS).range();
    let cases = RefCell::new(BTreeMap::new());
    // The test performs the deploys itself, because the simulator knows only two versions.
    let faults = Faults::ALL.without(Faults::DEPLOYS);
    let simulation = Simulation::new(2, start).faults(faults).configure(configure);
    simulation.time_limit(TIME_LIMIT).run(seeds.clone(), async |world| {
        let clients = join_all((0..ENTITIES).map(|entity| write_fields(&world, entity)));
        tokio::select! { biased;
            result = deploy_at_random(&world) => result?,
            _ = clients => unreachable!("the clients never stop"),
        }
        for (case, count) in &world.shared::<Shared>().lock().cases {
            *cases.borrow_mut().entry(*case).or_insert(0) += count;
        }
        Ok(())
    });
    let cases = cases.into_inner();
    eprintln!("{cases:?}");
    if seeds.end - seeds.start >= SEEDS {
        for case in CASES {
            assert!(cases.get(case).is_some_and(|count| *count >= 3), "{case:?} in {cases:?}");
        }
    }
}

/// A situation that the seeds must reach, or else the properties would hold trivially.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    /// A build has read the state of another build.
    Converted,
    /// A build has read a variant that the writer numbers differently.
    MovedVariant,
    /// A build has read a written field that an unaware build had kept.
    KeptField,
    /// A build has deleted a written field that the build ignores.
    IgnoredField,
    /// An ask has failed while a build could not keep the state.
    Refused,
    /// An entity has answered while the hosts had different builds.
    AnsweredWhileMixed,
}

const CASES: &[Case] = &[
    Case::Converted,
    Case::MovedVariant,
    Case::KeptField,
    Case::IgnoredField,
    Case::Refused,
    Case::AnsweredWhileMixed,
];

/// One build of the application.
struct Build {
    name: &'static str,
    table: &'static [CodecEntry],
    /// The top-level fields, apart from `revision` and `status`.
    fields: &'static [&'static str],
    ignored: &'static [&'static str],
    /// The variants of the nested enum.
    variants: &'static [&'static str],
    start: fn(&Node, &Store, &World) -> Result<(), BoxError>,
}

/// Declares a module for each build. All values are numbers, so that a misread would decode.
macro_rules! builds {
    ($($name:ident {
        [$($field:ident),*], [$($variant:ident),*], ignore [$($ignored:literal)?]
    })*) => {
        $(mod $name {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            struct Order {
                $(#[serde(default)] $field: u64,)*
                status: Status,
                revision: usize,
            }

            #[derive(Clone, Serialize, Deserialize)]
            enum Status {
                $($variant(u64),)*
            }

            impl Default for Status {
                fn default() -> Self {
                    Self::Open(0)
                }
            }

            tellwire::remote_messages! {
                table TABLE, codec = Bincode;
                "deploys.v1.Order" => Order { evolve $(, ignore($ignored))? },
            }

            pub(super) static BUILD: Build = Build {
                name: stringify!($name),
                table: TABLE,
                fields: &[$(stringify!($field)),*],
                ignored: &[$($ignored)?],
                variants: &[$(stringify!($variant)),*],
                start,
            };

            fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
                let shared = world.shared();
                let orders = node.entities_of(move |_| Entity(Arc::clone(&shared)));
                orders.shards(16).persist_in(store).start()?;
                Ok(())
            }

            struct Entity(Arc<Shared>);

            impl PersistentEntity for Entity {
                const KIND: &'static str = KIND;
                type State = Order;
                type Message = Write;
                type Reply = u64;
                type Error = BoxError;

                async fn handle(
                    &mut self,
                    order: &mut Order,
                    write: Write,
                    _: &mut Context,
                ) -> Result<u64, BoxError> {
                    let fields = Fields::from([$((stringify!($field), order.$field)),*]);
                    let status = match order.status {
                        $(Status::$variant(value) => (stringify!($variant), value),)*
                    };
                    order.revision =
                        self.0.lock().add_turn(&BUILD, order.revision, &fields, status, &write);
                    for (name, value) in write.0 {
                        match name.as_str() {
                            $(stringify!($field) => order.$field = value,)*
                            $(stringify!($variant) => order.status = Status::$variant(value),)*
                            _ => {}
                        }
                    }
                    Ok(order.revision.try_into()?)
                }
            }
        })*

        static BUILDS: &[&Build] = &[$(&$name::BUILD),*];
    };
}

// `hotfix` branches from `first`, `trimmed` follows `second`, and `merged` has all fields.
builds! {
    first { [total, coupon], [Open, Paid], ignore [] }
    second { [note, coupon, total], [Open, Held, Paid], ignore [] }
    hotfix { [total, coupon, audit], [Open, Paid], ignore [] }
    merged { [audit, total, note, coupon], [Open, Held, Paid], ignore [] }
    trimmed { [note, total], [Paid, Held, Open], ignore ["coupon"] }
}

/// Sets fields and variants by name. A build skips the names that it does not know.
#[derive(Serialize, Deserialize)]
struct Write(Vec<(String, u64)>);

tellwire::remote_messages! {
    table MESSAGES, codec = Bincode;
    "deploys.v1.Write" => Write,
}

type Shared = Mutex<Ledger>;
type Fields = BTreeMap<&'static str, u64>;

/// The deployment and the history of a run.
struct Ledger {
    /// The build of new hosts.
    target: &'static Build,
    /// The build with which each host starts.
    installed: BTreeMap<usize, &'static Build>,
    /// The build of each host's latest process.
    running: BTreeMap<usize, &'static Build>,
    /// The outcome of every turn, whether committed or not. Revision 0 is the initial state.
    revisions: Vec<Revision>,
    /// The latest acknowledged revision of each entity.
    acknowledged: [usize; ENTITIES],
    cases: BTreeMap<Case, u64>,
}

/// What a stored state must contain.
#[derive(Clone)]
struct Revision {
    parent: usize,
    writer: &'static Build,
    fields: Fields,
    /// The written fields that a build has kept, and that no build has read since.
    kept: BTreeSet<&'static str>,
    status: (&'static str, u64),
}

impl Default for Ledger {
    fn default() -> Self {
        let initial = Revision {
            parent: 0,
            writer: &first::BUILD,
            fields: Fields::new(),
            kept: BTreeSet::new(),
            status: ("Open", 0),
        };
        Self {
            target: &first::BUILD,
            installed: BTreeMap::new(),
            running: BTreeMap::new(),
            revisions: vec![initial],
            acknowledged: [0; ENTITIES],
            cases: BTreeMap::new(),
        }
    }
}

impl Ledger {
    /// Checks the state that a turn has read, and returns the revision that the turn writes.
    fn add_turn(
        &mut self,
        build: &'static Build,
        parent: usize,
        fields: &Fields,
        status: (&str, u64),
        write: &Write,
    ) -> usize {
        let mut next = Revision { parent, writer: build, ..self.revisions[parent].clone() };
        let writer = self.revisions[parent].writer;
        let builds = format!("{} reads the state of {}", build.name, writer.name);
        assert_eq!(status, next.status, "fidelity is violated: {builds}");
        for (name, value) in fields {
            let expected = *next.fields.entry(name).or_default();
            assert_eq!(*value, expected, "fidelity of `{name}` is violated: {builds}");
            self.count_if(Case::KeptField, next.kept.remove(name));
        }
        let index = |build: &Build| build.variants.iter().position(|name| *name == status.0);
        self.count_if(Case::Converted, parent > 0 && writer.name != build.name);
        self.count_if(Case::MovedVariant, parent > 0 && index(writer) != index(build));
        for name in build.ignored {
            let removed = next.fields.remove(name);
            self.count_if(Case::IgnoredField, removed.is_some_and(|value| value > 0));
        }
        let kept = next.fields.iter().filter(|(name, value)| **value > 0 && !build.knows(name));
        next.kept.extend(kept.map(|(name, _)| *name));
        for (name, value) in &write.0 {
            if let Some(field) = build.fields.iter().find(|field| *field == name) {
                next.fields.insert(field, *value);
            }
            if let Some(variant) = build.variants.iter().find(|variant| *variant == name) {
                next.status = (variant, *value);
            }
        }
        self.revisions.push(next);
        self.revisions.len() - 1
    }

    fn acknowledge(&mut self, entity: usize, revision: usize) {
        let previous = std::mem::replace(&mut self.acknowledged[entity], revision);
        assert!(self.descends(revision, previous), "durability of entity {entity} is violated");
    }

    fn descends(&self, mut revision: usize, ancestor: usize) -> bool {
        while revision > ancestor {
            revision = self.revisions[revision].parent;
        }
        revision == ancestor
    }

    /// Returns whether all current builds can keep each state that the entity may have.
    fn must_answer(&self, entity: usize, world: &World) -> bool {
        let builds = self.current_builds(world);
        let acknowledged = self.acknowledged[entity];
        (acknowledged..self.revisions.len())
            .filter(|revision| self.descends(*revision, acknowledged))
            .all(|revision| builds.iter().all(|build| build.can_keep(&self.revisions[revision])))
    }

    fn current_builds(&self, world: &World) -> Vec<&'static Build> {
        world.hosts().iter().filter_map(|host| self.running.get(host).copied()).collect()
    }

    fn count_if(&mut self, case: Case, has_occurred: bool) {
        *self.cases.entry(case).or_default() += u64::from(has_occurred);
    }
}

impl Build {
    fn knows(&self, field: &str) -> bool {
        self.fields.contains(&field) || self.ignored.contains(&field)
    }

    /// A build refuses an unknown variant, and an unknown field beside a missing field.
    fn can_keep(&self, state: &Revision) -> bool {
        let has_unknown = state.fields.keys().any(|name| !self.knows(name));
        let has_missing = self.fields.iter().any(|name| !state.fields.contains_key(name));
        self.variants.contains(&state.status.0) && !(has_unknown && has_missing)
    }
}

fn configure(builder: NodeBuilder, world: &World) -> Result<NodeBuilder, BoxError> {
    let builder = builder.codecs(MESSAGES);
    let Some(host) = world.host() else { return Ok(builder) };
    let shared = world.shared::<Shared>();
    let ledger = &mut *shared.lock();
    let build = *ledger.installed.entry(host).or_insert(ledger.target);
    ledger.running.insert(host, build);
    Ok(builder.codecs(build.table))
}

fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    let build = world.shared::<Shared>().lock().running[&world.host().unwrap()];
    (build.start)(node, store, world)
}

/// Deploys the builds in random order, some to a single host, and then the build with all fields.
async fn deploy_at_random(world: &World) -> Result<(), BoxError> {
    let mut rng = Rng::with_seed(world.seed());
    await_answers(world).await?;
    let mut builds = BUILDS.to_vec();
    rng.shuffle(&mut builds);
    for build in builds {
        let hosts = if rng.u8(..4) == 0 { 1 } else { usize::MAX };
        deploy(world, build, hosts).await?;
    }
    world.settle().await;
    deploy(world, &merged::BUILD, usize::MAX).await
}

async fn deploy(world: &World, build: &'static Build, hosts: usize) -> Result<(), BoxError> {
    let shared = world.shared::<Shared>();
    shared.lock().target = build;
    for host in world.hosts().into_iter().take(hosts) {
        shared.lock().installed.insert(host, build);
        world.restart(host).await;
        await_answers(world).await?;
    }
    Ok(())
}

/// Waits until each entity that must answer has acknowledged a new turn.
async fn await_answers(world: &World) -> Result<(), BoxError> {
    let shared = world.shared::<Shared>();
    let first_new = shared.lock().revisions.len();
    let deadline = Instant::now() + ANSWER_TIME;
    loop {
        sleep(WRITE_INTERVAL).await;
        let ledger = shared.lock();
        let is_silent = |entity: &usize| {
            ledger.acknowledged[*entity] < first_new && ledger.must_answer(*entity, world)
        };
        let Some(entity) = (0..ENTITIES).find(is_silent) else { return Ok(()) };
        if Instant::now() > deadline {
            let builds = Vec::from_iter(ledger.current_builds(world).iter().map(|it| it.name));
            return Err(format!("availability of {entity} is violated with {builds:?}").into());
        }
    }
}

async fn write_fields(world: &World, entity: usize) {
    let shared = world.shared::<Shared>();
    let mut rng = Rng::with_seed(world.seed() << 8 | entity as u64);
    let order = world.client().entity(KIND, &entity.to_string());
    // Most entities avoid the new variant, which would keep the old builds from reading them.
    let variants = if entity == 0 { &["Open", "Paid", "Held"][..] } else { &["Open", "Paid"] };
    let names = [merged::BUILD.fields, variants].concat();
    loop {
        let chosen = rng.choose_multiple(names.iter(), 3);
        let write = Write(chosen.iter().map(|name| (name.to_string(), rng.u64(1..))).collect());
        match order.ask::<Write, u64>(&write, ASK_TIMEOUT).await {
            Ok(revision) => {
                let mut ledger = shared.lock();
                ledger.acknowledge(entity, usize::try_from(revision).unwrap());
                let builds = ledger.current_builds(world);
                let is_mixed = builds.iter().any(|build| build.name != builds[0].name);
                ledger.count_if(Case::AnsweredWhileMixed, is_mixed);
            }
            Err(error) => {
                let mut ledger = shared.lock();
                let is_answer = matches!(error, RouteAskError::Ask(AskError::ActorFailed(_)));
                let is_refused = is_answer && !ledger.must_answer(entity, world);
                ledger.count_if(Case::Refused, is_refused);
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
}

const KIND: &str = "order";
const SEEDS: u64 = 3;
const ENTITIES: usize = 3;
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a series of faults, because the deploys do not wait for the faults to end.
const ANSWER_TIME: Duration = Duration::from_secs(300);
const TIME_LIMIT: Duration = Duration::from_secs(3600);
