//! The ways in which the two nodes of a case are connected.

use tellwire::codec::{CodecEntry, Origin};
use tellwire::node::{DeliverError, InboundTell, NodeBuilder, RemoteMessageSink};
use tellwire::prelude::*;
use tellwire::transport::{Identity, InProcessNetwork, Tls};

use crate::bench::{Bench, Outcome, WAIT, arrive, expect, freeze_clock};
use crate::collections::CHATS;
use crate::messages::{COMMON, Clerk, Desk, OLD, Query, Small, small};
use crate::persistent::ACCOUNTS;

pub struct Pair {
    pub caller: Node,
    pub host: Node,
}

/// A function that starts two nodes.
pub type Setup = fn(&Bench) -> Outcome<Pair>;

impl Pair {
    /// Starts a [`Clerk`] on the host, and returns the caller's reference to it.
    pub fn desk(&self) -> Outcome<TypedRef<Desk>> {
        let desk = self.host.serve(Desk, "/user/desk", || Clerk).spawn()?;
        Ok(self.caller.resolve_typed(desk.path())?)
    }
}

pub fn builder() -> NodeBuilder {
    Node::builder("B").codecs(COMMON).codecs(OLD).codecs(ACCOUNTS).codecs(CHATS)
}

pub fn member() -> NodeBuilder {
    builder().listen("127.0.0.1:0")
}

/// Starts two members of one cluster.
pub fn join(bench: &Bench, caller: NodeBuilder, host: NodeBuilder) -> Outcome<Pair> {
    bench.block_on(async {
        let host = host.start().await?;
        let caller = caller.seeds([host.address()]).start().await?;
        caller.cluster().when_up().await?;
        Ok(Pair { caller, host })
    })
}

pub fn cluster(bench: &Bench) -> Outcome<Pair> {
    join(bench, member(), member())
}

/// The caller is a client instead of a member.
pub fn client(bench: &Bench) -> Outcome<Pair> {
    let host = bench.block_on(member().single_node().start())?;
    let caller = bench.block_on(builder().client().seeds([host.address()]).start())?;
    Ok(Pair { caller, host })
}

pub fn tls(bench: &Bench) -> Outcome<Pair> {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let certificate = certified.cert.pem();
    let key = certified.signing_key.serialize_pem();
    let tls = Tls::new(Identity::from_pem(&certificate, key, &certificate)?);
    let node = || builder().listen("tls://127.0.0.1:0").transport(tls.clone());
    join(bench, node(), node())
}

pub fn lz4(bench: &Bench) -> Outcome<Pair> {
    join(bench, member().compress(), member().compress())
}

/// The host has a sink that passes each tell on.
pub fn wrapped_sink(bench: &Bench) -> Outcome<Pair> {
    join(bench, member(), member().wrap_sink(Pass))
}

/// The link has carried one message to each of 2,000 sessions, which have ended.
pub fn after_churn(bench: &Bench) -> Outcome<Pair> {
    let Pair { caller, host } = cluster(bench)?;
    for number in 0..2_000 {
        let session = host.serve(Desk, format!("/user/ended/{number}"), || Clerk).spawn()?;
        bench.block_on(caller.resolve_typed::<Desk>(session.path())?.ask(&Query(1), WAIT))?;
        session.stop();
    }
    Ok(Pair { caller, host })
}

/// The host has 100,000 paths that receive nothing.
pub fn idle_paths(bench: &Bench) -> Outcome<Pair> {
    let pair = cluster(bench)?;
    for number in 0..100_000 {
        pair.host.register(format!("/user/idle-{number}"), |_: Small| {})?;
    }
    Ok(pair)
}

/// The link uses no socket.
pub fn in_process(bench: &Bench) -> Outcome<Pair> {
    let network = InProcessNetwork::new();
    join(bench, in_network(&network), in_network(&network))
}

/// Like [`in_process`], but the caller also has links to 1,000 other nodes.
pub fn idle_peers(bench: &Bench) -> Outcome<Pair> {
    let network = InProcessNetwork::new();
    let pair = join(bench, in_network(&network), in_network(&network))?;
    // A running clock would make the setup wait for the heartbeats of all earlier peers.
    let _frozen = freeze_clock();
    for _ in 0..1_000 {
        let peer = Box::leak(Box::new(bench.block_on(in_network(&network).start())?));
        let arrived = expect(1);
        pair.caller.resolve(peer.register("/user/idle", |_: Small| arrive())?)?.tell(&small())?;
        bench.block_on(arrived);
    }
    Ok(pair)
}

/// Both nodes know 10,000 further message types.
pub fn many_manifests(bench: &Bench) -> Outcome<Pair> {
    // `remote_messages!` builds the same entries, but accepts only literal names.
    let origin = Origin::new(file!(), line!(), module_path!());
    let entry = |number| {
        let manifest = format!("b.v1.Known{number:05}").leak();
        CodecEntry::reading::<Query, Bincode, ()>(manifest, origin)
    };
    let table = &*Vec::from_iter((0..10_000).map(entry)).leak();
    join(bench, member().codecs(table), member().codecs(table))
}

fn in_network(network: &InProcessNetwork) -> NodeBuilder {
    builder().listen("mem://bench:0").transport(network.clone())
}

struct Pass<S>(S);

impl<S: RemoteMessageSink> RemoteMessageSink for Pass<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        self.0.deliver(tell)
    }
}
