//! The size limit of a caller whose ask is forwarded, or whose reply is stored or streamed.

use std::time::Duration;

use tellwire::bindings::ReplyToExt;
use tellwire::codec::RemoteMessage;
use tellwire::entity::AskOnceError;
use tellwire::event::Reason;
use tellwire::node::{AskError, Context, ReplyTo, TellError};
use tellwire::stream::StreamSendError;
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteRef, Store};
use tokio::sync::mpsc;
use tokio::time::sleep;

const LIMIT: usize = 64 * 1024;
const WAIT: Duration = Duration::from_secs(60);
const METHODS: [&str; 2] = ["typed", "encoded"];

type Results = mpsc::Sender<Result<(), TellError>>;

async fn start_node(network: &InProcessNetwork, name: &str) -> Node {
    let builder = Node::builder("Shop").transport(network.clone()).standalone();
    builder.listen(format!("mem://{name}:1")).start().await.unwrap()
}

async fn start_client(network: &InProcessNetwork) -> Node {
    let builder = Node::builder("Shop").transport(network.clone()).client();
    builder.setting("inbound.max_message", "64 KiB").unwrap().start().await.unwrap()
}

fn reply_above_limit(asker: ReplyTo, method: &str) -> Result<(), TellError> {
    let text = "x".repeat(2 * LIMIT);
    if method == "typed" {
        return asker.reply(&text);
    }
    let mut payload = Vec::new();
    tellwire::codec::encode(&text, &mut payload).unwrap();
    asker.reply_encoded(&format!("bincode:{}", String::MANIFEST), &payload)
}

async fn take(taken: &mut u64, method: String, cx: &mut Context) -> Result<(), TellError> {
    let asker = cx.take_reply().unwrap();
    if method == "count" {
        return asker.reply(taken);
    }
    *taken += 1;
    reply_above_limit(asker, &method)
}

#[tokio::test(start_paused = true)]
async fn turn_rolls_back_if_the_ask_arrived_before_the_shard_had_an_owner() {
    for method in METHODS {
        let network = InProcessNetwork::new();
        let host = start_node(&network, "host").await;
        let inboxes = host.entities_with("inbox", 0_u64, take).shards(16);
        inboxes.persist_in(&Store::in_memory()).start().unwrap();
        let client = start_client(&network).await;
        let inbox = client.entity("inbox", "a").via(&host.address());

        // Outside a cluster the host owns no shard, so it holds the ask and forwards it to itself.
        let method = method.to_owned();
        let (reply, ()) = tokio::join!(inbox.ask::<_, String>(&method, WAIT), async {
            sleep(Duration::from_secs(1)).await;
            host.cluster().join([host.address()]).await.unwrap();
        });
        assert!(reply.is_err());
        assert_eq!(inbox.ask::<_, u64>(&"count".to_owned(), WAIT).await, Ok(0), "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn handler_learns_the_limit_of_the_caller_through_two_forwarders() {
    let network = InProcessNetwork::new();
    let (results, mut received) = mpsc::channel(1);
    let last = start_node(&network, "last").await;
    let answer = async |results: &mut Results, method: String, cx: &mut Context| {
        results.try_send(reply_above_limit(cx.take_reply().unwrap(), &method)).unwrap();
    };
    last.spawn_with("/user/hop", results, answer).unwrap();
    let middle = start_node(&network, "middle").await;
    let first = start_node(&network, "first").await;
    for (node, next) in [(&middle, &last), (&first, &middle)] {
        let next = node.resolve(next.path("/user/hop")).unwrap();
        let forward = async |next: &mut RemoteRef, method: String, cx: &mut Context| {
            cx.forward(next, &method).unwrap();
        };
        node.spawn_with("/user/hop", next, forward).unwrap();
    }
    let client = start_client(&network).await;
    let hop = client.resolve(first.path("/user/hop")).unwrap();
    for method in METHODS {
        let reply = hop.ask::<_, String>(&method.to_owned(), WAIT).await;
        assert_eq!(reply, Err(AskError::Failed(Reason::TooLarge)));
        let result = received.recv().await.unwrap();
        assert!(matches!(result, Err(TellError::TooLarge { limit: LIMIT, .. })), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_ask_once_rolls_back_and_runs_again_for_a_caller_with_a_higher_limit() {
    for method in METHODS {
        let network = InProcessNetwork::new();
        let host = start_node(&network, "host").await;
        let inboxes = host.entities_with("inbox", 0_u64, take).shards(16);
        inboxes.persist_in(&Store::in_memory()).start().unwrap();
        let client = start_client(&network).await;
        let inbox = client.entity("inbox", "a").via(&host.address());
        let count = async || inbox.ask::<_, u64>(&"count".to_owned(), WAIT).await;

        let method = method.to_owned();
        let (reply, ()) = tokio::join!(inbox.ask_once::<_, String>("id", &method, WAIT), async {
            sleep(Duration::from_secs(1)).await;
            host.cluster().join([host.address()]).await.unwrap();
        });
        assert_eq!(count().await, Ok(0), "{method}");
        assert!(matches!(reply, Err(AskOnceError::Failed(_))), "{reply:?}");
        let local = host.entity("inbox", "a");
        assert_eq!(
            local.ask_once::<_, String>("id", &method, WAIT).await.unwrap().len(),
            2 * LIMIT
        );

        // The receipt outlasts a repeat that it cannot reach.
        let repeat = inbox.ask_once::<_, String>("id", &method, WAIT).await;
        assert!(matches!(repeat, Err(AskOnceError::Unknown(_))), "{repeat:?}");
        assert_eq!(
            local.ask_once::<_, String>("id", &method, WAIT).await.unwrap().len(),
            2 * LIMIT
        );
        assert_eq!(count().await, Ok(1), "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn ask_once_reports_exactly_the_undeliverable_replies_and_stores_them_if_ignored() {
    let network = InProcessNetwork::new();
    let host = start_node(&network, "host").await;
    host.cluster().join([host.address()]).await.unwrap();
    let fill = async |_: &mut u64, size: u64, cx: &mut Context| {
        let replied = cx.reply(&String::from_iter((0..size).map(|_| 'x')));
        if &*cx.entity().unwrap().key == "ignores" { Ok(()) } else { replied }
    };
    let texts = host.entities_with("text", 0_u64, fill).shards(16);
    texts.persist_in(&Store::in_memory()).start().unwrap();
    let client = start_client(&network).await;
    let ask = async |node: &Node, key: &str, id: &str, size: usize| {
        let text = node.entity("text", key).via(&host.address());
        text.ask_once::<_, String>(id, &(size as u64), WAIT).await.map(|text| text.len())
    };

    let mut size = LIMIT;
    while let Err(error) = ask(&client, "fails", "id", size).await {
        assert!(matches!(error, AskOnceError::Failed(_)), "{size}: {error}");
        size -= 1;
        assert!(size > LIMIT - 256);
    }
    let ignored = ask(&client, "ignores", "id", size + 1).await;
    assert!(matches!(ignored, Err(AskOnceError::Unknown(_))), "{ignored:?}");
    assert_eq!(ask(&host, "ignores", "id", 0).await, Ok(size + 1));
}

#[tokio::test(start_paused = true)]
async fn forwarded_stream_refuses_an_item_above_the_limit_of_the_caller_and_continues() {
    let network = InProcessNetwork::new();
    let (results, mut received) = mpsc::channel(1);
    let last = start_node(&network, "last").await;
    let produce = async |results: &mut mpsc::Sender<Result<(), StreamSendError>>,
                         (): (),
                         cx: &mut Context| {
        let mut items = cx.reply_stream::<String>().unwrap();
        results.try_send(items.send(&"x".repeat(2 * LIMIT)).await).unwrap();
        for _ in 0..8 {
            items.send(&"x".repeat(LIMIT / 2)).await.unwrap();
        }
        items.finish();
    };
    last.spawn_with("/user/hop", results, produce).unwrap();
    let first = start_node(&network, "first").await;
    let forward = async |next: &mut RemoteRef, (): (), cx: &mut Context| {
        cx.forward(next, &()).unwrap();
    };
    first.spawn_with("/user/hop", first.resolve(last.path("/user/hop")).unwrap(), forward).unwrap();
    let client = start_client(&network).await;
    let hop = client.resolve(first.path("/user/hop")).unwrap();

    let mut items = hop.ask_stream::<_, String>(&(), WAIT).await.unwrap();
    let sent = received.recv().await.unwrap();
    assert!(matches!(sent, Err(StreamSendError::Item(TellError::TooLarge { .. }))), "{sent:?}");
    for _ in 0..8 {
        assert_eq!(items.next().await.unwrap().unwrap().len(), LIMIT / 2);
    }
    assert!(items.next().await.is_none());
}
