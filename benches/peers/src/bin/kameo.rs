//! Comparison benchmark for kameo with its `remote` feature. The settings are the defaults, except
//! for unencrypted TCP to match the other libraries.

#![forbid(unsafe_code)]

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kameo::actor::{ActorRef, RemoteActorRef, Spawn};
use kameo::message::{Context, Message};
use kameo::remote::{self, messaging};
use kameo::{Actor, RemoteActor, remote_message};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, SwarmBuilder, plaintext, tcp, yamux};
use serde::{Deserialize, Serialize};
use tellwire_peers::{Arrivals, Failure, Peer};
use tokio::sync::oneshot;

fn main() -> Result<(), Failure> {
    tellwire_peers::run::<Kameo>()
}

#[derive(Clone)]
struct Kameo {
    notes: Arc<[RemoteActorRef<Notes>]>,
}

#[derive(Actor, RemoteActor)]
struct Notes(Arc<Arrivals>);

#[derive(Serialize, Deserialize)]
struct Note {
    sequence: u64,
    text: String,
}

#[remote_message]
impl Message<Note> for Notes {
    type Reply = ();

    async fn handle(&mut self, note: Note, _: &mut Context<Self, ()>) {
        self.0.count(note.sequence);
    }
}

#[derive(Serialize, Deserialize, kameo::Reply)]
struct Question {
    sequence: u64,
    text: String,
}

#[remote_message]
impl Message<Question> for Notes {
    type Reply = Question;

    async fn handle(&mut self, question: Question, _: &mut Context<Self, Question>) -> Question {
        question
    }
}

/// Lists the counting actors, which are too many for the library's registry of names.
#[derive(Actor, RemoteActor)]
struct Directory(Vec<ActorRef<Notes>>);

#[derive(Serialize, Deserialize)]
struct List;

#[remote_message]
impl Message<List> for Directory {
    type Reply = Vec<RemoteActorRef<Notes>>;

    async fn handle(&mut self, _: List, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        let mut list = Vec::new();
        for notes in &self.0 {
            list.push(notes.into_remote_ref().await);
        }
        list
    }
}

impl Peer for Kameo {
    const TELLS: u64 = 50_000;
    const ASKS: u64 = 10_000;
    type Receiver = ActorRef<Directory>;

    async fn receive(arrivals: Vec<Arc<Arrivals>>) -> Result<(String, Self::Receiver), Failure> {
        let address = start(None).await?;
        let notes = arrivals.into_iter().map(Notes).map(Notes::spawn).collect();
        let directory = Directory::spawn(Directory(notes));
        directory.register(NAME).await?;
        Ok((address.to_string(), directory))
    }

    async fn connect(address: String, _actors: usize) -> Result<Self, Failure> {
        start(Some(address.parse()?)).await?;
        for _ in 0..1_000 {
            if let Ok(Some(directory)) = RemoteActorRef::<Directory>::lookup(NAME).await {
                return Ok(Self { notes: directory.ask(&List).await?.into() });
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err("timed out looking up the receiving actor".into())
    }

    async fn tell(&self, actor: usize, sequence: u64) -> Result<(), Failure> {
        let text = tellwire_peers::text();
        Ok(self.notes[actor].tell(&Note { sequence, text }).send()?)
    }

    async fn tell_confirmed(&self, sequence: u64) -> Result<(), Failure> {
        let text = tellwire_peers::text();
        Ok(self.notes[0].tell(&Note { sequence, text }).send_ack().await?)
    }

    async fn ask(&self, sequence: u64) -> Result<(), Failure> {
        let text = tellwire_peers::text();
        let answer = self.notes[0].ask(&Question { sequence, text }).await?;
        if answer.sequence == sequence {
            Ok(())
        } else {
            Err("the reply has the wrong sequence number".into())
        }
    }
}

/// Starts a node, dials `peer` if given, and returns the node's listen address.
async fn start(peer: Option<Multiaddr>) -> Result<Multiaddr, Failure> {
    let plain = |key: &Keypair| Ok::<_, Infallible>(plaintext::Config::new(key));
    let mut swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::default(), plain, yamux::Config::default)?
        .with_behaviour(|key| {
            let peer_id = key.public().to_peer_id();
            remote::Behaviour::new(peer_id, messaging::Config::default())
        })?
        .with_swarm_config(|config| config.with_idle_connection_timeout(IDLE_TIMEOUT))
        .build();
    swarm.behaviour().try_init_global()?;
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse()?)?;
    if let Some(peer) = peer {
        if let Some(Protocol::P2p(id)) = peer.iter().last() {
            swarm.add_peer_address(id, peer.clone());
        }
        swarm.dial(peer)?;
    }
    let (address_sender, address) = oneshot::channel();
    tokio::spawn(drive(swarm, address_sender));
    Ok(address.await?)
}

async fn drive(mut swarm: Swarm<remote::Behaviour>, address_sender: oneshot::Sender<Multiaddr>) {
    let mut address_sender = Some(address_sender);
    loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await
            && let Some(address_sender) = address_sender.take()
        {
            let address = address.with(Protocol::P2p(*swarm.local_peer_id()));
            // Ignore the error if the caller has stopped waiting for the address.
            drop(address_sender.send(address));
        }
    }
}

const NAME: &str = "notes";
/// The idle connection timeout, longer than any silence between the two processes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
