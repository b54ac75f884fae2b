//! The command line calls an actor that serves a `protocol!`, without knowing the protocol.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::codec::Bincode;
use tellwire::node::Context;
use tellwire::{BoxError, Node};
use tellwire_json::Json;

use crate::command_line::run_ok;
use crate::{AddItem, Added};

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{sku} is sold out")]
struct SoldOut {
    sku: String,
}

tellwire::remote_messages! {
    table PROTOCOLS, codecs = [Bincode, Json];
    "protocols.v1.SoldOut" => SoldOut,
}

tellwire::protocol! {
    Cart, trait CartActor {
        add: AddItem => Added | SoldOut,
    }
}

struct Lines(usize);

impl CartActor for Lines {
    async fn add(&mut self, item: AddItem, _: &mut Context) -> Result<Added, BoxError> {
        if item.sku != "tea" {
            return Err(SoldOut { sku: item.sku }.into());
        }
        self.0 += 1;
        Ok(Added { lines: self.0 })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ask_prints_the_reply_and_the_refusal_of_a_served_actor() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    node.serve(Cart, "/user/cart", || Lines(0)).spawn().unwrap();
    let address = node.address().to_string();
    for (item, expected) in [
        (r#"{"sku":"tea","count":1}"#, json!({"Ok": {"lines": 1}})),
        (r#"{"sku":"milk","count":1}"#, json!({"Err": {"sku": "milk"}})),
    ] {
        let ask = ["-n", &address, "ask", "/user/cart", "operate.v1.AddItem", item];
        assert_eq!(serde_json::from_str::<Value>(&run_ok(&ask).await).unwrap(), expected);
    }
}
