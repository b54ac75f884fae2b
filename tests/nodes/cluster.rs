//! Cluster tests with real nodes, which join, leave, crash, restart and agree on the members.
//!
//! The in-process transport runs in virtual time. TCP runs in real time, so the tests use short
//! intervals.

mod quarantine;
mod traffic;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::diagnostics::{not_joined, single};
use crate::common::{LONG, Net, Text, collector, event, until, within};
use quarantine::{
    member_quarantined_by_peer_downs_itself, member_that_left_is_quarantined_after_grace_period,
    removed_incarnation_can_no_longer_deliver,
};
use tellwire::diagnostic::Code;
use tellwire::event::NodeEvent;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use tellwire::membership::explain::JoinProgress;
use tellwire::membership::machine::{self, Phase, RequestError};
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::membership::reachability::ReachabilityStatus;
use tellwire::membership::settings::{ClusterSettings, DetectorSettings};
use tellwire::membership::state::ClusterState;
use tellwire::node::cluster::{
    ChangeRefused, Cluster, ClusterUpdate, ClusterUpdates, JoinError, NoMembership, UpError,
};
use tellwire::node::{GossipSink, NodeBuilder, SeedError, StartError};
use tellwire::settings::WhenDowned;
use tellwire::{Address, Node, Settings, UniqueAddress};

/// Runs each test over TCP in real time, and over the in-process transport in virtual time.
macro_rules! over_both_networks {
    ($($test:ident),* $(,)?) => {
        mod tcp {
            use crate::common::{Net, within};
            $(#[tokio::test]
            async fn $test() {
                within("the whole test", super::$test(Net::Tcp)).await;
            })*
        }
        mod mem {
            use crate::common::{Net, within};
            use tellwire::transport::InProcessNetwork;
            $(#[tokio::test(start_paused = true)]
            async fn $test() {
                within("the whole test", super::$test(Net::Mem(InProcessNetwork::new()))).await;
            })*
        }
    };
}

over_both_networks! {
    seedless_node_forms_cluster_when_used_as_seed,
    nodes_join_concurrently_in_any_order,
    only_first_seed_forms_cluster,
    node_of_other_system_is_refused_with_reason_on_both_sides,
    incompatible_settings_are_refused_with_reason_on_both_sides,
    crashed_node_is_unreachable_then_downed_then_removed,
    restarted_node_rejoins_and_previous_incarnation_is_removed,
    incarnation_is_marked_terminated_when_successor_connects,
    first_seed_rejoins_its_cluster_after_restart,
    node_without_reachable_seed_reports_it_and_can_shut_down,
    leaving_node_is_removed_without_downing,
    shutdown_leaves_cluster_first,
    shutdown_with_zero_leave_timeout_reports_not_left,
    subscriber_tracks_state_from_snapshot_and_events,
    slow_subscriber_receives_missed_count_and_new_snapshot,
    downed_node_rejoins_and_keeps_its_actors,
    downed_node_shuts_down_if_configured,
    downed_node_keeps_running_if_configured,
    members_see_each_others_profiles,
    explanation_names_the_unreachable_member,
    invalid_cluster_requests_are_refused_with_reason,
    dropping_node_ends_its_membership,
    removed_incarnation_can_no_longer_deliver,
    member_quarantined_by_peer_downs_itself,
    member_that_left_is_quarantined_after_grace_period,
}

async fn seedless_node_forms_cluster_when_used_as_seed(net: Net) {
    let ada = fast_builder(&net).start().await.unwrap();
    assert_eq!((ada.cluster().phase(), ada.cluster().members()), (Phase::Idle, vec![]));
    let bob = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    let member = bob.cluster().when_up().await.unwrap();
    assert_eq!((member.node(), member.status()), (&bob.unique_address(), MemberStatus::Up));
    wait_all_up(&[&ada, &bob]).await;
    assert_eq!(ada.cluster().self_member().unwrap().up_number().unwrap().get(), 1);
    assert_eq!(ada.cluster().state().cluster(), bob.cluster().state().cluster());
    let first = ada.unique_address().min(bob.unique_address());
    assert_eq!(
        (ada.cluster().leader(), bob.cluster().leader()),
        (Some(first.clone()), Some(first))
    );
}

/// Guarantee: membership-agreement.
async fn nodes_join_concurrently_in_any_order(net: Net) {
    let nodes = idle_nodes(&net, 5).await;
    let seeds = [nodes[0].address(), nodes[1].address()];
    for node in [&nodes[4], &nodes[1], &nodes[3], &nodes[0], &nodes[2]] {
        node.cluster().join(seeds.clone()).await.unwrap();
    }
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    let id = nodes[0].cluster().state().cluster();
    assert!(id.is_some() && nodes.iter().all(|node| node.cluster().state().cluster() == id));
}

async fn only_first_seed_forms_cluster(net: Net) {
    let nodes = idle_nodes(&net, 3).await;
    let seeds = [nodes[0].address(), nodes[1].address()];
    nodes[1].cluster().join(seeds.clone()).await.unwrap();
    nodes[2].cluster().join(seeds.clone()).await.unwrap();
    // Wait far longer than a first seed would before forming a cluster.
    let timeout = 3 * fast_settings().join.seed_timeout;
    let outcome = tokio::time::timeout(timeout, nodes[1].cluster().when_up()).await;
    assert!(outcome.is_err(), "{outcome:?}");
    nodes[0].cluster().join(seeds).await.unwrap();
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
}

async fn node_of_other_system_is_refused_with_reason_on_both_sides(net: Net) {
    let ada = fast_builder(&net).start().await.unwrap();
    let mut ada_events = ada.events();
    let foreign = builder_for_system(&net, "Other").seeds([ada.address().endpoint()]).start();
    let foreign = foreign.await.unwrap();
    let mut foreign_events = foreign.events();
    let refused = |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    };
    let ada_reason = event(&mut ada_events, refused).await;
    let foreign_reason = event(&mut foreign_events, refused).await;
    let ada_reason = ada_reason.split_once("; it has called from ").unwrap().0;
    assert_eq!(
        ada_reason.replace("this node", "the peer"),
        foreign_reason,
        "both sides should name the system of the refusing node"
    );
    assert!(ada_reason.contains("`Test`") || ada_reason.contains("Other"), "{ada_reason}");
    assert_eq!(ada.cluster().members(), []);
    let outcome = foreign.cluster().when_up().await;
    let Err(UpError::Misfit { seed, why: reason }) = outcome else { panic!("{outcome:?}") };
    assert_eq!(
        (seed.endpoint(), reason.contains("`Test`")),
        (ada.address().endpoint(), true),
        "{reason}"
    );

    let started = builder_for_system(&net, "Other").seeds([ada.address()]).start().await;
    assert!(matches!(started, Err(StartError::Seed(SeedError::OtherSystem { .. }))), "{started:?}");
}

async fn incompatible_settings_are_refused_with_reason_on_both_sides(net: Net) {
    let ada = fast_builder(&net).start().await.unwrap();
    let mut updates = ada.cluster().subscribe();
    let mut settings = fast_settings();
    settings.detector = DetectorSettings::Deadline { acceptable_pause: Duration::from_secs(7) };
    let bob =
        fast_builder(&net).cluster_settings(settings).seeds([ada.address()]).start().await.unwrap();
    let refused = bob.cluster().when_up().await.unwrap_err();
    let UpError::Refused { by: refuser, why: JoinRefusal::Settings { names } } = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(refuser, ada.unique_address());
    assert_eq!(names.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["detector"]);
    let (joiner, reason) = next_event(&mut updates, |event| match event {
        ClusterEvent::JoinRefused { joiner, why: reason, .. } => Some((joiner, reason)),
        _ => None,
    })
    .await;
    assert_eq!((joiner, reason), (bob.unique_address(), JoinRefusal::Settings { names }));
    assert_eq!(ada.cluster().members().len(), 1);
}

/// Guarantee: crash-removal.
async fn crashed_node_is_unreachable_then_downed_then_removed(net: Net) {
    let nodes = cluster(&net, 3).await;
    let [ada, bob, cleo] = <[Node; 3]>::try_from(nodes).unwrap();
    let mut updates = ada.cluster().subscribe();
    let gone = cleo.unique_address();
    drop(cleo);
    let events = events_about(&mut updates, &gone).await;
    assert_eq!(events, ["Unreachable", "Downed", "Removed after Down"]);
    wait_all_up(&[&ada, &bob]).await;
}

async fn restarted_node_rejoins_and_previous_incarnation_is_removed(net: Net) {
    let nodes = cluster(&net, 3).await;
    let [ada, bob, cleo] = <[Node; 3]>::try_from(nodes).unwrap();
    let address = cleo.address();
    let before = cleo.unique_address();
    let mut updates = ada.cluster().subscribe();
    drop(cleo);
    let cleo = restart(&net, &address, &[ada.address()]).await;
    cleo.cluster().when_up().await.unwrap();
    assert_eq!(events_about(&mut updates, &before).await.last().unwrap(), "Removed after Down");
    wait_all_up(&[&ada, &bob, &cleo]).await;
}

async fn incarnation_is_marked_terminated_when_successor_connects(net: Net) {
    let nodes = cluster(&net, 3).await;
    let [ada, bob, cleo] = <[Node; 3]>::try_from(nodes).unwrap();
    let address = cleo.address();
    let before = cleo.unique_address();
    let mut updates = ada.cluster().subscribe();
    drop(cleo);
    // The new incarnation sends gossip but does not join, even though the members probe it to
    // detect another cluster.
    let standalone = |builder: NodeBuilder| builder.cluster_settings(fast_settings()).standalone();
    let cleo = net.restart_with(&address, standalone).await;
    cleo.gossip(&ada.address(), b"").unwrap();
    next_event(&mut updates, |event| matches!(event, ClusterEvent::Unreachable(_)).then_some(()))
        .await;
    let explanation = ada.cluster().explain().await.unwrap();
    let accusation = &explanation.accusations[0];
    assert_eq!((&accusation.subject, accusation.status), (&before, ReachabilityStatus::Terminated));
    wait_all_up(&[&ada, &bob]).await;
}

async fn node_without_reachable_seed_reports_it_and_can_shut_down(net: Net) {
    let unused = net.unused_address();
    let ada = fast_builder(&net).seeds([unused.address.clone()]).start().await.unwrap();
    assert_eq!(ada.cluster().phase(), Phase::Joining);
    let explanation = ada.cluster().explain().await.unwrap();
    let Some(JoinProgress::Asking { seeds, .. }) = &explanation.joining else {
        panic!("{explanation:?}")
    };
    assert_eq!(seeds.as_slice(), std::slice::from_ref(&unused.address));
    assert!(explanation.to_string().contains(unused.address.as_str()), "{explanation}");
    let explain = || async { ada.cluster().explain().await.unwrap() };
    while explain().await.silent.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let silent = &explain().await.silent[0];
    assert_eq!((&silent.address, silent.why.is_empty()), (&unused.address, false));
    let diagnostic = not_joined(&ada).await;
    // A QUIC dial is not refused; it times out.
    assert!(
        matches!(diagnostic.cause, Some(Code::LinkConnect | Code::LinkTimeout)),
        "{diagnostic:?}"
    );
    let again = ada.cluster().join([&unused.address]).await;
    assert_eq!(again, Err(JoinError::Refused(machine::JoinError::AlreadyJoining)));
    assert!(ada.shutdown(LONG).await.has_left);
}

async fn first_seed_rejoins_its_cluster_after_restart(net: Net) {
    let nodes = idle_nodes(&net, 3).await;
    let seeds = [nodes[0].address(), nodes[1].address()];
    for node in &nodes {
        node.cluster().join(seeds.clone()).await.unwrap();
    }
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    let [ada, bob, cleo] = <[Node; 3]>::try_from(nodes).unwrap();
    let id = bob.cluster().state().cluster();
    drop(ada);
    let ada = restart(&net, &seeds[0], &seeds).await;
    ada.cluster().when_up().await.unwrap();
    wait_all_up(&[&ada, &bob, &cleo]).await;
    assert_eq!((ada.cluster().state().cluster(), bob.cluster().state().cluster()), (id, id));
}

/// Guarantee: graceful-leave.
async fn leaving_node_is_removed_without_downing(net: Net) {
    let nodes = cluster(&net, 3).await;
    let mut updates = nodes[0].cluster().subscribe();
    assert_eq!(nodes[2].cluster().leave().await.unwrap(), StopCause::Left);
    let events = events_about(&mut updates, &nodes[2].unique_address()).await;
    assert_eq!(events, ["Leaving", "Exited", "Removed after Exiting"]);
    wait_all_up(&[&nodes[0], &nodes[1]]).await;
    assert_eq!(nodes[2].cluster().phase(), Phase::Stopped(StopCause::Left));
    // The node keeps running after leaving the cluster.
    assert!(nodes[2].resolve(nodes[0].path("/user/anyone")).is_ok());
    let again = nodes[2].cluster().join([nodes[0].address()]).await;
    let stopped = machine::JoinError::Stopped(StopCause::Left);
    assert_eq!(again, Err(JoinError::Refused(stopped)));
}

async fn shutdown_leaves_cluster_first(net: Net) {
    let nodes = cluster(&net, 3).await;
    let mut updates = nodes[0].cluster().subscribe();
    let report = nodes[1].shutdown(LONG).await;
    assert!(report.has_left && report.in_time, "{report:?}");
    let events = events_about(&mut updates, &nodes[1].unique_address()).await;
    assert_eq!(events, ["Leaving", "Exited", "Removed after Exiting"]);
    // `has_left` is also true for the last member, which has no peer to notify, and for a node that
    // never joined.
    let last = nodes[2].shutdown(LONG).await;
    let alone = fast_builder(&net).start().await.unwrap();
    assert!(last.has_left && nodes[0].shutdown(LONG).await.has_left);
    assert!(alone.shutdown(LONG).await.has_left);
}

async fn shutdown_with_zero_leave_timeout_reports_not_left(net: Net) {
    let mut settings = Settings::local();
    settings.cluster.leave_timeout = Duration::ZERO;
    let ada = fast_builder(&net).start().await.unwrap();
    let bob = fast_builder(&net).settings(settings).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
    let mut updates = ada.cluster().subscribe();
    assert!(!bob.shutdown(LONG).await.has_left);
    let node = next_event(&mut updates, |event| match event {
        ClusterEvent::Unreachable(member) => Some(member.node().clone()),
        _ => None,
    });
    assert_eq!(node.await, bob.unique_address());
}

async fn subscriber_tracks_state_from_snapshot_and_events(net: Net) {
    let ada = fast_builder(&net).start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    let mut updates = ada.cluster().subscribe();
    let mut known = BTreeMap::new();
    let bob = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    let cleo = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob, &cleo]).await;
    cleo.cluster().leave().await.unwrap();
    let gone = cleo.unique_address();
    let mut has_joined = false;
    while !has_joined || known.contains_key(&gone) || !is_all_up(&known) {
        apply_update(&mut known, within("an update", updates.next()).await.unwrap());
        has_joined |= known.contains_key(&gone);
    }
    let statuses = ada.cluster().members();
    let statuses = statuses.iter().map(|member| (member.node().clone(), member.status()));
    assert_eq!(known, statuses.collect());
}

async fn slow_subscriber_receives_missed_count_and_new_snapshot(net: Net) {
    let mut settings = Settings::local();
    settings.observe.stream_capacity = 2;
    let ada = fast_builder(&net).settings(settings).start().await.unwrap();
    let mut slow = ada.cluster().subscribe();
    let first = within("the snapshot", slow.next()).await;
    assert!(matches!(first, Some(ClusterUpdate::Snapshot { missed: 0, .. })), "{first:?}");
    let bob = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    let cleo = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob, &cleo]).await;
    let again = within("the next snapshot", slow.next()).await;
    let Some(ClusterUpdate::Snapshot { state, missed }) = again else { panic!("{again:?}") };
    assert!(missed > 2, "{missed}");
    assert_eq!(state.members(), ada.cluster().members());
}

async fn downed_node_rejoins_and_keeps_its_actors(net: Net) {
    let nodes = cluster(&net, 3).await;
    let before = nodes[2].unique_address();
    let mut updates = nodes[2].cluster().subscribe();
    let (mailbox, mut received) = collector::<Text>();
    let path = nodes[2].register("/user/ear", mailbox).unwrap();
    nodes[0].cluster().down(&nodes[2].address()).await.unwrap();
    assert_eq!(nodes[2].cluster().when_stopped().await, Ok(StopCause::Downed));
    let is_rejoin = |update: &ClusterUpdate| {
        matches!(update, ClusterUpdate::Event(ClusterEvent::Renewed { .. }))
    };
    while !updates.next().await.as_ref().is_some_and(is_rejoin) {}
    let next = updates.next().await;
    assert!(matches!(next, Some(ClusterUpdate::Snapshot { missed: 0, .. })), "{next:?}");
    let member = nodes[2].cluster().when_up().await.unwrap();
    assert_eq!(member.node(), &nodes[2].unique_address());
    assert_ne!(member.node(), &before);
    wait_all_up(&[&nodes[0], &nodes[1], &nodes[2]]).await;
    nodes[0].resolve(path).unwrap().tell(&Text("again".into())).unwrap();
    assert_eq!(received.next().await, Text("again".into()));
}

async fn downed_node_shuts_down_if_configured(net: Net) {
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::ShutDown;
    let mut nodes = cluster(&net, 2).await;
    let seed = nodes[0].address();
    nodes.push(fast_builder(&net).settings(settings).seeds([seed]).start().await.unwrap());
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    let mut events = nodes[2].events();
    nodes[0].cluster().down(&nodes[2].address()).await.unwrap();
    assert_eq!(nodes[2].cluster().when_stopped().await, Ok(StopCause::Downed));
    let reason = event(&mut events, |event| match event {
        NodeEvent::MembershipEnded { why: reason } => Some(reason),
        _ => None,
    });
    assert_eq!(reason.await, "Downed");
    let unused = net.unused_address();
    until("the node to shut down", || nodes[2].resolve(unused.path("/user/anyone")).is_err()).await;
    wait_all_up(&[&nodes[0], &nodes[1]]).await;
}

async fn downed_node_keeps_running_if_configured(net: Net) {
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::GoOn;
    let ada = fast_builder(&net).start().await.unwrap();
    let bob = fast_builder(&net).settings(settings).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
    ada.cluster().down(&bob.address()).await.unwrap();
    assert_eq!(bob.cluster().when_stopped().await, Ok(StopCause::Downed));
    wait_all_up(&[&ada]).await;
    assert!(bob.resolve(ada.path("/user/anyone")).is_ok());
    assert_eq!(bob.cluster().when_up().await, Err(UpError::Ended(StopCause::Downed)));
}

async fn members_see_each_others_profiles(net: Net) {
    let ada = fast_builder(&net).roles(["front"]).start().await.unwrap();
    let bob =
        fast_builder(&net).roles(["back", "store"]).app_version("1.2.3").data_centre("default");
    let bob = bob.seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
    let state = ada.cluster().state();
    let profile = state.member(&bob.unique_address()).unwrap().profile();
    assert_eq!(profile.roles().map(|role| role.as_str()).collect::<Vec<_>>(), ["back", "store"]);
    assert_eq!(profile.app_version().as_str(), "1.2.3");
    assert!(state.self_member().unwrap().profile().has_role("front"));
    let bad_role = fast_builder(&net).roles(["no spaces, please"]).start().await;
    assert!(matches!(bad_role, Err(StartError::Profile(_))), "{bad_role:?}");
    let many_roles = fast_builder(&net).roles((0..25).map(|n| format!("r{n}"))).start().await;
    assert!(matches!(many_roles, Err(StartError::Profile(_))), "{many_roles:?}");
    let mut settings = fast_settings();
    settings.gossip_interval = Duration::ZERO;
    let bad_interval = fast_builder(&net).cluster_settings(settings).start().await;
    assert!(matches!(bad_interval, Err(StartError::Cluster(_))), "{bad_interval:?}");
}

async fn explanation_names_the_unreachable_member(net: Net) {
    let nodes = cluster(&net, 3).await;
    let healthy = nodes[0].cluster().explain().await.unwrap();
    assert_eq!((healthy.members, healthy.accusations.len(), healthy.phase), (3, 0, Phase::Member));
    let [ada, bob, cleo] = <[Node; 3]>::try_from(nodes).unwrap();
    let mut updates = ada.cluster().subscribe();
    let gone = cleo.unique_address();
    drop(cleo);
    next_event(&mut updates, |event| matches!(event, ClusterEvent::Unreachable(_)).then_some(()))
        .await;
    let degraded = ada.cluster().explain().await.unwrap();
    assert_eq!(degraded.accusations[0].subject, gone);
    let diagnostic = single(&degraded.diagnostics(), Code::MemberUnreachable, gone.address());
    assert_eq!(degraded.diagnostics(), [diagnostic]);
    let text = degraded.to_string();
    assert!(text.contains(&ada.address().to_string()) && text.contains(gone.address().as_str()));
    drop(bob);
}

async fn invalid_cluster_requests_are_refused_with_reason(net: Net) {
    let ada = fast_builder(&net).standalone().start().await.unwrap();
    let cluster = ada.cluster();
    let no_member = ChangeRefused::Request(RequestError::NoMember);
    assert_eq!(cluster.leave().await, Err(no_member.clone()));
    assert_eq!(cluster.down(&ada.address()).await, Err(no_member));
    let none = cluster.join([] as [Address; 0]).await;
    assert_eq!(none, Err(JoinError::Refused(machine::JoinError::SeedCount { count: 0 })));
    assert!(matches!(cluster.join(["ada"]).await, Err(JoinError::Seed(SeedError::Address(_)))));
    cluster.join([ada.address()]).await.unwrap();
    let again = cluster.join([ada.address()]).await;
    assert_eq!(again, Err(JoinError::Refused(machine::JoinError::AlreadyMember)));
    let unused = net.unused_address();
    let address = unused.address.clone();
    let unknown = ChangeRefused::Request(RequestError::NotAMember { address: address.clone() });
    assert_eq!(cluster.down(&address).await, Err(unknown));

    struct NullGossipSink;
    impl GossipSink for NullGossipSink {
        fn receive(&self, _: &UniqueAddress, _: &[u8]) {}
    }
    let custom_gossip =
        fast_builder(&net).gossip(NullGossipSink).seeds([ada.address()]).start().await;
    assert!(matches!(custom_gossip, Err(StartError::NoMembership)), "{custom_gossip:?}");
    let custom_gossip = fast_builder(&net).gossip(NullGossipSink).start().await.unwrap();
    let joined = custom_gossip.cluster().join([ada.address()]).await;
    assert_eq!(joined, Err(JoinError::NoMembership(NoMembership)));
}

async fn dropping_node_ends_its_membership(net: Net) {
    let nodes = cluster(&net, 2).await;
    let [ada, bob] = <[Node; 2]>::try_from(nodes).unwrap();
    let cluster = bob.cluster();
    let mut updates = bob.cluster().subscribe();
    let waiting = tokio::spawn({
        let cluster = cluster.clone();
        async move { cluster.when_stopped().await }
    });
    drop(bob);
    assert_eq!(within("the waiter", waiting).await.unwrap(), Err(NoMembership));
    assert_eq!(cluster.explain().await, Err(NoMembership));
    while within("the end of the stream", updates.next()).await.is_some() {}
    // The last known state remains readable.
    assert_eq!(cluster.members().len(), 2);
    drop(ada);
}

#[tokio::test]
async fn seeds_may_be_host_names() {
    let ada = fast_builder_at("tcp://localhost:0").start().await.unwrap();
    assert_eq!(ada.address().host(), "localhost");
    let bob = fast_builder_at("tcp://127.0.0.1:0")
        .seeds([ada.address().endpoint()])
        .start()
        .await
        .unwrap();
    bob.cluster().when_up().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
}

/// Returns a node builder with the short cluster intervals of `fast_settings`.
fn fast_builder(net: &Net) -> NodeBuilder {
    net.builder().cluster_settings(fast_settings())
}

fn fast_builder_at(endpoint: &str) -> NodeBuilder {
    Net::Tcp.builder_at(endpoint).cluster_settings(fast_settings())
}

fn builder_for_system(net: &Net, system: &str) -> NodeBuilder {
    let builder =
        Node::builder(system).settings(Settings::local()).cluster_settings(fast_settings());
    match net {
        Net::Mem(network) => builder.listen("mem://other:0").transport(network.clone()),
        _ => builder.listen("tcp://127.0.0.1:0"),
    }
}

/// Returns settings with short intervals, but with enough tolerance that a busy machine does not
/// trigger the failure detector.
fn fast_settings() -> ClusterSettings {
    let ms = Duration::from_millis;
    let mut settings = ClusterSettings::local();
    (settings.gossip_interval, settings.leader_interval) = (ms(50), ms(50));
    settings.downing.stable_after = StableAfter::Fixed(ms(1_000));
    settings.join.seed_timeout = ms(500);
    settings
}

/// Starts standalone nodes, which join a cluster only on request.
async fn idle_nodes(net: &Net, count: usize) -> Vec<Node> {
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(fast_builder(net).standalone().start().await.unwrap());
    }
    nodes
}

/// Starts a cluster with the first node as the seed, and waits until all members are `Up`.
async fn cluster(net: &Net, count: usize) -> Vec<Node> {
    let mut nodes = vec![fast_builder(net).start().await.unwrap()];
    for _ in 1..count {
        let seed = nodes[0].address();
        nodes.push(fast_builder(net).seeds([seed]).start().await.unwrap());
    }
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

async fn restart(net: &Net, address: &Address, seeds: &[Address]) -> Node {
    net.restart_with(address, |builder| builder.cluster_settings(fast_settings()).seeds(seeds))
        .await
}

/// Waits until each node sees exactly these nodes as members, all `Up`.
async fn wait_all_up(nodes: &[&Node]) {
    let mut expected: Vec<UniqueAddress> = nodes.iter().map(|node| node.unique_address()).collect();
    expected.sort();
    let predicate = |state: &ClusterState| {
        let is_up = |member: &Member| member.status() == MemberStatus::Up;
        let nodes: Vec<_> = state.members().iter().map(|member| member.node().clone()).collect();
        nodes == expected && state.members().iter().all(is_up)
    };
    for node in nodes {
        wait_for_state(&node.cluster(), predicate).await;
    }
}

/// Waits until the cluster state satisfies `predicate`.
async fn wait_for_state(cluster: &Cluster, predicate: impl Fn(&ClusterState) -> bool) {
    let mut updates = cluster.subscribe();
    let reached = async {
        loop {
            assert!(updates.next().await.is_some(), "the node has stopped");
            if predicate(&cluster.state()) {
                return;
            }
        }
    };
    within(&format!("the state of {cluster:?} to change from {:?}", cluster.state()), reached)
        .await;
}

/// Skips cluster events until `pick` returns `Some`, and returns the value.
async fn next_event<T>(
    updates: &mut ClusterUpdates,
    pick: impl Fn(ClusterEvent) -> Option<T>,
) -> T {
    loop {
        match within("a cluster event", updates.next()).await {
            Some(ClusterUpdate::Event(event)) => {
                if let Some(picked) = pick(event) {
                    return picked;
                }
            }
            Some(_) => {}
            None => panic!("the node has stopped"),
        }
    }
}

/// Collects the names of the events about `node`, up to and including its removal.
async fn events_about(updates: &mut ClusterUpdates, node: &UniqueAddress) -> Vec<String> {
    let mut events: Vec<String> = Vec::new();
    while !events.last().is_some_and(|last| last.starts_with("Removed")) {
        let event_name = next_event(updates, |event| {
            let (member, name) = match event {
                ClusterEvent::Leaving(member) => (member, "Leaving".to_owned()),
                ClusterEvent::Exited(member) => (member, "Exited".to_owned()),
                ClusterEvent::Downed(member) => (member, "Downed".to_owned()),
                ClusterEvent::Unreachable(member) => (member, "Unreachable".to_owned()),
                ClusterEvent::Reachable(member) => (member, "Reachable".to_owned()),
                ClusterEvent::Removed { member, previous } => {
                    (member, format!("Removed after {previous}"))
                }
                _ => return None,
            };
            (member.node() == node).then_some(name)
        });
        events.push(event_name.await);
    }
    events
}

/// Applies an update to a subscriber's copy of the member statuses.
fn apply_update(known: &mut BTreeMap<UniqueAddress, MemberStatus>, update: ClusterUpdate) {
    match update {
        ClusterUpdate::Snapshot { state, missed } => {
            assert_eq!(missed, 0);
            let members = state.members().iter();
            *known = members.map(|member| (member.node().clone(), member.status())).collect();
        }
        ClusterUpdate::Event(event) => match event {
            ClusterEvent::Joined(member) => {
                let before = known.insert(member.node().clone(), member.status());
                assert_eq!(before, None);
            }
            ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member)
            | ClusterEvent::Leaving(member)
            | ClusterEvent::Exited(member)
            | ClusterEvent::Downed(member) => {
                let before = known.insert(member.node().clone(), member.status()).unwrap();
                assert!(before < member.status(), "{before} and then {member:?}");
            }
            ClusterEvent::Removed { member, previous } => {
                assert_eq!(known.remove(member.node()), Some(previous));
            }
            _ => {}
        },
        other => panic!("{other:?}"),
    }
}

fn is_all_up(known: &BTreeMap<UniqueAddress, MemberStatus>) -> bool {
    known.values().all(|status| *status == MemberStatus::Up)
}
