//! Tests of groups: sets of actors that every cluster member can address by a common name.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::group::{BroadcastError, Group, GroupChange, GroupError, RouteAskError, RouteError};
use tellwire::node::{AskError, Context, Handles, TellError};
use tellwire::path::ActorPath;
use tellwire::state::Members;
use tellwire::{Node, Settings};
use tokio::sync::mpsc;

use crate::common::members::{cluster, join};
use crate::common::{Doubled, LONG, Net, Text, ask_service, until, within};

/// Starts an actor that replies with its own path, and adds the actor to `group`.
fn worker(node: &Node, group: &str, name: &str) -> ActorPath {
    let path = format!("/user/{name}");
    let full_path = node.path(&path).unwrap();
    let reply = full_path.to_string();
    node.spawn_with(&path, reply, async |reply: &mut String, _: u32, cx: &mut Context| {
        cx.reply(reply)
    })
    .unwrap();
    node.group(group).join(&path).unwrap();
    full_path
}

async fn wait_for_members(group: &Group, members: &[&ActorPath]) {
    let mut members: Vec<_> = members.iter().map(|path| (*path).clone()).collect();
    members.sort();
    until("the members of the group", || group.members() == members).await;
}

/// Asks any member of the group, and returns the path of the member that replied.
async fn ask_path(group: &Group) -> String {
    group.ask_any(&1_u32, LONG).await.unwrap()
}

#[tokio::test]
async fn immediate_actor_restart_is_reported_as_left_and_joined() {
    let nodes = cluster(2).await;
    let mut changes = nodes[1].group("workers").changes();
    let path = worker(&nodes[0], "workers", "a");
    let mut next = async || within("a change", changes.next()).await.unwrap();
    assert_eq!(next().await, GroupChange::Joined(path.clone()));
    nodes[0].unregister("/user/a").unwrap();
    worker(&nodes[0], "workers", "a");
    assert_eq!(next().await, GroupChange::Left(path.clone()));
    assert_eq!(next().await, GroupChange::Joined(path));
}

/// Guarantee: group-view.
#[tokio::test]
async fn all_nodes_see_group_members_until_they_leave_or_stop() {
    let mut nodes = cluster(3).await;
    let groups: Vec<_> = nodes.iter().map(|node| node.group("workers")).collect();
    let mut changes = groups[2].changes();
    let paths: Vec<_> = nodes.iter().map(|node| worker(node, "workers", "a")).collect();
    for group in &groups {
        wait_for_members(group, &paths.iter().collect::<Vec<_>>()).await;
    }
    let mut joined = Vec::new();
    while joined.len() < 3 {
        joined.extend(within("a `Joined` change", changes.next()).await);
    }
    assert!(paths.iter().all(|path| joined.contains(&GroupChange::Joined(path.clone()))));
    // The first actor leaves the group, the second stops, and the third stops with its node.
    groups[0].leave("/user/a").unwrap().unwrap();
    assert!(groups[0].leave("/user/a").unwrap().is_none());
    for group in &groups {
        wait_for_members(group, &[&paths[1], &paths[2]]).await;
    }
    nodes[1].unregister("/user/a").unwrap();
    for group in &groups {
        wait_for_members(group, &[&paths[2]]).await;
    }
    let left = [
        within("a `Left` change", changes.next()).await,
        within("a `Left` change", changes.next()).await,
    ];
    assert!(paths[..2].iter().all(|path| left.contains(&Some(GroupChange::Left(path.clone())))));
    nodes.remove(2).shutdown(LONG).await;
    wait_for_members(&groups[0], &[]).await;
    assert_eq!(within("the stream to end", changes.next()).await, None);
    wait_for_members(&groups[1], &[]).await;
    // A new actor at the same path does not inherit the group membership.
    nodes[1].spawn("/user/a", async |_: u32, _: &mut Context| {}).unwrap();
    assert_eq!(groups[1].members(), []);
}

/// The marker type for actors started by [`worker`].
struct Worker;

impl Handles<u32> for Worker {
    type Reply = String;
}

#[tokio::test]
async fn typed_group_handle_reaches_same_members() {
    let node = Net::Tcp.node().await;
    let path = worker(&node, "workers", "a");
    let workers = node.group("workers").typed::<Worker>();
    assert_eq!(workers.ask_any(&1, LONG).await.unwrap(), path.to_string());
    let member = workers.member_for("key").unwrap();
    assert_eq!(member.ask(&1, LONG).await.unwrap(), path.to_string());
    workers.tell_any(&1).unwrap();
    workers.send_any(&1).await.unwrap();
    workers.tell_by("key", &1).unwrap();
    assert_eq!(workers.tell_all(&1), Ok(1));
    workers.untyped().leave("/user/a").unwrap();
    let error = workers.ask_any(&1, LONG).await.unwrap_err();
    assert!(!error.may_have_run(), "{error}");
}

#[tokio::test]
async fn group_routes_round_robin_by_key_and_to_all() {
    let nodes = cluster(2).await;
    let paths =
        [worker(&nodes[0], "g", "a"), worker(&nodes[0], "g", "b"), worker(&nodes[1], "g", "c")];
    let group = nodes[1].group("g");
    for group in [&group, &nodes[0].group("g")] {
        wait_for_members(group, &paths.iter().collect::<Vec<_>>()).await;
    }
    let mut counts = BTreeMap::new();
    for _ in 0..10 {
        // All handles of a group on the same node share the round-robin order.
        for group in [&group, &group.clone(), &nodes[1].group("g")] {
            *counts.entry(ask_path(group).await).or_insert(0) += 1;
        }
    }
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [10, 10, 10]);
    // A key maps to the same group member on every node.
    for key in 0..50 {
        let member =
            |node: &Node| node.group("g").member_for(&key.to_string()).unwrap().path().clone();
        assert_eq!(member(&nodes[0]), member(&nodes[1]));
    }
    let (inbox, mut received) = mpsc::channel::<Text>(10);
    let path = nodes[0].register::<Text, _>("/user/news", inbox).unwrap();
    nodes[0].group("news").join(&path).unwrap();
    let news = nodes[1].group("news");
    within("a subscriber", news.when_members(1)).await.unwrap();
    news.tell_any(&Text("any".into())).unwrap();
    news.tell_by("key", &Text("by".into())).unwrap();
    assert_eq!(news.tell_all(&Text("all".into())), Ok(1));
    for expected in ["any", "by", "all"] {
        assert_eq!(within("a message", received.recv()).await, Some(Text(expected.into())));
    }
}

#[tokio::test]
async fn slow_member_is_skipped_and_does_not_block_group() {
    let mut settings = Settings::local();
    (settings.inbound.mailbox_capacity, settings.inbound.max_window) = (4, 4);
    (settings.outbox.max_held_frames, settings.outbox.max_frames) = (4, 4);
    let node = Net::Tcp.builder().settings(settings).start().await.unwrap();
    let (fast, mut received) = mpsc::unbounded_channel();
    node.spawn("/user/slow", async |_: Text, _: &mut Context| std::future::pending::<()>().await)
        .unwrap();
    node.spawn_with(
        "/user/fast",
        fast,
        async |fast: &mut mpsc::UnboundedSender<String>, text: Text, _: &mut Context| {
            fast.send(text.0).unwrap();
        },
    )
    .unwrap();
    let group = node.group("g");
    group.join("/user/slow").unwrap();
    group.join("/user/fast").unwrap();
    // The slow actor is sent only its initial credit of 256 messages, plus the messages that the
    // sender holds back. The fast actor receives the rest.
    for number in 0..2_000 {
        within("outbox capacity", group.send_any(&Text(number.to_string()))).await.unwrap();
    }
    for _ in 0..1_500 {
        within("a message at the fast actor", received.recv()).await.unwrap();
    }
    let mut refused = None;
    for _ in 0..200 {
        match group.tell_all(&Text("all".into())) {
            Ok(count) => assert_eq!(count, 2),
            Err(error) => refused = Some(error),
        }
        tokio::task::yield_now().await;
    }
    let BroadcastError { told, refused, .. } =
        refused.expect("the slow actor's queue should be full");
    assert!(told <= 1 && refused.contains(&(node.path("/user/slow").unwrap(), TellError::Full)));
}

#[tokio::test]
async fn lost_ask_is_retried_only_with_repeat_lost_asks() {
    let nodes = cluster(3).await;
    let (ask_sender, mut asks) = mpsc::unbounded_channel::<()>();
    for node in &nodes[1..] {
        // These actors never reply.
        let ask_sender = ask_sender.clone();
        node.spawn_with(
            "/user/a",
            ask_sender,
            async |ask_sender: &mut mpsc::UnboundedSender<()>, _: u32, cx: &mut Context| {
                let _reply = cx.take_reply();
                ask_sender.send(()).unwrap();
                std::future::pending::<()>().await;
            },
        )
        .unwrap();
        node.group("g").join("/user/a").unwrap();
    }
    let group = nodes[0].group("g");
    within("both members", group.when_members(2)).await.unwrap();
    let ask = |group: Group| async move { group.ask_any::<_, String>(&1_u32, LONG).await };
    let once = tokio::spawn(ask(group.clone()));
    let retried = tokio::spawn(ask(group.clone().repeat_lost_asks()));
    within("both asks", async { (asks.recv().await, asks.recv().await) }).await;
    let helper = worker(&nodes[0], "g", "helper");
    for node in &nodes[1..] {
        node.shutdown(Duration::ZERO).await;
    }
    let error = once.await.unwrap().unwrap_err();
    assert!(matches!(error, RouteAskError::Ask(AskError::Failed(_))), "{error}");
    assert_eq!(retried.await.unwrap().unwrap(), helper.to_string());
}

#[tokio::test]
async fn retried_ask_refused_by_next_member_reports_may_have_run() {
    let nodes = cluster(2).await;
    let (ask_sender, mut asks) = mpsc::unbounded_channel::<()>();
    let never_replies =
        async |ask_sender: &mut mpsc::UnboundedSender<()>, _: u32, cx: &mut Context| {
            let _reply = cx.take_reply();
            ask_sender.send(()).unwrap();
            std::future::pending::<()>().await;
        };
    nodes[1].spawn_with("/user/a", ask_sender, never_replies).unwrap();
    nodes[1].group("g").join("/user/a").unwrap();
    let group = nodes[0].group("g").repeat_lost_asks();
    within("the member", group.when_members(1)).await.unwrap();
    let asking = tokio::spawn(async move { group.ask_any::<_, String>(&1_u32, LONG).await });
    within("the ask", asks.recv()).await;
    nodes[0].spawn("/user/texts", async |_: Text, _: &mut Context| {}).unwrap();
    nodes[0].group("g").join("/user/texts").unwrap();
    nodes[1].shutdown(Duration::ZERO).await;
    let error = within("the ask to fail", asking).await.unwrap().unwrap_err();
    assert!(error.may_have_run(), "{error}");
}

#[tokio::test]
async fn group_is_filtered_by_role_and_data_centre() {
    let first = Net::Tcp.builder().roles(["web", "gpu"]).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let second = Net::Tcp.builder().seeds([first.address()]).roles(["web"]).data_centre("north");
    let second = second.start().await.unwrap();
    within("a member", second.cluster().when_up()).await.unwrap();
    let one = worker(&first, "g", "a");
    let other = worker(&second, "g", "b");
    let group = second.group("g");
    wait_for_members(&group, &[&one, &other]).await;
    assert_eq!(group.clone().role("web").members().len(), 2);
    assert_eq!(group.clone().role("web").role("gpu").members(), [one]);
    assert_eq!(group.clone().data_centre("north").members(), [other]);
    assert_eq!(group.role("none").members(), []);
}

#[tokio::test]
async fn rejoining_node_announces_only_its_current_actors() {
    let nodes = cluster(2).await;
    let third = join(&nodes[0]).await;
    let address = third.address();
    let path = worker(&third, "g", "a");
    let group = nodes[0].group("g");
    wait_for_members(&group, &[&path]).await;
    drop(third);
    let restarted =
        Net::Tcp.restart_with(&address, |builder| builder.seeds([nodes[0].address()])).await;
    within("a member", restarted.cluster().when_up()).await.unwrap();
    wait_for_members(&group, &[]).await;
    assert_eq!(worker(&restarted, "g", "a"), path);
    wait_for_members(&group, &[&path]).await;
    assert_eq!(ask_path(&group).await, path.to_string());
    // After being downed, the node rejoins and announces its group members again.
    nodes[1].cluster().down(&address).await.unwrap();
    wait_for_members(&group, &[]).await;
    wait_for_members(&group, &[&path]).await;
    assert_eq!(ask_path(&group).await, path.to_string());
}

#[tokio::test]
async fn misuse_returns_specific_errors() {
    let nodes = cluster(2).await;
    let group = nodes[0].group("g");
    let elsewhere = worker(&nodes[1], "other", "a");
    assert_eq!(group.join(&elsewhere).unwrap_err(), GroupError::NotLocal { path: elsewhere });
    let unknown: ActorPath = "/user/nobody".parse().unwrap();
    assert_eq!(group.join(&unknown).unwrap_err(), GroupError::NotRegistered { path: unknown });
    assert!(matches!(group.join("user"), Err(GroupError::Path(_))));
    worker(&nodes[0], "x", "a");
    for (name, length) in [(String::new(), 0), ("x".repeat(513), 513)] {
        let error = nodes[0].group(&name).join("/user/a").unwrap_err();
        assert_eq!(error, GroupError::Name { length });
    }
    let name = "g".to_owned();
    let only = String::new();
    let empty = RouteError::Empty { group: name.clone(), only: only.clone() };
    assert_eq!(group.tell_any(&1_u32), Err(empty.clone()));
    assert_eq!(group.tell_by("k", &1_u32), Err(empty));
    assert_eq!(group.tell_all(&1_u32), Ok(0));
    let result = group.ask_any::<_, Doubled>(&1_u32, LONG).await;
    assert_eq!(result, Err(RouteAskError::Empty { group: name, only }));
    let error = nodes[0].group("x").role("gpu").role("new").tell_any(&1_u32).unwrap_err();
    let expected = "the group `x` has no members with the role `gpu` and the role `new`";
    assert_eq!(error.to_string(), expected);
    // If every member refuses the ask, the error carries the reason.
    let refused = nodes[0].group("x").ask_any::<_, Doubled>(&Text(String::new()), LONG).await;
    assert_eq!(refused, Err(RouteAskError::Ask(AskError::Failed(Reason::NotAccepted))));
    let write = nodes[0].group("y").join("/user/a").unwrap();
    assert_eq!(write.reached(Members::All, LONG).await.unwrap().members.len(), 2);
    nodes[0].shutdown(LONG).await;
    assert!(matches!(group.join("/user/a"), Err(GroupError::NotRegistered { .. })));
    assert_eq!(group.when_members(1).await, Err(GroupError::Stopped));
}

#[tokio::test]
async fn node_removes_any_number_of_forged_entries_about_its_actors() {
    // Exceeds the number of changed entries that the group service records between two polls.
    const FORGED_ENTRIES: usize = 20_000;
    let nodes = cluster(2).await;
    let group = nodes[0].group("ghosts");
    let address = nodes[0].unique_address();
    let membership = (address.uid().get(), Some(7_u64));
    let membership =
        bincode::serde::encode_to_vec(membership, bincode::config::standard()).unwrap();
    let entry = |number| {
        let content = (0_u8, "bincode:tellwire.v1.Seated", &membership);
        ("\0group/ghosts", format!("{}/user/{number}", address.address()), 1_u64, content)
    };
    let update = (0_u8, (0..FORGED_ENTRIES).map(entry).collect::<Vec<_>>());
    let observer = group.clone();
    let observer = tokio::spawn(async move { observer.when_members(1).await.map(|_| ()) });
    let result = ask_service((&nodes[1], &nodes[0]), ("state", "State"), &update, LONG).await;
    assert_eq!(
        result,
        Err(AskError::Failed(Reason::NoReply)),
        "the update is a tell and gets no reply"
    );
    assert_eq!(within("a forged member", observer).await.unwrap(), Ok(()));
    until("the forged members to be removed", || group.members().is_empty()).await;
}
