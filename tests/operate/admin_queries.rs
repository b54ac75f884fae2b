//! Tests of admin query forwarding, and of the per-caller limit on pending queries.

use std::time::Duration;

use tellwire::Node;
use tellwire::admin::{Admin, AdminError};
use tellwire::node::Peers;
use tellwire::testkit::proxy::Cut;
use tokio::task::JoinSet;

use crate::Shop;
use crate::common::{until, within};
use crate::root_causes::{client, manual_downing};

async fn lone_node() -> Node {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    builder.start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_commands_are_forwarded_only_to_members() {
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    let non_member = lone_node().await;
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    let forwarded = admin.of(&non_member.address());
    let answers = [forwarded.ping().await.map(drop), forwarded.join([non_member.address()]).await];
    for answer in answers {
        let refused = answer.unwrap_err();
        assert!(matches!(refused, AdminError::Refused { .. }), "{refused}");
        assert!(refused.to_string().contains("is not a member"), "{refused}");
    }
    let links = shop.nodes[0].associations();
    assert!(
        !links.iter().any(|link| link.address == non_member.address()),
        "the non-member was dialled"
    );
    assert!(non_member.cluster().members().is_empty());

    // Queries are forwarded to members, including unreachable members.
    let member = admin.of(&shop.nodes[1].address());
    member.ping().await.unwrap();
    shop.mesh.split(&[1], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("the member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    let error = member.ping().await.unwrap_err().to_string();
    assert!(!error.contains("not a member") && !error.contains("no longer a member"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_queries_of_one_caller_do_not_block_others() {
    let node = lone_node().await;
    let greedy = client().await;
    let operator = client().await;
    let [greedy, operator] =
        [&greedy, &operator].map(|caller| Admin::new(caller, &node.address()).unwrap());
    let last = greedy.events(None, Duration::ZERO).await.unwrap().last;
    let mut waiting = JoinSet::new();
    for _ in 0..2_000 {
        let greedy = greedy.clone();
        waiting.spawn(async move { greedy.events(Some(last), Duration::from_secs(30)).await });
    }
    let refusal = async {
        loop {
            if let Err(refused) = waiting.join_next().await.unwrap().unwrap() {
                return refused;
            }
        }
    };
    let refused = within("a refusal", refusal).await;
    assert!(matches!(refused, AdminError::Refused { .. }), "{refused}");
    // Queries that are answered immediately do not count against the limit.
    greedy.ping().await.unwrap();
    operator.ping().await.unwrap();
    operator.events(Some(last), Duration::from_millis(1)).await.unwrap();
}
