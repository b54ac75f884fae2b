//! Comparison benchmark for atomr with atomr-remote, using default settings, TCP and the library's
//! bincode codec.
//!
//! This version of the library has no remote ask, because messages carry no reply address. The
//! benchmark emulates an ask as users would have to: with two tells, and with the asker's path and
//! a correlation number in the message.

#![forbid(unsafe_code)]

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use atomr_config::Config;
use atomr_core::actor::{Actor, ActorRef, ActorSystem, Context, Props};
use atomr_remote::{RemoteSettings, RemoteSystem};
use serde::{Deserialize, Serialize};
use tellwire_peers::{Arrivals, Failure, Peer};
use tokio::sync::oneshot;

fn main() -> Result<(), Failure> {
    tellwire_peers::run::<Atomr>()
}

#[derive(Clone)]
struct Atomr {
    notes: Arc<[ActorRef<Note>]>,
    echo: ActorRef<Question>,
    pending: PendingAsks,
    /// The path of the actor that receives the replies.
    reply_to: String,
    next_number: Arc<AtomicU64>,
    _system: Arc<RemoteSystem>,
}

/// The pending asks, by correlation number.
type PendingAsks = Arc<Mutex<HashMap<u64, oneshot::Sender<Note>>>>;

#[derive(Serialize, Deserialize)]
struct Note {
    sequence: u64,
    text: String,
}

#[derive(Serialize, Deserialize)]
struct Question {
    number: u64,
    reply_to: String,
    note: Note,
}

#[derive(Serialize, Deserialize)]
struct Answer {
    number: u64,
    note: Note,
}

struct Notes(Arc<Arrivals>);

#[async_trait::async_trait]
impl Actor for Notes {
    type Msg = Note;

    async fn handle(&mut self, _: &mut Context<Self>, note: Note) {
        self.0.count(note.sequence);
    }
}

struct Echo {
    system: Arc<RemoteSystem>,
    askers: HashMap<String, ActorRef<Answer>>,
}

#[async_trait::async_trait]
impl Actor for Echo {
    type Msg = Question;

    async fn handle(&mut self, _: &mut Context<Self>, question: Question) {
        let Question { number, reply_to, note } = question;
        if !self.askers.contains_key(&reply_to)
            && let Some(asker) = self.system.actor_selection(&reply_to)
        {
            self.askers.insert(reply_to.clone(), asker);
        }
        if let Some(asker) = self.askers.get(&reply_to) {
            asker.tell(Answer { number, note });
        }
    }
}

struct Answers(PendingAsks);

#[async_trait::async_trait]
impl Actor for Answers {
    type Msg = Answer;

    async fn handle(&mut self, _: &mut Context<Self>, answer: Answer) {
        if let Some(asker) = lock(&self.0).remove(&answer.number) {
            // An asker that has timed out no longer needs the reply.
            drop(asker.send(answer.note));
        }
    }
}

impl Peer for Atomr {
    const TELLS: u64 = 500_000;
    const ASKS: u64 = 10_000;
    type Receiver = Arc<RemoteSystem>;

    async fn receive(arrivals: Vec<Arc<Arrivals>>) -> Result<(String, Self::Receiver), Failure> {
        let system = Arc::new(start("receiver").await?);
        for (actor, arrivals) in arrivals.into_iter().enumerate() {
            let notes = Props::create(move || Notes(Arc::clone(&arrivals)));
            system.expose_actor(system.system.actor_of(notes, &format!("notes-{actor}"))?);
        }
        let echo_system = Arc::clone(&system);
        let echo = Props::create(move || Echo {
            system: Arc::clone(&echo_system),
            askers: HashMap::new(),
        });
        system.expose_actor(system.system.actor_of(echo, "echo")?);
        Ok((system.local_address.to_string(), system))
    }

    async fn connect(address: String, actors: usize) -> Result<Self, Failure> {
        let system = Arc::new(start("sender").await?);
        let pending = PendingAsks::default();
        let shared_pending = Arc::clone(&pending);
        let answers = Props::create(move || Answers(Arc::clone(&shared_pending)));
        system.expose_actor(system.system.actor_of(answers, "answers")?);
        let unresolved = || Failure::from("cannot resolve the actor path");
        let select = |actor| system.actor_selection(&format!("{address}/user/notes-{actor}"));
        let notes: Option<_> = (0..actors).map(select).collect();
        let echo = system.actor_selection(&format!("{address}/user/echo"));
        let peer = Self {
            notes: notes.ok_or_else(unresolved)?,
            echo: echo.ok_or_else(unresolved)?,
            pending,
            reply_to: format!("{}/user/answers", system.local_address),
            next_number: Arc::default(),
            _system: system,
        };
        // Until the link exists, each tell would start a handshake of its own.
        peer.ask(0).await?;
        Ok(peer)
    }

    async fn tell(&self, actor: usize, sequence: u64) -> Result<(), Failure> {
        self.notes[actor].tell(note(sequence));
        Ok(())
    }

    async fn ask(&self, sequence: u64) -> Result<(), Failure> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (reply_sender, answer) = oneshot::channel();
        lock(&self.pending).insert(number, reply_sender);
        self.echo.tell(Question { number, reply_to: self.reply_to.clone(), note: note(sequence) });
        let answer = tokio::time::timeout(ASK_TIMEOUT, answer).await??;
        if answer.sequence == sequence {
            Ok(())
        } else {
            Err("the reply has the wrong sequence number".into())
        }
    }
}

async fn start(name: &str) -> Result<RemoteSystem, Failure> {
    let system = ActorSystem::create(name, Config::reference()).await?;
    let system =
        RemoteSystem::start(system, "127.0.0.1:0".parse()?, RemoteSettings::default()).await?;
    system.register_bincode::<Note>();
    system.register_bincode::<Question>();
    system.register_bincode::<Answer>();
    Ok(system)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn note(sequence: u64) -> Note {
    Note { sequence, text: tellwire_peers::text() }
}

const ASK_TIMEOUT: Duration = Duration::from_secs(10);
