//! Tests of commit ordering: every form of reply from a persistent entity waits for the commit of
//! the turn.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::entity::Entities;
use tellwire::event::Reason;
use tellwire::group::RouteAskError;
use tellwire::node::{AskError, Context, ReplyTo};
use tellwire::testkit::Network;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{WAIT, start};

/// The balance that cannot be encoded, which makes the commit fail.
const UNENCODABLE_BALANCE: u64 = 13;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Account {
    #[serde(serialize_with = "serialize_balance")]
    balance: u64,
    #[serde(skip)]
    subscriber: Arc<Mutex<Option<ReplyTo>>>,
}

fn serialize_balance<S: serde::Serializer>(
    balance: &u64,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if *balance == UNENCODABLE_BALANCE {
        return Err(serde::ser::Error::custom("unlucky"));
    }
    serializer.serialize_u64(*balance)
}

tellwire::remote_messages! {
    table COMMITS, codec = tellwire::codec::Bincode;
    "commits.v1.Account" => Account,
}

/// Adds `cents` to the balance, and reports the result. The entity's key selects the form of the
/// reply.
async fn deposit(account: &mut Account, cents: u64, cx: &mut Context) {
    account.balance += cents;
    let balance = account.balance;
    match &*Arc::clone(&cx.entity().unwrap().key) {
        "reply" => cx.reply(&balance).unwrap(),
        "take_reply" => cx.take_reply().unwrap().reply(&balance).unwrap(),
        "task" => {
            let asker = cx.take_reply().unwrap();
            tokio::spawn(async move { drop(asker.reply(&balance)) });
        }
        "task after the turn" => {
            let asker = cx.take_reply().unwrap();
            tokio::spawn(async move {
                sleep(Duration::from_secs(1)).await;
                drop(asker.reply(&balance));
            });
        }
        "later turn" => {
            let mut subscriber = account.subscriber.lock().unwrap();
            match subscriber.take() {
                Some(asker) => asker.reply(&balance).unwrap(),
                None => *subscriber = cx.take_reply(),
            }
        }
        "forward" => cx.forward(&cx.resolve("/user/echo").unwrap(), &balance).unwrap(),
        "fail" => cx.fail(balance),
        "tell" => cx.tell(&cx.resolve("/user/heard").unwrap(), &balance).unwrap(),
        "forward to a listener" => {
            cx.forward(&cx.resolve("/user/heard").unwrap(), &balance).unwrap();
        }
        _ => {}
    }
    // Give any message that does not wait for the commit time to be sent.
    sleep(Duration::from_millis(100)).await;
}

/// Starts two nodes: the host of the accounts, and a caller.
async fn start_bank() -> (Network, Entities, [Node; 2]) {
    let (network, _hosts) = start(2).await;
    let nodes = [0, 1].map(|node| network.node(node).unwrap());
    let echo = async |balance: u64, cx: &mut Context| drop(cx.reply(&balance));
    nodes[0].spawn("/user/echo", echo).unwrap();
    let accounts = nodes[0].entities_with("account", Account::default(), deposit).shards(16);
    (network, accounts.persist_in(&Store::in_memory()).start().unwrap(), nodes)
}

async fn ask(node: &Node, key: &str, cents: u64) -> Result<u64, RouteAskError> {
    node.entity("account", key).ask(&cents, 10 * WAIT).await
}

/// Returns the error of an ask whose commit fails.
async fn commit_error(node: &Node) -> Result<u64, RouteAskError> {
    let error = ask(node, "reply", UNENCODABLE_BALANCE).await;
    assert!(error.is_err());
    error
}

/// Guarantee: commit-before-reply.
#[tokio::test(start_paused = true)]
async fn reply_to_an_ask_fails_with_the_commit() {
    let (_network, _host, [_, caller]) = start_bank().await;
    let failed = commit_error(&caller).await;
    for key in ["reply", "take_reply", "task", "task after the turn", "forward"] {
        assert_eq!(ask(&caller, key, 12).await, Ok(12), "{key}");
        assert_eq!(ask(&caller, key, 1).await, failed, "{key}");
        assert_eq!(ask(&caller, key, 2).await, Ok(14), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn fail_rolls_back_and_a_missing_reply_waits_for_the_commit() {
    let (_network, _host, [_, caller]) = start_bank().await;
    let failed = commit_error(&caller).await;
    assert_eq!(ask(&caller, "fail", 12).await, Err(AskError::ActorFailed("12".into()).into()));
    assert_eq!(ask(&caller, "fail", 1).await, Err(AskError::ActorFailed("1".into()).into()));
    assert_eq!(ask(&caller, "silent", 12).await, Err(AskError::Failed(Reason::NoReply).into()));
    assert_eq!(ask(&caller, "silent", 1).await, failed);
}

#[tokio::test(start_paused = true)]
async fn reply_in_a_later_turn_waits_for_the_commit_of_that_turn() {
    let (_network, _host, [_, caller]) = start_bank().await;
    for (cents, expected) in [(12, Ok(12)), (1, commit_error(&caller).await)] {
        let (reply, ()) = tokio::join!(ask(&caller, "later turn", 0), async {
            sleep(WAIT).await;
            caller.entity("account", "later turn").tell::<u64>(&cents).unwrap();
        });
        assert_eq!(reply, expected);
    }
}

/// Guarantee: commit-before-reply.
#[tokio::test(start_paused = true)]
async fn replies_forwards_and_tells_wait_for_the_commit() {
    let (_network, _host, [host, _]) = start_bank().await;
    assert_eq!(ask(&host, "task", 1).await, Ok(1));
    let (mailbox, mut inbox) = mpsc::channel::<u64>(8);
    let listener = host.register("/user/heard", mailbox).unwrap();
    for key in ["reply", "forward to a listener", "tell"] {
        let account = host.entity("account", key).sent_by(&listener);
        for cents in [12_u64, 1, 2] {
            account.tell(&cents).unwrap();
        }
        let mut balances = Vec::new();
        while let Ok(balance) = timeout(WAIT, inbox.recv()).await {
            balances.extend(balance);
        }
        assert_eq!(balances, [12, 14], "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn tell_with_failed_commit_is_one_dead_letter_on_host_and_sender() {
    let (_network, _host, [host, caller]) = start_bank().await;
    assert_eq!(ask(&caller, "reply", 1).await, Ok(1));
    for cents in [12_u64, 1, 2] {
        caller.entity("account", "silent").tell(&cents).unwrap();
    }
    sleep(WAIT).await;
    assert_eq!(host.stats().dead_letters, [(Reason::ActorStopped, 1)]);
    assert_eq!(caller.stats().refused_by_peers, [(Reason::ActorStopped, 1)]);
}
