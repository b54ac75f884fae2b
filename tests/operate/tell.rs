//! The exit code of `tell` for a message that is decoded only after the node has accepted it.

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::bindings::{Received, RegistrationExt};
use tellwire::event::Reason;
use tellwire::node::{Context, bounded};
use tellwire_json::Json;

use crate::Shop;
use crate::command_line::{run_err, run_ok};
use crate::common::{next_dead_letter, until, within};
use crate::entities::key_on;

const ADD_ITEM: &str = "operate.v1.AddItem";

/// A message that a host forwards in a form that the owner cannot decode, as if the two hosts ran
/// different versions of the type.
#[derive(Debug, Serialize, Deserialize)]
struct Renamed {
    #[serde(rename(serialize = "amount"))]
    count: u32,
}

tellwire::remote_messages! {
    table TELL, codec = Json;
    "tell.v1.Renamed" => Renamed,
}

#[tokio::test]
async fn help_of_tell_names_the_commands_that_report_later_failures() {
    let help = run_ok(&["tell", "--help"]).await;
    let help = Vec::from_iter(help.split_whitespace()).join(" ");
    assert!(["code 0", "`ask`", "`dead-letters`"].iter().all(|part| help.contains(part)), "{help}");
}

/// Python actors receive their messages through such a mailbox.
#[tokio::test(flavor = "multi_thread")]
async fn actor_that_decodes_for_itself_fails_an_ask_but_not_a_tell() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let (mailbox, mut inbox) = bounded::<Received>(8);
    let registration = node.registration("/user/cart");
    registration.accept_encoded([format!("json:{ADD_ITEM}")], mailbox).register().unwrap();
    let mut letters = node.dead_letters();
    let mut reject = async || {
        within("a message", inbox.recv()).await.unwrap().reject(Reason::Undecodable, "no `sku`");
    };
    let address = node.address().to_string();

    run_ok(&["-n", &address, "tell", "/user/cart", ADD_ITEM, "[]"]).await;
    reject().await;
    while next_dead_letter(&mut letters).await.reason != Reason::Undecodable {}

    let ask = ["-n", &address, "--wait=60", "ask", "/user/cart", ADD_ITEM, "[]"];
    let ((code, error), ()) = tokio::join!(run_err(&ask), reject());
    assert_eq!(code, 4, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tell_to_an_entity_fails_only_if_the_connected_host_cannot_decode_it() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let ignore = async |_: &mut u32, _: Renamed, _: &mut Context| {};
    let host =
        |node: &Node| node.entities_with("cart", 0, ignore).in_memory().shards(16).start().unwrap();
    let hosts = Vec::from_iter(shop.nodes.iter().map(host));
    until("the shards to be balanced", || hosts.iter().all(|host| host.shards().len() == 8)).await;
    let entity = format!("--entity={}", key_on(&shop.nodes[0], &shop.nodes[1]).await);
    let mut letters = shop.nodes[1].dead_letters();
    let address = shop.address(0);
    let tell = |json| ["-n", &address, "tell", "/entity/cart", "tell.v1.Renamed", json, &entity];

    assert_eq!(run_err(&tell("{}")).await.0, 4);
    run_ok(&tell(r#"{"count":1}"#)).await;
    assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::Undecodable);
}
