//! Types whose `Serialize` and `Deserialize` disagree, in a cluster of one build.

use std::fmt::Debug;
use std::future::ready;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, RemoteMessage};
use tellwire::node::Context;
use tellwire::testkit::Network;

const WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Open,
    #[serde(skip)]
    _Tick,
    Deposit(i64),
    Withdraw(i64),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Order {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    coupon: Option<String>,
    items: Vec<(String, bool)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Chain(Option<Box<Chain>>);

tellwire::remote_messages! {
    table TABLE, codec = Bincode;
    "writing.v1.Command" => Command,
    "writing.v1.Order" => Order,
    "writing.v1.Chain" => Chain,
}

/// Asserts that `good` arrives, and that the sender refuses `bad`, whichever way they are sent.
async fn assert_only_good_is_sent<M>(good: M, bad: M)
where
    M: RemoteMessage + Serialize + DeserializeOwned + Clone + PartialEq + Debug + Sync,
{
    let network = Network::builder(2).each(|_, builder| builder.codecs(TABLE));
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let refused = bad.clone();
    let echo = move |message: M, cx: &mut Context| {
        let mut stream = cx.reply_stream::<M>().unwrap();
        let refused = refused.clone();
        tokio::spawn(async move {
            assert!(stream.send(&refused).await.is_err());
            stream.send(&message).await.unwrap();
            stream.finish();
        });
        ready(())
    };
    nodes[0].spawn("/user/echo", echo).unwrap();
    let refused = bad.clone();
    let source = move |(): (), cx: &mut Context| ready(cx.reply(&refused));
    nodes[0].spawn("/user/source", source).unwrap();

    for sender in &nodes {
        let echo = sender.resolve(nodes[0].path("/user/echo").unwrap()).unwrap();
        assert!(echo.tell(&bad).is_err());
        assert!(echo.tell(&vec![Some(bad.clone())]).is_err());
        let mut stream = echo.ask_stream::<_, M>(&good, WAIT).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), good);
        let source = sender.resolve(nodes[0].path("/user/source").unwrap()).unwrap();
        assert!(source.ask::<_, M>(&(), WAIT).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn variant_after_skipped_variant_is_not_sent() {
    assert_only_good_is_sent(Command::Open, Command::Deposit(5)).await;
}

#[tokio::test(start_paused = true)]
async fn value_with_omitted_field_is_not_sent() {
    let order = |coupon| Order { coupon, items: vec![("tea".into(), false)] };
    assert_only_good_is_sent(order(Some("spring".into())), order(None)).await;
}

#[tokio::test(start_paused = true)]
async fn value_beyond_the_depth_limit_is_not_sent() {
    let chain = |links| (0..links).fold(Chain(None), |next, _| Chain(Some(Box::new(next))));
    assert_only_good_is_sent(chain(63), chain(64)).await;
}
