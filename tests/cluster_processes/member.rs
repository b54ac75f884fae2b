//! A cluster member in a child process, which reads commands from standard input and prints its
//! view of the cluster.
//!
//! ```text
//!   at PORT                 the port on which the member listens
//!   sees VIEW               the view, on each change: ada=Up bob=Up?; pending; leader ada; of ID
//!   told NAME EVENT         a cluster event, such as: bob Unreachable
//!   refused REASON          a refused handshake, join request or command
//!   has COUNT shards LIST   the member's entity shards, on each change
//!   why TEXT                one line of the explanation
//!   stopped CAUSE           the membership has ended
//! ```
#![expect(clippy::print_stdout, reason = "the parent process reads the output")]

#[cfg(feature = "entities")]
#[path = "entity_host.rs"]
mod entity_host;

use std::env;
use std::time::Duration;

use tellwire::event::NodeEvent;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::settings::DetectorSettings;
use tellwire::membership::state::Convergence;
use tellwire::membership::{ClusterEvent, ClusterSettings, ClusterState, Member};
use tellwire::node::Observed;
use tellwire::node::cluster::{Cluster, ClusterUpdate};
use tellwire::settings::WhenDowned;
use tellwire::testkit::processes;
use tellwire::testkit::proxy::Detours;
use tellwire::{Node, Settings};

/// Runs a member configured by environment variables. Returns immediately if the process was not
/// started as a member.
pub(crate) async fn run() {
    let Ok(detours) = env::var(DETOURS) else { return };
    let mut commands = processes::orders();
    let node = start(detours.parse().unwrap()).await;
    println!("\nat {}", node.listens_on().port());
    let cluster = node.cluster();
    let mut events = node.events();
    let mut updates = cluster.subscribe();
    let mut last_view = String::new();
    #[cfg(feature = "entities")]
    let mut entities = entity_host::EntityHost::start(&node);
    let mut poll_timer = tokio::time::interval(POLL_INTERVAL);
    loop {
        // Biased, so that pending events are printed before the next command runs.
        tokio::select! { biased;
            update = updates.next() => match update {
                Some(ClusterUpdate::Event(event)) => print_event(&event),
                Some(_) => {}
                None => break,
            },
            Some(event) = events.next() => {
                if let Observed::Item(NodeEvent::HandshakeRefused { why: reason, .. }) = event {
                    println!("refused {reason}");
                }
            }
            _ = poll_timer.tick() => {
                let current_view = view(&cluster.state());
                if current_view != last_view {
                    println!("sees {current_view}");
                    last_view = current_view;
                }
                #[cfg(feature = "entities")]
                entities.print_shards();
            }
            Some(command) = commands.recv() => run_command(&command, &cluster).await,
        }
    }
    println!("stopped {:?}", cluster.phase());
}

async fn start(detours: Detours) -> Node {
    let env_var = |key| env::var(key).unwrap_or_default();
    let name = env_var(NAME);
    let roles = env_var(ROLES);
    let roles =
        roles.split_whitespace().map(str::to_owned).chain([format!("{NAME_ROLE_PREFIX}{name}")]);
    let (mut settings, mut cluster) = match env_var(TIMING).as_str() {
        "default" => (Settings::default(), ClusterSettings::default()),
        _ => (Settings::local(), fast_settings()),
    };
    settings.cluster.leave_timeout = Duration::from_secs(5);
    // The tests detect a downed member by the exit of its process. `tests/long/hosts.rs` covers
    // rejoining.
    settings.cluster.when_downed = WhenDowned::ShutDown;
    if let Ok(wait) = env_var(BACKOFF).parse() {
        let wait = Duration::from_millis(wait);
        settings.association.backoff_min = wait;
        settings.association.backoff_max = wait;
        settings.association.give_up_after = 2 * wait;
    }
    if let Ok(wait) = env_var(STABLE_AFTER).parse() {
        cluster.downing.stable_after = StableAfter::Fixed(Duration::from_millis(wait));
    }
    let node = Node::builder(env::var(SYSTEM).unwrap_or_else(|_| "Test".to_owned()));
    let node = node.listen(env_var(LISTEN)).advertise(env_var(ENDPOINT)).transport(detours);
    // Without `standalone`, the node would form a cluster as soon as another node uses it as a
    // seed. With an empty seed list, the node waits for the `join` command.
    let node = node.standalone().roles(roles);
    node.settings(settings).cluster_settings(cluster).start().await.unwrap()
}

/// Returns settings with short intervals, but with enough tolerance that a busy machine does not
/// trigger the failure detector.
fn fast_settings() -> ClusterSettings {
    let ms = Duration::from_millis;
    let mut settings = ClusterSettings::local();
    settings.gossip_interval = ms(100);
    settings.leader_interval = ms(100);
    settings.join.seed_timeout = ms(1_000);
    settings.join.probe_interval = ms(500);
    settings.downing.stable_after = StableAfter::Fixed(ms(1_500));
    if let DetectorSettings::Phi(phi) = &mut settings.detector {
        phi.acceptable_pause = ms(1_200);
    }
    settings
}

async fn run_command(command: &str, cluster: &Cluster) {
    let mut words = command.split_whitespace();
    match words.next() {
        Some("join") => {
            if let Err(error) = cluster.join(words).await {
                println!("refused {error}");
            }
        }
        Some("leave") => {
            let cluster = cluster.clone();
            tokio::spawn(async move {
                match cluster.leave().await {
                    Ok(cause) => println!("stopped {cause:?}"),
                    Err(error) => println!("refused {error}"),
                }
                std::process::exit(0);
            });
        }
        Some("explain") => match cluster.explain().await {
            Ok(explanation) => {
                for line in explanation.to_string().lines() {
                    println!("why {line}");
                }
            }
            Err(error) => println!("refused {error}"),
        },
        _ => println!("refused {command}: unknown command"),
    }
}

/// Formats the members, sorted by name, followed by the convergence, the leader and the cluster id.
fn view(state: &ClusterState) -> String {
    let row = |member: &Member| {
        let marker = if state.unreachable().contains(member.node()) { "?" } else { "" };
        format!("{}={}{marker}", format_member(member), member.status())
    };
    let mut rows: Vec<String> = state.members().iter().map(row).collect();
    rows.sort();
    let leader = state.leader().and_then(|leader| state.member(leader));
    let leader = leader.map_or_else(|| "none".to_owned(), name);
    let converged = match state.convergence() {
        Convergence::Reached => "converged",
        Convergence::Pending => "pending",
    };
    let id = state.cluster().map_or_else(|| "none".to_owned(), |id| id.to_string());
    format!("{}; {converged}; leader {leader}; of {id}", rows.join(" "))
}

fn print_event(event: &ClusterEvent) {
    let (member, event_name) = match event {
        ClusterEvent::Joined(member) => (member, "Joined"),
        ClusterEvent::WeaklyUp(member) => (member, "WeaklyUp"),
        ClusterEvent::Up(member) => (member, "Up"),
        ClusterEvent::Leaving(member) => (member, "Leaving"),
        ClusterEvent::Exited(member) => (member, "Exited"),
        ClusterEvent::Downed(member) => (member, "Downed"),
        ClusterEvent::Removed { member, .. } => (member, "Removed"),
        ClusterEvent::Unreachable(member) => (member, "Unreachable"),
        ClusterEvent::Reachable(member) => (member, "Reachable"),
        ClusterEvent::JoinRefused { why: reason, .. } => return println!("refused {reason:?}"),
        ClusterEvent::Island { cluster, .. } => return println!("refused island {cluster}"),
        other => return println!("told {other:?}"),
    };
    println!("told {} {event_name}", name(member));
}

/// Formats a member's name, followed by its other roles in brackets.
fn format_member(member: &Member) -> String {
    let roles = member.profile().roles().map(|role| role.as_str());
    let roles: Vec<&str> = roles.filter(|role| !role.starts_with(NAME_ROLE_PREFIX)).collect();
    let roles = if roles.is_empty() { String::new() } else { format!("[{}]", roles.join(",")) };
    format!("{}{roles}", name(member))
}

fn name(member: &Member) -> String {
    let mut roles = member.profile().roles();
    let name = roles.find_map(|role| role.as_str().strip_prefix(NAME_ROLE_PREFIX));
    name.unwrap_or("unnamed").to_owned()
}

/// The prefix of the role that carries a member's name.
const NAME_ROLE_PREFIX: &str = "is-";
/// The interval at which the cluster state is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The environment variable with the proxy routes through which a member dials the other members.
pub(crate) const DETOURS: &str = "MEMBER_DETOURS";
/// The environment variable with the endpoint on which the member listens.
pub(crate) const LISTEN: &str = "MEMBER_LISTEN";
/// The environment variable with the member's advertised endpoint.
pub(crate) const ENDPOINT: &str = "MEMBER_ENDPOINT";
/// The environment variable with the member's name.
pub(crate) const NAME: &str = "MEMBER_NAME";
/// The environment variable with the member's additional roles, separated by white space.
pub(crate) const ROLES: &str = "MEMBER_ROLES";
/// The environment variable with the member's system name; `Test` if unset.
pub(crate) const SYSTEM: &str = "MEMBER_SYSTEM";
/// The environment variable that selects the timing: `default` for the default settings, and any
/// other value for short intervals.
pub(crate) const TIMING: &str = "MEMBER_TIMING";
/// The environment variable with the backoff between dials of an unresponsive peer, in
/// milliseconds.
pub(crate) const BACKOFF: &str = "MEMBER_BACKOFF";
/// The environment variable with `downing.stable_after`, in milliseconds.
pub(crate) const STABLE_AFTER: &str = "MEMBER_STABLE_AFTER";
/// The environment variable that makes the member host entities.
#[cfg(feature = "entities")]
pub(crate) const ENTITIES: &str = "MEMBER_ENTITIES";
