//! The Rust peer for the Python tests and benchmarks. Every command exits when its standard input
//! closes.
//!
//! ```text
//! serve [SEED]                        Hosts actors that reply, and prints the address.
//! host [SEED]                         Hosts entities that count letters, and prints the address.
//! tell PATH COUNT SIZE [PACE]         Sends texts, and prints the rate.
//! ask PATH BODY [SEED]                Asks once, and prints the reply or the error.
//! load PATH COUNT CONCURRENCY [SEED]  Asks repeatedly, and prints the rate and the failures.
//! watch SEED                          Joins the cluster, and prints membership events.
//! publish SEED                        Subscribes to `texts`, and publishes each text as bytes.
//! journal PATH COUNT                  Delivers a journal to an actor, and reports completion.
//! client SEED                         Calls Python actors and entities, and prints the results.
//! orders ROLE URL SEED                Hosts `order` or `charge`, or calls both as a `client`.
//! lines FILE TEXT                     Appends a row to a collection, and prints all rows.
//! json PATH MANIFEST JSON             Asks as `tellwire ask` does, and prints the reply.
//! wrong PATH                          Sends incompatible messages, and prints the errors.
//! ```
//!
//! If `ask` or `load` is given a seed, `PATH` is the name of a group.

mod lines;
mod orders;
mod served;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Read;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::codec::Bincode;
use tellwire::group::Published;
use tellwire::node::cluster::ClusterUpdate;
use tellwire::node::{Context, ReplyError, ReplyTo};
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;

use crate::served::TooShort;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Text {
    body: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Vector {
    values: Vec<f32>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Level {
    #[serde(rename = "low")]
    Low,
    #[serde(rename = "high")]
    High,
}

#[derive(Debug, Serialize, Deserialize)]
struct All {
    int: i64,
    float: f64,
    text: String,
    yes: bool,
    list: Vec<i32>,
    map: BTreeMap<String, i64>,
    maybe: Option<String>,
    inner: Text,
    level: Level,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Shape {
    Circle { radius: f32 },
    Square { side: u8, note: Option<String> },
}

#[derive(Debug, Serialize, Deserialize)]
struct Raw {
    #[serde(with = "serde_bytes")]
    content: Vec<u8>,
}

/// The counterpart of a numpy array.
#[derive(Debug, Serialize, Deserialize)]
struct Array {
    dtype: String,
    shape: Vec<u64>,
    #[serde(with = "serde_bytes")]
    data: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Image {
    pixels: Array,
}

#[derive(Debug, Serialize, Deserialize)]
struct Everyday {
    time: String,
    id: String,
    price: String,
    pair: (i32, String),
    tags: BTreeSet<String>,
    names: BTreeMap<i64, String>,
    rank: u8,
    extra: BTreeMap<String, serde_json::Value>,
    children: Vec<Everyday>,
}

/// A message that is registered only with bincode.
#[derive(Debug, Serialize, Deserialize)]
struct Secret {
    number: u32,
}

/// A message that is registered only with JSON.
#[derive(Debug, Serialize, Deserialize)]
struct Script {
    body: String,
}

/// An incompatible declaration of `Text`, with different fields.
#[derive(Debug, Serialize, Deserialize)]
struct OtherText {
    title: String,
}

tellwire::remote_messages! {
    table SEARCH, codecs = [MessagePack, Json];
    "embed.v1.Text" => Text,
    "embed.v1.Vector" => Vector,
    "embed.v1.All" => All,
    "embed.v1.Shape" => Shape,
    "embed.v1.Raw" => Raw,
    "embed.v1.Image" => Image,
    "embed.v1.Everyday" => Everyday,
    "embed.v1.TooShort" => TooShort,
    "embed.v1.Locate" => served::Locate,
    "embed.v1.Claim" => served::Claim,
    "embed.v1.Inquire" => served::Inquire,
}
tellwire::remote_messages! {
    table RUST, codec = Bincode;
    "embed.v1.Secret" => Secret,
}
tellwire::remote_messages! {
    table WEB, codec = Json;
    "embed.v1.Script" => Script,
}
/// The table with the incompatible `Text`. Only the deliberately mismatched node of the `wrong`
/// command uses this table.
mod other {
    use super::{MessagePack, OtherText};

    tellwire::remote_messages! {
        pub(crate) table OTHER, codec = MessagePack;
        "embed.v1.Text" => OtherText,
    }
}

type Error = Box<dyn std::error::Error>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Error> {
    std::thread::spawn(|| {
        drop(std::io::stdin().read_to_end(&mut Vec::new()));
        std::process::exit(0);
    });
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words[..] {
        ["serve", ref seeds @ ..] => serve(seeds).await,
        ["host", ref seeds @ ..] => host(seeds).await,
        ["tell", path, count, size, ref pace @ ..] => {
            tell(path, count.parse()?, size.parse()?, pace.first().copied()).await
        }
        ["ask", path, body, ref seeds @ ..] => ask(path, body, seeds).await,
        ["load", path, count, concurrency, ref seeds @ ..] => {
            load(path, count.parse()?, concurrency.parse()?, seeds).await
        }
        ["watch", seed] => watch(seed).await,
        ["publish", seed] => publish(seed).await,
        ["journal", path, count] => journal(path, count.parse()?).await,
        ["client", seed] => client(seed).await,
        ["orders", role, url, seed] => orders::run(role, url, seed).await,
        ["lines", path, text] => lines::run(path, text).await,
        ["json", path, manifest, body] => ask_in_json(path, manifest, body).await,
        ["wrong", path] => wrong(path).await,
        _ => Err("invalid arguments; see the usage in peer/src/main.rs".into()),
    }
}

async fn start(seeds: &[&str]) -> Result<Node, Error> {
    let builder = Node::builder("Search").codecs(SEARCH).codecs(RUST).codecs(WEB);
    Ok(builder.listen("tcp://127.0.0.1:0").seeds(seeds).start().await?)
}

async fn ask_in_json(path: &str, manifest: &str, body: &str) -> Result<(), Error> {
    let node = Node::builder("Search").codecs(RUST).client().replies_in_json().start().await?;
    let name = format!("json:{manifest}");
    let reply =
        node.resolve(path)?.ask_encoded(&name, body.as_bytes(), Duration::from_secs(30)).await?;
    println!("{}", reply.to_json().ok_or(reply.wire_name)?);
    Ok(())
}

async fn serve(seeds: &[&str]) -> Result<(), Error> {
    let node = start(seeds).await?;
    let count = async |received: &mut u64, _: Text, cx: &mut Context| {
        *received += 1;
        if cx.is_ask() { cx.reply(received) } else { Ok(()) }
    };
    node.spawn_with("/user/count", 0, count)?;
    node.spawn("/user/echo", async |text: Text, cx: &mut Context| match text.body.as_str() {
        "fail" => {
            cx.fail("requested failure");
            Ok(())
        }
        "silent" => Ok(()),
        "secret" => cx.reply(&Secret { number: 7 }),
        "unit" => cx.reply(&()),
        "u32" => cx.reply(&7_u32),
        "f32" => cx.reply(&0.5_f32),
        "bool" => cx.reply(&true),
        "string" => cx.reply(&"seven".to_owned()),
        "option" => cx.reply(&Some(7_u32)),
        "none" => cx.reply(&None::<Text>),
        "list" => cx.reply(&vec![text.clone(), text]),
        "ok" => cx.reply(&Ok::<_, String>(vec![1_u8, 2])),
        "err" => cx.reply(&Err::<Text, _>("refused".to_owned())),
        body => cx.reply(&Vector { values: vec![body.len() as f32] }),
    })?;
    let never = async |replies: &mut Vec<ReplyTo>, _: Text, cx: &mut Context| {
        replies.extend(cx.take_reply());
    };
    node.spawn_with("/user/never", Vec::new(), never)?;
    node.spawn("/user/all", async |all: All, cx: &mut Context| cx.reply(&all))?;
    node.spawn("/user/shape", async |shape: Shape, cx: &mut Context| cx.reply(&shape))?;
    node.spawn("/user/raw", async |raw: Raw, cx: &mut Context| cx.reply(&raw))?;
    node.spawn("/user/everyday", async |all: Everyday, cx: &mut Context| cx.reply(&all))?;
    node.spawn("/user/double", async |mut image: Image, cx: &mut Context| {
        for bytes in image.pixels.data.as_chunks_mut().0 {
            *bytes = (2.0 * f32::from_le_bytes(*bytes)).to_le_bytes();
        }
        cx.reply(&image)
    })?;
    node.spawn("/user/words", words)?;
    node.spawn("/user/script", async |script: Script, cx: &mut Context| {
        cx.reply(&format!("ran {}", script.body))
    })?;
    node.spawn("/user/secret", async |secret: Secret, cx: &mut Context| cx.reply(&secret.number))?;
    served::spawn(&node)?;
    node.group("echoes").join("/user/echo")?;
    println!("{}", node.address());
    std::future::pending().await
}

/// Streams the words of a text. After the word `forever`, waits for the cancellation and prints it.
async fn words(text: Text, cx: &mut Context) -> Result<(), ReplyError> {
    let mut out = cx.reply_stream::<Text>()?;
    tokio::spawn(async move {
        for word in text.body.split(' ') {
            match word {
                "fail" => return out.fail("requested failure"),
                "forever" => {
                    out.closed().await;
                    return println!("cancelled");
                }
                _ => drop(out.send(&Text { body: word.to_owned() }).await),
            }
        }
        out.finish();
    });
    Ok(())
}

async fn client(seed: &str) -> Result<(), Error> {
    let node = Node::builder("Search").codecs(SEARCH).client().seeds([seed]).start().await?;
    let wait = Duration::from_secs(20);
    let text = |body: &str| Text { body: body.to_owned() };
    let mut stream = node.group("spellers").ask_stream::<_, String>(&text("tea"), wait).await?;
    while let Some(letter) = stream.next().await {
        println!("{letter:?}");
    }
    let splitters = node.group("splitters");
    for body in ["green tea", ""] {
        println!("{:?}", splitters.ask_any::<_, Vec<Text>>(&text(body), wait).await);
        println!("{:?}", node.group("finders").ask_any::<_, Option<Text>>(&text(body), wait).await);
        let checkers = node.group("checkers");
        println!("{:?}", checkers.ask_any::<_, Result<i64, String>>(&text(body), wait).await);
    }
    for _ in 0..2 {
        println!("{:?}", node.entity("notes", "ada").ask::<_, i64>(&text("tea"), wait).await);
    }
    node.shutdown(wait).await;
    Ok(())
}

async fn host(seeds: &[&str]) -> Result<(), Error> {
    let node = start(seeds).await?;
    if seeds.is_empty() {
        node.cluster().join([node.address()]).await?;
    }
    let count = async |letters: &mut u64, text: Text, cx: &mut Context| {
        *letters += text.body.len() as u64;
        if text.body == "stop" {
            cx.stop();
        }
        if cx.is_ask() { cx.reply(letters) } else { Ok(()) }
    };
    let _entities = node.entities_with("letters", 0_u64, count).in_memory().start()?;
    println!("{}", node.address());
    std::future::pending().await
}

async fn tell(path: &str, count: u64, size: usize, pace: Option<&str>) -> Result<(), Error> {
    let node = start(&[]).await?;
    let text = Text { body: "x".repeat(size) };
    let actor = node.resolve(path)?;
    let started = Instant::now();
    for number in 0..count {
        if pace.is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if number == count / 2 {
            println!("half");
        }
        actor.send(&text).await?;
    }
    // Finish with an ask, whose reply confirms that all tells were handled.
    let wait = Duration::from_secs(300);
    let last: Result<Vector, _> = actor.ask(&text, wait).await;
    last?;
    println!("{:.0} tells/s", count as f64 / started.elapsed().as_secs_f64());
    Ok(())
}

async fn ask(path: &str, body: &str, seeds: &[&str]) -> Result<(), Error> {
    let node = start(seeds).await?;
    let text = Text { body: body.to_owned() };
    let wait = Duration::from_secs(20);
    let reply: Result<Vector, String> = if seeds.is_empty() {
        node.resolve(path)?.ask(&text, wait).await.map_err(|error| error.to_string())
    } else {
        node.group(path).when_members(1).await?;
        node.group(path).ask_any(&text, wait).await.map_err(|error| error.to_string())
    };
    println!("{reply:?}");
    node.shutdown(wait).await;
    Ok(())
}

async fn publish(seed: &str) -> Result<(), Error> {
    let node = start(&[seed]).await?;
    node.cluster().when_up().await?;
    let mut texts = node.group("texts").subscribe::<Text>().present_as("rust").await?;
    while let Some(published) = texts.next().await {
        if let Published::Message(text) = published {
            node.group("echoes").publish(&text)?;
            node.group("bytes").publish(&Raw { content: text.body.into_bytes() })?;
        }
    }
    Ok(())
}

async fn load(path: &str, count: u64, concurrency: u64, seeds: &[&str]) -> Result<(), Error> {
    let node = start(seeds).await?;
    let group = (!seeds.is_empty()).then(|| node.group(path).repeat_lost_asks());
    let members = std::env::var("MEMBERS").map_or(Ok(1), |text| text.parse())?;
    if let Some(group) = &group {
        group.when_members(members).await?;
    }
    let actor = if seeds.is_empty() { Some(node.resolve(path)?) } else { None };
    println!("begin");
    let started = Instant::now();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..concurrency {
        let group = group.clone();
        let actor = actor.clone();
        tasks.spawn(async move {
            let text = Text { body: "x".repeat(93) };
            let wait = Duration::from_secs(60);
            let mut failures = HashMap::<String, u64>::new();
            for _ in 0..count / concurrency {
                let reply: Result<Vector, String> = match (&group, &actor) {
                    (Some(group), _) => {
                        group.ask_any(&text, wait).await.map_err(|error| error.to_string())
                    }
                    (_, Some(actor)) => {
                        actor.ask(&text, wait).await.map_err(|error| error.to_string())
                    }
                    _ => Err("no target".to_owned()),
                };
                if let Err(error) = reply {
                    *failures.entry(error).or_default() += 1;
                }
            }
            failures
        });
    }
    let failures: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    println!("{:.0} asks/s, failed: {failures:?}", count as f64 / started.elapsed().as_secs_f64());
    node.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

async fn watch(seed: &str) -> Result<(), Error> {
    let node = start(&[seed]).await?;
    let mut updates = node.cluster().subscribe();
    node.cluster().when_up().await?;
    println!("{}", node.address());
    while let Some(update) = updates.next().await {
        if let ClusterUpdate::Event(event) = update {
            println!("{event}");
        }
    }
    Ok(())
}

async fn journal(path: &str, count: u64) -> Result<(), Error> {
    let node = start(&[]).await?;
    let store = Store::in_memory();
    let texts = node.journal::<Text>("texts", &store)?;
    let follower = texts.follow(&node.resolve(path)?).start()?;
    let mut last = 0;
    for number in 0..count {
        last = texts.append(&Text { body: number.to_string() }).await?;
    }
    println!("{}", node.address());
    follower.when_confirmed(last).await;
    println!("confirmed");
    Ok(())
}

async fn wrong(path: &str) -> Result<(), Error> {
    let wait = Duration::from_secs(20);
    let node = start(&[]).await?;
    let actor = node.resolve(path)?;
    // Establish a link first, so that each node knows which message types the other accepts.
    let reply: Result<Vector, _> = actor.ask(&Text { body: "a".to_owned() }, wait).await;
    println!("right: {}", reply.is_ok());
    let reply: Result<u32, _> = actor.ask(&Secret { number: 7 }, wait).await;
    println!(
        "format: {}",
        reply.map_or_else(|error| error.to_string(), |number| number.to_string())
    );
    let builder = Node::builder("Search").codecs(other::OTHER).listen("tcp://127.0.0.1:0");
    let node = builder.start().await?;
    let title = OtherText { title: "a".to_owned() };
    let reply: Result<(), _> = node.resolve(path)?.ask(&title, wait).await;
    println!("fields: {}", reply.map_or_else(|error| error.to_string(), |()| "replied".to_owned()));
    Ok(())
}
