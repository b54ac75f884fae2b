//! Idempotent asks and reads between builds whose message types differ.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::codec::CodecRegistry;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;

use crate::fixtures::WAIT;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old(u32);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct New(String, u32);

impl From<Old> for New {
    fn from(old: Old) -> Self {
        Self("converted".into(), old.0)
    }
}

impl From<&New> for Old {
    fn from(new: &New) -> Self {
        Self(new.1)
    }
}

remote_messages! {
    table NEW_BUILD, codec = Bincode;
    "replies.v2.Amount" => New { until understood "replies.v1.Amount" => Old },
    "replies.v1.Amount" => Old as New,
}

/// The type of the old build, which must not be linked into the registry of the other tests.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Only(u32);

impl RemoteMessage for Only {
    const MANIFEST: &'static str = "replies.v1.Amount";
    type Codec = Bincode;
}

async fn echo<M: RemoteMessage + Serialize + DeserializeOwned>(
    _: &mut u64,
    message: M,
    cx: &mut Context,
) {
    cx.reply(&Some(message)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn old_and_new_builds_understand_each_other() {
    let network = InProcessNetwork::new();
    let builder = || Node::builder("Test").transport(network.clone());
    let new = builder().listen("mem://new:1").single_node().start().await.unwrap();
    let old = builder().registry(CodecRegistry::from_tables(&[]).unwrap());
    let old = old.listen("mem://old:1").seeds([new.address()]).start().await.unwrap();
    let store = Store::in_memory();
    new.entities_with("new", 0_u64, echo::<New>).persist_in(&store).start().unwrap();
    old.entities_with("old", 0_u64, echo::<Only>).persist_in(&store).start().unwrap();

    assert_eq!(old.entity("new", "ada").ask_once("id", &Only(1), WAIT).await, Ok(Some(Only(1))));
    let message = New("kept".into(), 2);
    let once = async |kind, id| {
        new.entity(kind, "ada").ask_once::<_, Option<New>>(id, &message, WAIT).await.unwrap()
    };
    assert_eq!(once("new", "id").await, Some(Old(1).into()));
    assert_eq!(once("old", "id").await, Some(Old(2).into()));
    assert_eq!(once("new", "other").await.as_ref(), Some(&message));

    let amounts = new.entities_with(
        "amount",
        message.clone(),
        async |_: &mut New, (): (), _: &mut Context| {},
    );
    amounts
        .persist_in(&store)
        .readable()
        .start()
        .unwrap()
        .replace("ada", &message, WAIT)
        .await
        .unwrap();
    assert_eq!(old.entity("amount", "ada").read(WAIT).await, Ok(Some(Only(2))));
}
