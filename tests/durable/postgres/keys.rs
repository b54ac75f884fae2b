//! Links between processes of which some lack the database. The database is simulated, but the keys
//! need real TLS connections, and therefore real time.

use std::time::Duration;

use tellwire::node::Context;
use tellwire::testkit::{DatabaseConnection, SimulatedDatabase};
use tellwire::{Node, NodeBuilder};

use crate::common::{LONG, until, within};

struct Process {
    node: Node,
    connection: DatabaseConnection,
}

async fn start(database: &SimulatedDatabase, builder: NodeBuilder) -> Process {
    let connection = database.connect();
    Process { node: builder.start_in(connection.store()).await.unwrap(), connection }
}

async fn member(database: &SimulatedDatabase) -> Process {
    let member = start(database, Node::builder("Shop").listen("127.0.0.1:0")).await;
    let echo = async |number: u64, cx: &mut Context| cx.reply(&number);
    member.node.spawn("/user/echo", echo).unwrap();
    member.node.group("echoes").join("/user/echo").unwrap();
    within("the member", member.node.cluster().when_up()).await.unwrap();
    member
}

#[tokio::test]
async fn node_joins_while_a_member_lacks_the_database() {
    let database = SimulatedDatabase::new();
    let members = [member(&database).await, member(&database).await];
    members[1].connection.cut();
    let newcomer = member(&database).await;
    let echo = newcomer.node.resolve(members[1].node.path("/user/echo").unwrap()).unwrap();
    assert_eq!(echo.ask::<u64, u64>(&1, LONG).await, Ok(1));
}

#[tokio::test]
async fn new_client_reaches_every_member_during_an_outage() {
    let database = SimulatedDatabase::new();
    let members = [member(&database).await, member(&database).await, member(&database).await];
    let is_complete = |member: &Process| member.node.cluster().members().len() == 3;
    until("the cluster", || members.iter().all(is_complete)).await;
    let client = start(&database, Node::builder("Shop").client()).await;
    let echoes = within("the group", client.node.group("echoes").when_members(3)).await.unwrap();
    for process in members.iter().chain([&client]) {
        process.connection.cut();
    }
    for echo in &echoes {
        let echo = client.node.resolve(echo.clone()).unwrap();
        assert_eq!(echo.ask::<u64, u64>(&1, Duration::from_secs(15)).await, Ok(1));
    }
}
