//! The node program for mixed-version tests, started by `tests/mixed/run.py`. This file must
//! compile against the current version, and against each release in `builds.py`.
//!
//! For each capability that a release lacks, the script sets the configuration option
//! `lacks = "…"`, and for every release the option `released`. The oldest release also lacks the
//! feature `cli`.
//!
//! The first argument selects the mode. Each node prints its address, and runs until its standard
//! input closes.
//!
//! - Without arguments, the node waits for the command line to make the node join a cluster.
//! - `--no-admin SEED` joins through `SEED`, and refuses admin queries.
//! - `--member [SEED]` uses only remoting and membership, and takes commands from standard input.
//! - `--host URL [SEED]` hosts persistent entities, and takes commands from standard input.
//! - `--readable-host URL [SEED]` also makes the states readable, and indexes them.
//! - `--evolving URL [SEED]` hosts an entity whose types differ between the two versions.
//! - `--client [SEED]…` takes commands as a client of such hosts.
//! - `--database` runs a PostgreSQL server instead of a node, and prints its URL.
#![expect(clippy::print_stdout, reason = "the script reads the address")]
#![allow(deprecated, unexpected_cfgs, reason = "earlier releases compile this file too")]

use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        #[cfg(feature = "cli")]
        [] => operated::run(&[]).await,
        #[cfg(feature = "cli")]
        [mode, seeds @ ..] if mode == "--no-admin" => operated::run(seeds).await,
        [mode, seeds @ ..] if mode == "--member" => member::run(seeds).await,
        #[cfg(feature = "cli")]
        [mode, url, seeds @ ..] if mode == "--host" || mode == "--readable-host" => {
            storage::run_host(url, seeds).await
        }
        #[cfg(all(feature = "cli", not(lacks = "collections")))]
        [mode, url, seeds @ ..] if mode == "--evolving" => evolving::run(url, seeds).await,
        #[cfg(all(feature = "cli", not(lacks = "receipts")))]
        [mode, seeds @ ..] if mode == "--client" => storage::run_client(seeds).await,
        #[cfg(all(feature = "cli", feature = "testkit", unix))]
        [mode] if mode == "--database" => storage::run_database(),
        _ => Err("unknown mode".into()),
    }
}

/// Returns the endpoint that the script has reserved for this node.
fn endpoint() -> String {
    std::env::var("MIXED_ENDPOINT").unwrap_or_else(|_| "tcp://127.0.0.1:0".to_owned())
}

/// The mode that every release supports.
mod member {
    use std::error::Error;
    use std::io;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use tellwire::Node;
    use tellwire::codec::Bincode;
    use tellwire::node::Context;

    use super::endpoint;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// The oldest release cannot send a plain `u64`.
    #[derive(Serialize, Deserialize)]
    struct Number {
        value: u64,
    }

    tellwire::remote_messages! {
        /// The messages between members.
        table MESSAGES, codec = Bincode;
        "mixed.v1.Number" => Number,
    }

    /// Answers each command with one line, and leaves the cluster when the input closes.
    pub(super) async fn run(seeds: &[String]) -> Result<(), Box<dyn Error>> {
        let seed = seeds.first().cloned().unwrap_or_else(endpoint);
        let node = Node::builder("Mixed").listen(endpoint()).seeds([seed]).start().await?;
        node.spawn("/user/double", async |number: Number, cx: &mut Context| {
            cx.reply(&Number { value: 2 * number.value })
        })?;
        println!("{}", node.address());

        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            let answer = match line?.split(' ').collect::<Vec<_>>()[..] {
                ["members"] => describe_members(&node),
                ["double", peer, value] => {
                    let actor = node.resolve(format!("{peer}/user/double"))?;
                    let number = Number { value: value.parse()? };
                    let reply: Result<Number, _> = actor.ask(&number, TIMEOUT).await;
                    match reply {
                        Ok(doubled) => doubled.value.to_string(),
                        Err(error) => format!("failed {error:?}"),
                    }
                }
                _ => return Err("unknown command".into()),
            };
            println!("{answer}");
        }
        let report = node.shutdown(TIMEOUT).await;
        if report.has_left && report.in_time { Ok(()) } else { Err(format!("{report:?}").into()) }
    }

    /// Returns the address and the status of each member as JSON.
    fn describe_members(node: &Node) -> String {
        let mut rows = Vec::new();
        for member in node.cluster().members() {
            rows.push([member.node().address().to_string(), format!("{:?}", member.status())]);
        }
        format!("{rows:?}")
    }
}

/// The modes that the command line operates.
#[cfg(feature = "cli")]
mod operated {
    use std::error::Error;
    use std::io;
    use std::time::Duration;

    use tellwire::Node;
    use tellwire::membership::ClusterSettings;
    use tellwire::membership::downing::StableAfter;
    use tellwire::node::{Context, Peers};

    use super::endpoint;

    // The callers of a release do not know that the current version serves a protocol.
    #[cfg(not(released))]
    tellwire::protocol! {
        Doubler, trait DoublerActor {
            double: u64 => u64,
        }
    }

    #[cfg(not(released))]
    struct Double;

    #[cfg(not(released))]
    impl DoublerActor for Double {
        async fn double(
            &mut self,
            number: u64,
            _: &mut Context,
        ) -> Result<u64, tellwire::BoxError> {
            Ok(2 * number)
        }
    }

    /// With seeds, the node refuses admin queries, which include the `join` command.
    pub(super) async fn run(seeds: &[String]) -> Result<(), Box<dyn Error>> {
        let mut settings = ClusterSettings::lan();
        // A killed node must remain a member while the script examines the cluster.
        settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));

        let builder = Node::builder("Mixed").listen(endpoint()).cluster_settings(settings);
        let builder = if seeds.is_empty() {
            builder.admin(Peers::Trusted).standalone()
        } else {
            builder.admin(Peers::Nobody).seeds(seeds.to_vec())
        };
        let node = builder.start().await?;

        #[cfg(released)]
        let double = async |number: u64, cx: &mut Context| cx.reply(&(2 * number));
        #[cfg(released)]
        let actor = node.spawn("/user/double", double)?;
        #[cfg(not(released))]
        let actor = node.serve(Doubler, "/user/double", || Double).spawn()?;
        node.group("doublers").join(actor.path())?;

        println!("{}", node.address());
        tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
        Ok(())
    }
}

/// The modes that share a database.
#[cfg(feature = "cli")]
mod storage {
    use std::error::Error;
    use std::io;
    use std::time::Duration;

    use tellwire::Node;
    use tellwire::event::Reason;
    use tellwire::node::Context;
    use tellwire::service::journal::Store;

    use super::endpoint;
    #[cfg(not(lacks = "collections"))]
    use super::states::LINES;
    #[cfg(not(lacks = "receipts"))]
    use super::states::{INDEX, Reader, describe_edit};

    pub(super) const KIND: &str = "log";
    pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
    /// Short, so that a write that a crash has swallowed does not hold up the load for long.
    #[cfg(not(lacks = "receipts"))]
    const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

    /// Prints the URL of a new database, or `none` if PostgreSQL is not installed.
    #[cfg(all(feature = "testkit", unix))]
    pub(super) fn run_database() -> Result<(), Box<dyn Error>> {
        let server = tellwire::testkit::Postgres::start()?;
        let url = server.as_ref().map(tellwire::testkit::Postgres::database).transpose()?;
        println!("{}", url.as_deref().unwrap_or("none"));
        io::copy(&mut io::stdin(), &mut io::sink())?;
        Ok(())
    }

    /// Answers each command with one line, and shuts down gracefully when the input closes.
    pub(super) async fn run_host(url: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
        let store = Store::connect(url).await?;
        let builder = Node::builder("Mixed").listen(endpoint());
        let node = builder.standalone().start().await?;
        let seed = seeds.first().map_or(Ok(node.address()), |seed| seed.parse())?;
        node.cluster().join([seed]).await?;
        let entities = node.entities_with(KIND, String::new(), handle);
        #[cfg(not(lacks = "receipts"))]
        let entities = if std::env::args().any(|argument| argument == "--readable-host") {
            entities
                .readable()
                .index(INDEX, |log: &String| log.rsplit(' ').next().map(String::from))
        } else {
            entities
        };
        #[cfg(not(lacks = "collections"))]
        let entities = entities.collection(LINES);
        #[cfg(not(lacks = "receipts"))]
        let mut reader = Reader::default();
        let entities = entities.shards(16).kept_in(&store).start()?;
        let visits = node.journal::<String>("visits", &Store::in_memory())?;
        visits.open_to(tellwire::node::Peers::Any);
        println!("{}", node.address());

        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            let answer = match line?.split(' ').collect::<Vec<_>>()[..] {
                ["shards"] => entities.shards().len().to_string(),
                ["unknown"] => node.stats().unknown_frames.to_string(),
                #[cfg(not(lacks = "posts"))]
                ["roster"] => node.cluster().explain().await?.failover.is_active().to_string(),
                ["lost"] => node.stats().dead_letters_for(Reason::UnknownManifest).to_string(),
                ["sync", peer] => {
                    visits.append(&"visit ".repeat(100)).await?;
                    visits.sync(&peer.parse()?).await?.sent.to_string()
                }
                ["ask", key, message] => {
                    let reply = node.entity(KIND, key).ask(&message.to_owned(), TIMEOUT).await;
                    reply.unwrap_or_else(|error| format!("failed {error:?}"))
                }
                #[cfg(not(lacks = "posts"))]
                ["owner", key] => {
                    let owner = node.entity(KIND, key).location();
                    owner.map_or("none".to_owned(), |owner| owner.to_string())
                }
                #[cfg(not(lacks = "posts"))]
                ["attempts", key] => {
                    let pending = entities.pending(key).await?;
                    format!("{:?}", Vec::from_iter(pending.iter().map(|message| message.attempts)))
                }
                #[cfg(not(lacks = "receipts"))]
                ["once", key, id] => ask_once(&node.entity(KIND, key), id).await,
                #[cfg(not(lacks = "receipts"))]
                ["purge", key] => describe_edit(entities.purge(key, TIMEOUT).await),
                #[cfg(not(lacks = "receipts"))]
                ["update", key] => {
                    let change = |log: &mut String| log.push_str(" updated");
                    describe_edit(entities.update(key, TIMEOUT, change).await)
                }
                #[cfg(not(lacks = "receipts"))]
                ref command @ ["find" | "read" | "observe" | "next", ..] => {
                    reader.run(&node, command).await?
                }
                _ => return Err("unknown command".into()),
            };
            println!("{answer}");
        }
        let report = node.shutdown(TIMEOUT).await;
        if report.is_whole() { Ok(()) } else { Err(format!("{report:?}").into()) }
    }

    /// Sends each call through the gateway that its command names. `find` and `write` need a seed.
    #[cfg(not(lacks = "receipts"))]
    pub(super) async fn run_client(seeds: &[String]) -> Result<(), Box<dyn Error>> {
        let node = Node::builder("Mixed").client().seeds(seeds).start().await?;
        let mut reader = Reader::default();
        println!("{}", node.address());
        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            let answer = match &line?.split(' ').collect::<Vec<_>>()[..] {
                ["double", peer, value] => {
                    let actor = node.resolve(format!("{peer}/user/double"))?;
                    match actor.ask::<u64, u64>(&value.parse::<u64>()?, TIMEOUT).await {
                        Ok(doubled) => doubled.to_string(),
                        Err(error) => format!("failed {error:?}"),
                    }
                }
                ["once", key, id, gateway] => {
                    ask_once(&node.entity(KIND, key).via(&gateway.parse()?), id).await
                }
                ["write", key, message, id @ ..] => {
                    write(&node.entity(KIND, key), message, id.first().copied()).await
                }
                command => reader.run(&node, command).await?,
            };
            println!("{answer}");
        }
        Ok(())
    }

    /// Sends an idempotent ask whose message is its ID.
    #[cfg(not(lacks = "receipts"))]
    async fn ask_once(entity: &tellwire::entity::EntityRef, id: &str) -> String {
        match entity.ask_once(id, &id.to_owned(), TIMEOUT).await {
            Ok(reply) => reply,
            Err(tellwire::entity::AskOnceError::Unsupported) => "unsupported".to_owned(),
            Err(error) => format!("failed {error:?}"),
        }
    }

    /// Sends an idempotent ask if there is an ID, and otherwise a plain ask.
    #[cfg(not(lacks = "receipts"))]
    async fn write(
        entity: &tellwire::entity::EntityRef,
        message: &str,
        id: Option<&str>,
    ) -> String {
        let message = message.to_owned();
        if let Some(id) = id {
            let reply = entity.ask_once(id, &message, WRITE_TIMEOUT).await;
            reply.unwrap_or_else(|error| format!("failed {error:?}"))
        } else {
            let reply = entity.ask(&message, WRITE_TIMEOUT).await;
            reply.unwrap_or_else(|error| format!("failed {error:?}"))
        }
    }

    /// Runs a command, or adds the message to the state. Replies with the version and the state.
    async fn handle(
        log: &mut String,
        message: String,
        cx: &mut Context,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let version = std::env::var("MIXED_VERSION")?;
        match message.split(':').collect::<Vec<_>>()[..] {
            ["get"] => {}
            ["forget"] => cx.forget(),
            #[cfg(not(lacks = "posts"))]
            ["schedule"] => {
                use tellwire::time::Schedule;
                let second = Duration::from_secs(1);
                cx.set_reminder("reminder", Schedule::every(second), &"reminder".to_owned())?;
                cx.start_timer("timer", Schedule::after(3_600 * second), &"timer".to_owned())?;
            }
            #[cfg(not(lacks = "posts"))]
            ["post", key] => cx.post(&cx.resolve_entity(KIND, key), &"posted".to_owned())?,
            #[cfg(not(lacks = "posts"))]
            ["relay", key, label] => {
                log.push_str(&format!(" {label}"));
                cx.post(&cx.resolve_entity(KIND, key), &format!("{label}-posted"))?;
            }
            #[cfg(not(lacks = "receipts"))]
            ["request", key] => {
                let receiver = cx.resolve_entity(KIND, key);
                cx.request(&receiver, &"requested".to_owned(), &"outcome".to_owned())?;
            }
            #[cfg(not(lacks = "receipts"))]
            ["outcome"] => {
                log.push_str(if cx.outcome::<String>()?.is_ok() { " replied" } else { " gave-up" });
            }
            #[cfg(not(lacks = "collections"))]
            ["put", id] => cx.rows(LINES).put(id.parse()?, &())?,
            #[cfg(not(lacks = "collections"))]
            ["list"] => {
                let page = cx.rows(LINES).list(tellwire::entity::Span::all()).await?;
                let ids = String::from_iter(page.entries.iter().map(|row| format!(" {}", row.id)));
                return Ok(cx.reply(&format!("{version}{ids}"))?);
            }
            _ => log.push_str(&format!(" {message}")),
        }
        if cx.is_ask() {
            cx.reply(&format!("{version}{log}"))?;
        }
        Ok(())
    }
}

/// The commands that read and edit stored states. States are printed as JSON.
#[cfg(all(feature = "cli", not(lacks = "receipts")))]
mod states {
    use std::error::Error;

    use tellwire::Node;
    #[cfg(not(lacks = "collections"))]
    use tellwire::entity::{Collection, Span};
    use tellwire::entity::{EditError, Query, ReadError, StateStream};

    use super::storage::{KIND, TIMEOUT};

    #[cfg(not(lacks = "collections"))]
    pub(super) const LINES: Collection<u64, ()> = Collection::new("lines");
    pub(super) const INDEX: &str = "last";

    /// Keeps the stream of the latest `observe` command for the `next` command.
    #[derive(Default)]
    pub(super) struct Reader(Option<StateStream<String>>);

    impl Reader {
        pub(super) async fn run(
            &mut self,
            node: &Node,
            command: &[&str],
        ) -> Result<String, Box<dyn Error>> {
            let entity = |key: &str, gateway: &[&str]| match gateway.first() {
                Some(gateway) => gateway.parse().map(|host| node.entity(KIND, key).via(&host)),
                None => Ok(node.entity(KIND, key)),
            };
            let result = match command {
                ["find", prefix @ ..] => find(node, &prefix.concat()).await,
                ["read", key, gateway @ ..] => entity(key, gateway)?.read(TIMEOUT).await.map(json),
                #[cfg(not(lacks = "collections"))]
                ["rows", key, gateway @ ..] => {
                    let page = entity(key, gateway)?.read_rows(LINES, Span::all(), TIMEOUT).await;
                    page.map(|page| page.entries.len().to_string())
                }
                ["observe", key, gateway @ ..] => {
                    match entity(key, gateway)?.observe(TIMEOUT).await {
                        Ok(stream) => next(self.0.insert(stream)).await,
                        Err(error) => Err(error),
                    }
                }
                ["next"] => next(self.0.as_mut().ok_or("no state is being observed")?).await,
                _ => return Err("unknown command".into()),
            };
            Ok(result.unwrap_or_else(|error| match error {
                ReadError::Unsupported => "unsupported".to_owned(),
                ReadError::IndexBuilding(_) => "building".to_owned(),
                error => format!("failed {error:?}"),
            }))
        }
    }

    pub(super) fn describe_edit(result: Result<(), EditError>) -> String {
        match result {
            Ok(()) => "done".to_owned(),
            Err(EditError::Unsupported) => "unsupported".to_owned(),
            Err(error) => format!("failed {error:?}"),
        }
    }

    /// Returns the keys and states of all pages.
    async fn find(node: &Node, prefix: &str) -> Result<String, ReadError> {
        let mut query = Query::index(INDEX).prefix(prefix).limit(10);
        let mut entries = Vec::new();
        loop {
            let page = node.find_in::<String>(KIND, query.clone(), TIMEOUT).await?;
            for found in page.entries {
                entries.push([found.key, found.state?]);
            }
            let Some(next) = page.next else { return Ok(format!("{entries:?}")) };
            query = query.after(next);
        }
    }

    async fn next(stream: &mut StateStream<String>) -> Result<String, ReadError> {
        Ok(stream.next().await.transpose()?.map_or("ended".to_owned(), json))
    }

    fn json(state: Option<String>) -> String {
        state.map_or("null".to_owned(), |state| format!("{state:?}"))
    }
}

/// An entity whose state and message have other layouts in a release than in the current version.
#[cfg(all(feature = "cli", not(lacks = "collections")))]
mod evolving {
    use std::error::Error;
    use std::io;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use tellwire::codec::Bincode;
    use tellwire::node::Context;
    use tellwire::time::Schedule;
    use tellwire::{BoxError, Node, Store};

    use super::endpoint;
    use super::storage::TIMEOUT;

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Game {
        seats: Seats,
        reminders: u32,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Seats {
        /// The current version must keep this field, and a release must find it again.
        #[cfg(released)]
        streak: u32,
        moves: Vec<u32>,
    }

    #[cfg(released)]
    #[derive(Serialize, Deserialize)]
    struct Move {
        from: u32,
        to: u32,
    }

    #[cfg(not(released))]
    #[derive(Serialize, Deserialize)]
    struct Move {
        to: u32,
        from: u32,
    }

    tellwire::remote_messages! {
        table GAMES, codec = Bincode;
        "mixed.v1.Game" => Game { evolve },
        "mixed.v1.Move" => Move,
    }

    /// Answers `shards`, and `move FROM TO` with the owner's view of the game.
    pub(super) async fn run(url: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
        let store = Store::connect(url).await?;
        let seed = seeds.first().cloned().unwrap_or_else(endpoint);
        let node = Node::builder("Mixed").listen(endpoint()).seeds([seed]).start().await?;
        let games = node.entities_with("game", Game::default(), play);
        let games = games.shards(16).persist_in(&store).start()?;
        println!("{}", node.address());
        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            match line?.split(' ').collect::<Vec<_>>()[..] {
                ["shards"] => println!("{}", games.shards().len()),
                ["move", key, from, to] => {
                    let next = Move { from: from.parse()?, to: to.parse()? };
                    let reply = node.entity("game", key).ask(&next, TIMEOUT).await;
                    println!("{}", reply.unwrap_or_else(|error| format!("failed {error:?}")));
                }
                _ => return Err("unknown command".into()),
            }
        }
        node.shutdown(TIMEOUT).await;
        Ok(())
    }

    /// Records a move as two digits. The move from 0 to 0 only reads the game.
    async fn play(game: &mut Game, next: Move, cx: &mut Context) -> Result<(), BoxError> {
        let reminder = Move { from: 8, to: 9 };
        if (next.from, next.to) == (reminder.from, reminder.to) {
            game.reminders += 1;
            return Ok(());
        } else if next.to > 0 {
            game.seats.moves.push(10 * next.from + next.to);
            cx.set_reminder("tick", Schedule::every(Duration::from_secs(1)), &reminder)?;
        }
        #[cfg(released)]
        let streak = {
            game.seats.streak += u32::from(next.to > 0);
            game.seats.streak.to_string()
        };
        #[cfg(not(released))]
        let streak = "unknown";
        let moves = Vec::from_iter(game.seats.moves.iter().map(u32::to_string)).join(",");
        Ok(cx.reply(&format!("{streak} {moves} {}", game.reminders))?)
    }
}
