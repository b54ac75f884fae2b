//! Tests of leaving a partitioned cluster, and of the resulting shutdown reports and diagnostics.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::event::StopCause;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::MemberStatus;
use tellwire::node::cluster::UpError;
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::{Preset, WhenDowned};
use tellwire::testkit::Network;
use tellwire::{Node, Settings};
use tokio::time::sleep;

#[cfg(feature = "admin")]
use crate::diagnostics::reported;
use crate::diagnostics::{assert_mentions, expect_one, explained, summary};

/// Starts a cluster with LAN timeouts, so that a lost member stays unreachable for a while before
/// being downed.
async fn cluster(size: usize, when_downed: WhenDowned) -> Network {
    let lan = move |_, builder: NodeBuilder| {
        let mut settings = Settings::lan();
        settings.cluster.when_downed = when_downed;
        #[cfg(feature = "admin")]
        let builder = builder.admin(tellwire::node::Peers::Any);
        builder.preset(Preset::Lan).settings(settings)
    };
    let network = Network::builder(size).seeds([0, 1]).each(lan).start().await.unwrap();
    network.members().all_up(size).await;
    network
}

/// Isolates the last node, and waits until the first node sees the last node as unreachable.
async fn isolate_last_node(network: &Network) {
    let last = network.size() - 1;
    let first = network.node(0).unwrap();
    let lost = network.node(last).unwrap().unique_address();
    network.isolate(last).unwrap();
    until(|| first.cluster().state().unreachable().contains(&lost)).await;
}

async fn until(mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), polling).await.unwrap();
}

/// Asserts that `node` has stopped with `cause`, and has not rejoined after far longer than a
/// rejoin takes.
async fn assert_stays_out(node: &Node, cause: StopCause) {
    let before = node.unique_address();
    assert_eq!(node.cluster().when_up().await, Err(UpError::Ended(cause)));
    sleep(Duration::from_secs(60)).await;
    assert_eq!((node.cluster().phase(), node.unique_address()), (Phase::Stopped(cause), before));
}

#[tokio::test(start_paused = true)]
async fn node_downed_while_leaving_does_not_rejoin() {
    let network = cluster(4, WhenDowned::Rejoin).await;
    let ada = network.node(0).unwrap();
    let bob = network.node(1).unwrap();
    // No member can finish leaving while another member is unreachable.
    isolate_last_node(&network).await;
    let leaving = tokio::spawn({
        let cluster = bob.cluster();
        async move { cluster.leave().await }
    });
    let is_leaving = |node: &Node| {
        let member = node.cluster().state().member(&bob.unique_address()).cloned();
        member.is_some_and(|member| member.status() == MemberStatus::Leaving)
    };
    until(|| is_leaving(&ada)).await;
    ada.cluster().down(&bob.address()).await.unwrap();
    assert_eq!(leaving.await.unwrap(), Ok(StopCause::Downed));
    assert_stays_out(&bob, StopCause::Downed).await;
}

#[tokio::test(start_paused = true)]
async fn node_told_to_leave_after_downing_does_not_rejoin() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let ada = network.node(0).unwrap();
    let bob = network.node(1).unwrap();
    ada.cluster().down(&bob.address()).await.unwrap();
    assert_eq!(bob.cluster().when_stopped().await, Ok(StopCause::Downed));
    assert_eq!(bob.cluster().leave().await, Ok(StopCause::Downed));
    assert_stays_out(&bob, StopCause::Downed).await;
}

#[tokio::test(start_paused = true)]
async fn node_does_not_rejoin_during_shutdown() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let ada = network.node(0).unwrap();
    let bob = network.node(1).unwrap();
    let slow = async |_: u32, _: &mut Context| sleep(Duration::from_secs(20)).await;
    let slow = bob.spawn("/user/slow", slow).unwrap();
    ada.resolve(slow.path().clone()).unwrap().tell(&7_u32).unwrap();
    until(|| bob.stats().delivered == 1).await;
    let before = bob.unique_address();
    ada.cluster().down(&bob.address()).await.unwrap();
    assert_eq!(bob.cluster().when_stopped().await, Ok(StopCause::Downed));
    let report = bob.shutdown(Duration::from_secs(60)).await;
    assert_eq!((report.unhandled, bob.unique_address()), (0, before));
    // The node learned of its downing from a member, so the cluster knows of the departure.
    assert!(report.has_left, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn isolated_node_does_not_report_that_it_left() {
    for when_downed in [WhenDowned::GoOn, WhenDowned::Rejoin] {
        let network = cluster(3, when_downed).await;
        let cleo = network.node(2).unwrap();
        isolate_last_node(&network).await;
        assert_eq!(cleo.cluster().when_stopped().await, Ok(StopCause::Downed));
        let report = cleo.shutdown(Duration::from_secs(30)).await;
        assert!(!report.has_left && !report.is_clean(), "{when_downed:?}: {report:?}");
        // A second call returns the same report.
        assert_eq!(cleo.shutdown(Duration::from_secs(30)).await, report);
    }
}

#[tokio::test(start_paused = true)]
async fn rejoining_node_shuts_down_cleanly() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let cleo = network.node(2).unwrap();
    let before = cleo.unique_address();
    isolate_last_node(&network).await;
    until(|| cleo.unique_address() != before && cleo.cluster().phase() == Phase::Joining).await;
    let report = cleo.shutdown(Duration::from_secs(30)).await;
    assert!(report.is_clean(), "{report}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_drains_actors_despite_unreachable_member() {
    for (deadline, has_left) in [(10, false), (60, true)] {
        let network = cluster(3, WhenDowned::Rejoin).await;
        let ada = network.node(0).unwrap();
        let bob = network.node(1).unwrap();
        let slow = async |_: u32, _: &mut Context| sleep(Duration::from_millis(100)).await;
        let slow = bob.spawn("/user/slow", slow).unwrap();
        let slow = ada.resolve(slow.path().clone()).unwrap();
        isolate_last_node(&network).await;
        // Keep a constant backlog of twenty messages.
        for number in 0..20_u32 {
            slow.tell(&number).unwrap();
        }
        let sender = tokio::spawn({
            let ada = ada.clone();
            let bob = bob.unique_address();
            async move {
                while ada.stats().refused_by_peers.is_empty() {
                    slow.tell(&0_u32).unwrap();
                    sleep(Duration::from_millis(100)).await;
                }
                ada.cluster().state().member(&bob).map(|member| member.status())
            }
        });
        let report = bob.shutdown(Duration::from_secs(deadline)).await;
        assert_eq!((report.unhandled, report.has_left), (0, has_left), "{report:?}");
        // The node refuses no message before the other members know that it is leaving.
        assert_eq!(sender.await.unwrap(), Some(MemberStatus::Leaving));
    }
}

#[tokio::test(start_paused = true)]
async fn removed_node_learns_of_removal_from_newer_member() {
    let mut settings = ClusterSettings::local();
    // The isolated node makes no downing decision, as if its process were paused.
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
    let undecided = move |_, builder: NodeBuilder| builder.cluster_settings(settings.clone());
    let network = Network::builder(3).seeds([0, 1]).each(undecided).start().await.unwrap();
    network.members().all_up(3).await;
    let first = network.node(0).unwrap();
    let paused = network.node(2).unwrap();
    let old_incarnation = paused.unique_address();
    isolate_last_node(&network).await;
    first.cluster().down(&paused.address()).await.unwrap();
    until(|| first.cluster().members().len() == 2).await;
    network.node(1).unwrap().shutdown(Duration::from_secs(30)).await;
    let newcomer = network.restart(1).await.unwrap();
    let joined = newcomer.cluster().when_up().await.unwrap();
    first.shutdown(Duration::from_secs(30)).await;
    network.recover();
    until(|| paused.unique_address() != old_incarnation && newcomer.cluster().members().len() == 2)
        .await;
    assert_eq!(&newcomer.unique_address(), joined.node());
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_node_drops_downed_members_from_members_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("members");
    let node_file = file.clone();
    let configure = move |node, builder: NodeBuilder| match node {
        1 => builder.preset(Preset::Local).members_file(&node_file),
        _ => builder.preset(Preset::Local),
    };
    let network = Network::builder(3).seeds([0]).each(configure).start().await.unwrap();
    network.members().all_up(3).await;
    let listed = || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        text.lines().filter(|line| !line.starts_with('#')).count()
    };
    until(|| listed() == 3).await;
    isolate_last_node(&network).await;
    assert_eq!(network.node(1).unwrap().cluster().leave().await, Ok(StopCause::Left));
    until(|| listed() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn rejoining_node_names_linked_member_that_does_not_answer() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let [ada, bob] = [0, 1].map(|node| network.node(node).unwrap());
    network.split(&[&[0], &[1], &[2]]).unwrap();
    assert_eq!(ada.cluster().leave().await, Ok(StopCause::Downed));
    network.recover();
    network.isolate(2).unwrap();
    sleep(Duration::from_secs(30)).await;
    let all = explained(&bob).await;
    let not_joined = expect_one(&all, Code::NodeNotJoined, bob.address().as_str());
    assert_mentions(not_joined, &format!("{}: connected, but no answer", ada.address()));
}

#[tokio::test(start_paused = true)]
async fn joining_node_names_linked_seed_that_does_not_answer() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    network.node(0).unwrap().cluster().leave().await.unwrap();
    network.crash(2).await.unwrap();
    let bob = network.restart(1).await.unwrap();
    sleep(Duration::from_secs(30)).await;
    let all = explained(&bob).await;
    let not_joined = expect_one(&all, Code::NodeNotJoined, bob.address().as_str());
    assert_mentions(
        not_joined,
        &format!("{}: connected, but no answer", network.address(0).unwrap()),
    );
}

#[tokio::test(start_paused = true)]
async fn rejoining_node_does_not_wait_for_seed_that_left() {
    let network = cluster(6, WhenDowned::Rejoin).await;
    assert_eq!(network.node(0).unwrap().cluster().leave().await, Ok(StopCause::Left));
    let waiting = network.node(1).unwrap();
    until(|| waiting.cluster().members().len() == 5).await;
    for node in 3..6 {
        network.crash(node).await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    let explanation = waiting.cluster().explain().await.unwrap();
    let lost = [3, 4, 5].map(|node| network.address(node).unwrap().to_string()).join(", ");
    let all = explanation.diagnostics();
    assert_eq!(summary(&all), [(Code::NodeNotJoined, waiting.address().as_str())]);
    for text in [all[0].to_string(), explanation.to_string()] {
        assert!(text.contains(&format!("3 ({lost})")), "{text}");
    }
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn downed_members_that_then_leave_share_one_line() {
    let network = cluster(5, WhenDowned::Rejoin).await;
    let first = network.node(0).unwrap();
    // Node 3 is told to leave before rejoining as a new incarnation, and node 4 afterwards.
    for (node, rejoins) in [(3, false), (4, true)] {
        let node = network.node(node).unwrap();
        let cluster = node.cluster();
        let before = node.unique_address();
        first.cluster().down(&node.address()).await.unwrap();
        cluster.when_stopped().await.unwrap();
        until(|| !rejoins || node.unique_address() != before).await;
        cluster.leave().await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    let all = reported(&first).await;
    let downed = [3, 4].map(|node| network.address(node).unwrap());
    assert_eq!(summary(&all), downed.each_ref().map(|node| (Code::MemberDowned, node.as_str())));
    assert_eq!(tellwire::diagnostic::lines(&all).len(), 1, "{all:#?}");
    for problem in &all {
        assert_mentions(problem, "(the process is running");
    }
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn rejoined_node_reports_only_members_that_the_cluster_downed() {
    let network = cluster(6, WhenDowned::Rejoin).await;
    let isolated = network.node(4).unwrap();
    let left = network.node(1).unwrap();
    network.crash(5).await.unwrap();
    until(|| isolated.cluster().members().len() == 5).await;
    network.isolate(4).unwrap();
    sleep(Duration::from_secs(6)).await;
    isolated.cluster().down(&left.address()).await.unwrap();
    until(|| left.cluster().members().len() == 4).await;
    assert!(left.shutdown(Duration::from_secs(60)).await.has_left);
    until(|| network.node(0).unwrap().cluster().members().len() == 3).await;
    network.recover();
    sleep(Duration::from_secs(60)).await;
    let crashed = network.address(5).unwrap();
    assert_eq!(summary(&reported(&isolated).await), [(Code::MemberDowned, crashed.as_str())]);
}

#[tokio::test(start_paused = true)]
async fn cut_between_two_members_is_one_diagnostic_that_names_both() {
    let network = cluster(5, WhenDowned::Rejoin).await;
    network.cut(1, 2).unwrap();
    until(|| network.node(0).unwrap().cluster().state().unreachable().len() == 2).await;
    sleep(Duration::from_secs(3)).await;
    let [one, other] = [1, 2].map(|node| network.address(node).unwrap());
    for node in network.nodes() {
        let all = explained(&node).await;
        assert_eq!(summary(&all), [(Code::MemberUnreachable, one.as_str())]);
        assert_mentions(&all[0], &format!("reach {other}"));
    }
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn restarted_node_that_awaits_removal_is_reported_by_both_sides() {
    let network = cluster(5, WhenDowned::Rejoin).await;
    isolate_last_node(&network).await;
    network.crash(3).await.unwrap();
    network.restart(3).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let restarted = network.address(3).unwrap();
    let member_view = reported(&network.node(0).unwrap()).await;
    let downed = expect_one(&member_view, Code::MemberDowned, restarted.as_str());
    assert_mentions(downed, "(the process is running");
    let restarted_view = reported(&network.node(3).unwrap()).await;
    assert_mentions(
        expect_one(&restarted_view, Code::NodeNotJoined, restarted.as_str()),
        "first remove",
    );
}

/// The other cluster's greeting is addressed to the node's former incarnation, and the new
/// incarnation answers the greeting.
#[tokio::test(start_paused = true)]
async fn communicating_clusters_do_not_merge_after_quick_restart() {
    let network = Network::builder(3).start().await.unwrap();
    let hub = network.node(0).unwrap();
    let hub_address = network.address(0).unwrap();
    for node in [0, 1] {
        network.node(node).unwrap().cluster().join([&hub_address]).await.unwrap();
    }
    hub.spawn("/user/ear", async |_: u64, _: &mut Context| {}).unwrap();
    for _ in 0..3 {
        let site = network.node(2).unwrap();
        site.cluster().join([site.address()]).await.unwrap();
        site.resolve(hub.path("/user/ear").unwrap()).unwrap().tell(&1_u64).unwrap();
        sleep(Duration::from_millis(1_500)).await;
        network.crash(2).await.unwrap();
        let site = network.restart(2).await.unwrap();
        site.cluster().join([site.address()]).await.unwrap();
        site.resolve(hub.path("/user/ear").unwrap()).unwrap().tell(&2_u64).unwrap();
        sleep(Duration::from_secs(120)).await;
        assert_eq!([&hub, &site].map(|node| node.cluster().members().len()), [2, 1]);
        network.crash(2).await.unwrap();
        sleep(Duration::from_secs(120)).await;
        network.restart(2).await.unwrap();
    }
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn member_downed_while_leaving_is_not_reported() {
    let network = cluster(5, WhenDowned::Rejoin).await;
    let [ada, bob] = [0, 1].map(|node| network.node(node).unwrap());
    // No member can finish leaving while another member is unreachable.
    isolate_last_node(&network).await;
    let cluster = bob.cluster();
    let address = bob.address();
    tokio::spawn(async move { cluster.leave().await });
    until(|| ada.cluster().members().iter().any(|member| member.status() == MemberStatus::Leaving))
        .await;
    for dead in [&address, &network.address(4).unwrap()] {
        ada.cluster().down(dead).await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    let lost = network.address(4).unwrap();
    assert_eq!(summary(&reported(&ada).await), [(Code::MemberDowned, lost.as_str())]);
}

#[tokio::test(start_paused = true)]
async fn join_error_on_rejoining_node_does_not_suggest_restart() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let first = network.node(0).unwrap();
    let last = network.node(2).unwrap();
    let before = last.unique_address();
    first.cluster().down(&last.address()).await.unwrap();
    let mut errors = Vec::new();
    while last.unique_address() == before {
        errors.push(
            last.cluster().join([first.address()]).await.err().map(|error| error.to_string()),
        );
        sleep(Duration::from_millis(10)).await;
    }
    let mentions = |needle| errors.iter().flatten().any(|error| error.contains(needle));
    assert!(mentions("rejoin its cluster automatically") && !mentions("restart"), "{errors:?}");
}

#[tokio::test(start_paused = true)]
async fn later_member_does_not_report_departed_seed_as_silent() {
    let network = cluster(4, WhenDowned::Rejoin).await;
    network.node(1).unwrap().cluster().leave().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert!(network.node(3).unwrap().shutdown(Duration::from_secs(30)).await.has_left);
    let later = network.restart(3).await.unwrap();
    later.cluster().when_up().await.unwrap();
    for _ in 0..20 {
        sleep(Duration::from_secs(3)).await;
        assert_eq!(later.cluster().explain().await.unwrap().unheard, []);
    }
}

#[tokio::test(start_paused = true)]
async fn newcomer_that_leaves_before_all_know_it_blocks_no_member() {
    let network = cluster(5, WhenDowned::Rejoin).await;
    assert!(network.node(4).unwrap().shutdown(Duration::from_secs(30)).await.has_left);
    sleep(Duration::from_secs(10)).await;
    for other in 1..4 {
        network.cut(0, other).unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let newcomer = network.restart(4).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    newcomer.cluster().leave().await.unwrap();
    network.recover();
    for node in 0..4 {
        let cluster = network.node(node).unwrap().cluster();
        let is_up = |member: &tellwire::membership::Member| member.status() == MemberStatus::Up;
        until(|| cluster.members().len() == 4 && cluster.members().iter().all(is_up)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn internal_messages_to_lost_member_do_not_count_as_unflushed() {
    for lost in 0..3 {
        let network = cluster(3, WhenDowned::Rejoin).await;
        let nodes = network.nodes();
        let start = |node: &Node| {
            let till = |node: &Node, run: tellwire::singleton::Run| {
                node.spawn(run.path, async |_: u64, _: &mut Context| {})
            };
            node.singleton_with("till", till).start().unwrap()
        };
        let _tills: Vec<_> = nodes.iter().map(start).collect();
        until(|| nodes.iter().all(|node| node.group("till").members().len() == 1)).await;
        let survivors: Vec<_> =
            (0..3).filter(|index| *index != lost).map(|index| &nodes[index]).collect();
        #[cfg(feature = "admin")]
        for node in &survivors {
            let admin = tellwire::admin::Admin::new(&nodes[lost], &node.address()).unwrap();
            admin.ping().await.unwrap();
        }
        network.isolate(lost).unwrap();
        let deadline = Duration::from_secs(30);
        let reports =
            tokio::join!(survivors[0].shutdown(deadline), survivors[1].shutdown(deadline));
        assert_eq!((reports.0.unflushed, reports.1.unflushed), (0, 0), "{lost}");
        assert!(survivors.iter().all(|node| node.stats().dead_letters.is_empty()), "{lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn cut_between_two_members_removes_the_one_that_is_leaving() {
    for (leavers, after) in [(&[0][..], 7), (&[0, 2], 7), (&[0, 2], 10)] {
        let network = cluster(3, WhenDowned::Rejoin).await;
        let nodes = network.nodes();
        let before = nodes[1].unique_address();
        network.cut(0, 1).unwrap();
        sleep(Duration::from_secs(after)).await;
        let shutdowns = Vec::from_iter(leavers.iter().map(|leaver| {
            let node = nodes[*leaver].clone();
            tokio::spawn(async move { node.shutdown(Duration::from_secs(30)).await })
        }));
        for shutdown in shutdowns {
            // Node 0 can learn of its removal only from node 2.
            assert!(shutdown.await.unwrap().has_left || leavers.contains(&2));
        }
        assert_eq!(
            (nodes[1].cluster().phase(), nodes[1].unique_address()),
            (Phase::Member, before)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_reaches_no_member_does_not_report_partial_reachability() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let last = network.node(1).unwrap().cluster();
    network.crash(0).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    // With its file, the restarted node would form the next cluster.
    network.crash(2).await.unwrap();
    network.delete_members_file(2).unwrap();
    network.restart(2).await.unwrap();
    for _ in 0..40 {
        sleep(Duration::from_secs(1)).await;
        let explanation = last.explain().await.unwrap().to_string();
        assert!(!explanation.contains("joins once it also reaches"), "{explanation}");
    }
    assert_eq!(last.phase(), Phase::Joining);
}

#[tokio::test(start_paused = true)]
async fn join_refusal_is_cleared_when_the_refused_node_stops() {
    let each = |number, node: NodeBuilder| node.preset([Preset::Lan, Preset::Wan][number / 2]);
    let network = Network::builder(3).seeds([0]).each(each).start().await.unwrap();
    let seed = network.node(0).unwrap();
    sleep(Duration::from_secs(10)).await;
    let refused = network.address(2).unwrap();
    expect_one(&explained(&seed).await, Code::MemberJoinRefused, refused.as_str());
    network.node(2).unwrap().shutdown(Duration::from_secs(5)).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(explained(&seed).await, []);
}

#[tokio::test(start_paused = true)]
async fn shutdown_meets_deadline_when_every_phase_times_out() {
    let network = cluster(3, WhenDowned::Rejoin).await;
    let node = network.node(0).unwrap();
    let slow = async |_: u32, _: &mut Context| sleep(Duration::from_secs(60)).await;
    node.spawn("/user/slow", slow).unwrap();
    for n in 0..3_u32 {
        node.resolve("/user/slow").unwrap().tell(&n).unwrap();
    }
    network.isolate(0).unwrap();
    node.state::<u32>("stock").set("apples", &1).unwrap();
    // The clock is paused, so the elapsed time measures only the waits.
    let started_at = tokio::time::Instant::now();
    let deadline = Duration::from_secs(5);
    let report = node.shutdown(deadline).await;
    assert!(
        started_at.elapsed() <= deadline + Duration::from_millis(110),
        "{:?}",
        started_at.elapsed()
    );
    assert!(report.unhandled >= 2, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_replicates_state_to_live_member_despite_stalled_ones() {
    let without_replication = |_, builder: NodeBuilder| {
        let builder = builder.preset(Preset::Lan).setting("state.push_to", "members=0").unwrap();
        builder.setting("state.gossip_interval", "1h").unwrap()
    };
    for recipient in 1..4 {
        let network = Network::builder(4).seeds([0]).each(without_replication);
        let network = network.start().await.unwrap();
        network.members().all_up(4).await;
        for stalled in (1..4).filter(|index| *index != recipient) {
            network.isolate(stalled).unwrap();
        }
        let [node, recipient] = [0, recipient].map(|index| network.node(index).unwrap());
        node.state::<u32>("stock").set("apples", &1).unwrap();
        node.shutdown(Duration::from_secs(1)).await;
        assert_eq!(recipient.state::<u32>("stock").entries().count(), 1, "{}", recipient.address());
    }
}
