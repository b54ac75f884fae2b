//! The command line prints and reads numbers and text without changing them.

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::node::Context;

use crate::command_line::{run_err, run_ok};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Charge {
    token: u128,
    note: String,
}

tellwire::remote_messages! {
    table OUTPUT, codec = tellwire_json::Json;
    "output.v1.Charge" => Charge,
}

async fn start() -> Node {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    node.spawn("/user/echo", async |charge: Charge, cx: &mut Context| cx.reply(&charge)).unwrap();
    node.spawn("/user/invert", async |number: f32, cx: &mut Context| cx.reply(&number.recip()))
        .unwrap();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn ask_prints_valid_json_with_the_values_of_the_reply() {
    let node = start().await;
    let address = node.address().to_string();
    let sent = Charge { token: u128::MAX / 3, note: "tea\u{200b}\u{9b}".into() };
    let text = serde_json::to_string(&sent).unwrap();
    for option in ["--wait=60", "--json"] {
        let ask = ["-n", &address, option, "ask", "/user/echo", "output.v1.Charge", &text];
        let output = run_ok(&ask).await;
        assert!(output.is_ascii(), "{output}");
        assert_eq!(serde_json::from_str::<Charge>(&output).unwrap(), sent);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn float_becomes_neither_null_nor_infinite() {
    let node = start().await;
    let address = node.address().to_string();
    let ask = |number| ["-n", &address, "ask", "/user/invert", "f32", number];
    assert_eq!(run_ok(&ask("10")).await.trim(), "0.1");
    assert_eq!(run_ok(&ask("0")).await.trim(), r#""inf""#);
    assert_eq!(run_err(&ask("1e300")).await.0, 2);
}
