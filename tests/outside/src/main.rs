//! Downstream smoke test: uses the macros that tellwire exports from a separate package, which
//! depends on none of the crates behind those macros.

#![forbid(unsafe_code)]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::frame::ControlPdu;
use tellwire::node::{Context, DeliverError, InboundTell};
use tellwire::seeds::{Seeds, SeedsError};
use tellwire::wire::{FrameKind, RawFrame};
use tellwire::{
    Address, ClusterFrame, CodecRegistry, Node, RemoteMessage, RemoteMessageSink, async_trait,
};

#[derive(Serialize, Deserialize)]
struct Greet {
    name: String,
}

#[derive(Serialize, Deserialize)]
struct Greeting {
    text: String,
}

#[derive(Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "hello.v1.Farewell", codec = Bincode)]
struct Farewell {
    name: String,
}

tellwire::remote_messages! {
    pub table HELLO, codec = Bincode;
    "hello.v1.Greet" => Greet,
    "hello.v1.Greeting" => Greeting,
}

#[derive(Debug)]
struct OneSeed(Address);

#[async_trait]
impl Seeds for OneSeed {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        Ok(vec![self.0.to_string()])
    }
}

struct PassOn<S>(S);

impl<S: RemoteMessageSink> RemoteMessageSink for PassOn<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        self.0.deliver(tell)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let registry = CodecRegistry::from_tables(&[HELLO])?;
    assert!(registry.find("bincode:hello.v1.Greet").is_some());
    let frame = ClusterFrame::parse(RawFrame { kind: FrameKind::CONTROL, body: &[6] })?;
    assert!(matches!(frame, ClusterFrame::Control(ControlPdu::Goodbye)));

    let ada = Node::builder("Hello").listen("tcp://127.0.0.1:0").wrap_sink(PassOn).start().await?;
    ada.spawn("/user/greeter", async |greet: Greet, cx: &mut Context| {
        cx.reply(&Greeting { text: format!("hello {}", greet.name) })
    })?;
    ada.spawn("/user/porter", async |farewell: Farewell, cx: &mut Context| {
        cx.reply(&Greeting { text: format!("goodbye {}", farewell.name) })
    })?;

    let seeds = OneSeed(ada.address());
    let bob = Node::builder("Hello").listen("tcp://127.0.0.1:0").seeds_from(seeds).start().await?;
    let greeter = bob.resolve(ada.path("/user/greeter"))?;
    greeter.tell(&Greet { name: "Bob".into() })?;
    let timeout = Duration::from_secs(5);
    let reply: Greeting = greeter.ask(&Greet { name: "Bob".into() }, timeout).await?;
    assert_eq!(reply.text, "hello Bob");
    let porter = bob.resolve(ada.path("/user/porter"))?;
    let reply: Greeting = porter.ask(&Farewell { name: "Bob".into() }, timeout).await?;
    assert_eq!(reply.text, "goodbye Bob");
    bob.cluster().when_up().await?;
    assert_eq!(bob.cluster().members().len(), 2);
    println!("{}", reply.text);
    Ok(())
}
