//! Messages that entities and tasks publish, in virtual time.

use std::time::Duration;

use tellwire::entity::Task;
use tellwire::group::{Published, Subscription};
use tellwire::prelude::*;
use tellwire::testkit::{Network, SimulatedDatabase};
use tokio::time::{sleep, timeout};

/// Guarantee: publish-gaps.
#[tokio::test(start_paused = true)]
async fn entity_publishes_what_it_commits_and_a_task_publishes_at_once() {
    let network = Network::builder(1).seeds([0]).start().await.unwrap();
    network.members().all_up(1).await;
    let node = network.node(0).unwrap();
    let connection = SimulatedDatabase::new().connect();
    node.entities_of(|_| Room).shards(16).persist_in(&connection.store()).start().unwrap();
    node.tasks_of(Stream).shards(16).persist_in(&connection.store()).start().unwrap();
    let mut feed = node.group(GROUP).subscribe::<String>().await.unwrap();
    let room = node.entity_of::<Room>("lobby");
    let ask = async |command: &str| room.ask(&command.to_owned(), MINUTE).await;
    let message = |text: &str| Published::Message(text.to_owned());

    ask("commit").await.unwrap();
    assert_eq!(items(&mut feed).await, [message("commit")]);
    for command in ["fail", "panic"] {
        ask(command).await.unwrap_err();
        assert_eq!(items(&mut feed).await, [], "{command}");
    }
    ask("start").await.unwrap();
    assert_eq!(items(&mut feed).await, [message("start"), message("progress")]);

    connection.cut();
    ask("commit").await.unwrap_err();
    assert_eq!(items(&mut feed).await, [Published::Gap]);
}

async fn items(feed: &mut Subscription<String>) -> Vec<Published<String>> {
    let mut items = Vec::new();
    while let Ok(Some(item)) = timeout(Duration::from_secs(2), feed.next()).await {
        items.push(item);
    }
    items
}

struct Room;

impl PersistentEntity for Room {
    const KIND: &'static str = "room";
    type State = u32;
    type Message = String;
    type Reply = ();
    type Error = BoxError;

    async fn handle(
        &mut self,
        turns: &mut u32,
        command: String,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        *turns += 1;
        cx.publish(GROUP, &command)?;
        match &*command {
            "fail" => return Err("refused".into()),
            "panic" => panic!("on purpose"),
            "start" => _ = cx.start_task::<Stream>(&(), &"ended".to_owned())?,
            _ => {}
        }
        Ok(())
    }
}

struct Stream;

impl Task for Stream {
    const KIND: &'static str = "stream";
    type Input = ();
    type Output = ();
    type Error = BoxError;

    async fn run(&self, (): (), _: u128, cx: &mut Context) -> Result<(), BoxError> {
        sleep(Duration::from_secs(1)).await;
        cx.publish(GROUP, &"progress".to_owned())?;
        std::future::pending().await
    }
}

const GROUP: &str = "room";
const MINUTE: Duration = Duration::from_secs(60);
