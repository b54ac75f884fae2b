//! Comparison benchmark for ractor with ractor_cluster, using default settings, plain TCP and
//! manually serialized 100-byte notes.

#![forbid(unsafe_code)]

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use ractor::rpc::CallResult;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{BytesConvertable, NodeServer, NodeServerMessage, RactorClusterMessage};
use tellwire_peers::{Arrivals, Failure, Peer};

fn main() -> Result<(), Failure> {
    tellwire_peers::run::<Ractor>()
}

#[derive(Clone)]
struct Ractor {
    notes: Arc<[ActorRef<NotesMessage>]>,
}

#[derive(RactorClusterMessage)]
enum NotesMessage {
    Tell(Note),
    #[rpc]
    Ask(Note, RpcReplyPort<Note>),
}

struct Note {
    sequence: u64,
    text: String,
}

impl BytesConvertable for Note {
    fn into_bytes(self) -> Vec<u8> {
        [&self.sequence.to_be_bytes()[..], self.text.as_bytes()].concat()
    }

    fn from_bytes(bytes: Vec<u8>) -> Self {
        let Some((sequence, text)) = bytes.split_first_chunk() else {
            // The trait offers no way to return an error.
            panic!("the note is too short to contain a sequence number")
        };
        let text = String::from_utf8_lossy(text).into_owned();
        Self { sequence: u64::from_be_bytes(*sequence), text }
    }
}

struct Notes(Arc<Arrivals>);

impl Actor for Notes {
    type Msg = NotesMessage;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<NotesMessage>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<NotesMessage>,
        message: NotesMessage,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match message {
            NotesMessage::Tell(note) => self.0.count(note.sequence),
            NotesMessage::Ask(note, reply) => reply.send(note)?,
        }
        Ok(())
    }
}

impl Peer for Ractor {
    const TELLS: u64 = 1_000_000;
    const ASKS: u64 = 20_000;
    type Receiver = ActorRef<NodeServerMessage>;

    async fn receive(arrivals: Vec<Arc<Arrivals>>) -> Result<(String, Self::Receiver), Failure> {
        let mut cells = Vec::new();
        for arrivals in arrivals {
            cells.push(Actor::spawn(None, Notes(arrivals), ()).await?.0.get_cell());
        }
        pg::join(GROUP.to_owned(), cells);
        let (port, server) = start("receiver").await?;
        Ok((format!("127.0.0.1:{port}"), server))
    }

    async fn connect(address: String, actors: usize) -> Result<Self, Failure> {
        let (_, server) = start("sender").await?;
        ractor_cluster::client_connect(&server, address).await?;
        Ok(Self { notes: find_receivers(actors).await?.into_iter().map(ActorRef::from).collect() })
    }

    async fn tell(&self, actor: usize, sequence: u64) -> Result<(), Failure> {
        self.notes[actor]
            .cast(NotesMessage::Tell(note(sequence)))
            .map_err(|error| error.to_string().into())
    }

    async fn ask(&self, sequence: u64) -> Result<(), Failure> {
        let answer = self.notes[0]
            .call(|reply| NotesMessage::Ask(note(sequence), reply), Some(ASK_TIMEOUT))
            .await;
        match answer.map_err(|error| error.to_string())? {
            CallResult::Success(answer) if answer.sequence == sequence => Ok(()),
            CallResult::Success(_) => Err("the reply has the wrong sequence number".into()),
            CallResult::Timeout => Err("the ask timed out".into()),
            CallResult::SenderError => Err("the reply channel was closed".into()),
        }
    }
}

/// Starts a node and returns its port. The port is picked in advance, because the library does not
/// report an automatically assigned port.
async fn start(name: &str) -> Result<(u16, ActorRef<NodeServerMessage>), Failure> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let cookie = "peers".to_owned();
    let host = "127.0.0.1".to_owned();
    let server = NodeServer::new(port, cookie, name.to_owned(), host, None, None)
        .with_listen_addr(Ipv4Addr::LOCALHOST.into());
    let (server, _) = Actor::spawn(None, server, ()).await?;
    Ok((port, server))
}

/// Waits until the nodes have exchanged their process groups, and returns the receiving actors.
async fn find_receivers(actors: usize) -> Result<Vec<ActorCell>, Failure> {
    for _ in 0..1_000 {
        let members = pg::get_members(&GROUP.to_owned());
        if members.len() == actors {
            return Ok(members);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err("timed out looking up the receiving actors".into())
}

fn note(sequence: u64) -> Note {
    Note { sequence, text: tellwire_peers::text() }
}

const GROUP: &str = "notes";
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
