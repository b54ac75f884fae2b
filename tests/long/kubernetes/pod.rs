//! The program in each pod: that of the cluster reference, with actors for the tests to ask.

use tellwire::Node;
use tellwire::kubernetes::Api;
use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::{Actor, Context, Peers};
use tellwire::singleton::Run;
use tellwire::testkit::processes;

use crate::SECOND;

pub(crate) async fn run() {
    tracing_subscriber::fmt().with_target(false).init();
    let mut orders = processes::orders();
    tokio::spawn(async move {
        orders.recv().await;
        let pid = std::process::id().to_string();
        tokio::process::Command::new("kill").arg(pid).status().await.unwrap();
    });
    let api = Api::in_cluster().unwrap();
    let builder = Node::builder("Shop").from_env("SHOP").unwrap();
    let builder = builder.seeds_from(api.pods("app=shop", "cluster")).lease(api.leases());
    let node = builder.admin(Peers::Trusted).dashboard("[::]:8558").start().await.unwrap();
    api.protect_oldest(&node, &std::env::var("POD_NAME").unwrap());

    node.spawn("/user/status", Status(node.clone())).unwrap();
    node.spawn("/user/worker", Constant(0)).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    node.singleton::<(), _>("singleton", |run: Run| Constant(run.number)).start().unwrap();
    node.singleton::<(), _>("leased", |run: Run| Constant(run.number)).leased().start().unwrap();
    let count = async |total: &mut u64, (): (), cx: &mut Context| {
        *total += 1;
        cx.reply(total)
    };
    node.entities_with("counter", 0_u64, count).in_memory().shards(32).start().unwrap();
    assert!(node.run_until_signal(20 * SECOND).await.is_clean());
}

struct Constant(u64);

impl Actor<()> for Constant {
    async fn receive(&mut self, (): (), cx: &mut Context) {
        drop(cx.reply(&self.0));
    }
}

/// Replies with the cluster's id, the number of members that are up, and whether the roster is
/// active. A node outside any cluster replies with an empty text.
struct Status(Node);

impl Actor<()> for Status {
    async fn receive(&mut self, (): (), cx: &mut Context) {
        let cluster = self.0.cluster();
        let is_active = cluster.explain().await.is_ok_and(|report| report.failover.is_active());
        let state = cluster.state();
        let up = state.members().iter().filter(|member| member.status() == MemberStatus::Up);
        let id = state.cluster().filter(|_| cluster.phase() == Phase::Member);
        drop(
            cx.reply(&id.map_or_else(String::new, |id| format!("{id} {} {is_active}", up.count()))),
        );
    }
}
