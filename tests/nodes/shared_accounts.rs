//! Tests of flow control for actors that share an account, because their paths are literals.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{Context, LocalActor, TellError};
use tellwire::testkit::Network;
use tellwire::{Node, RemoteRef};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::many_actors::start_with_full_dictionary;

const WAIT: Duration = Duration::from_secs(10);

/// An actor that records the numbers at the start of its messages, unless it is stalled.
struct Session {
    path: String,
    target: RemoteRef,
    actor: LocalActor,
    is_stalled: watch::Sender<bool>,
    received: Arc<Mutex<Vec<u32>>>,
    sent: u32,
}

impl Session {
    fn start(sender: &Node, receiver: &Node, path: String) -> Self {
        let (is_stalled, received) = (watch::Sender::new(false), Arc::default());
        let actor = spawn(receiver, &path, &is_stalled, &received);
        let target = sender.resolve(actor.path()).unwrap();
        Self { path, target, actor, is_stalled, received, sent: 0 }
    }

    async fn restart(&mut self, receiver: &Node) {
        self.actor.stop();
        self.is_stalled.send_replace(false);
        self.actor.stopped().await;
        self.actor = spawn(receiver, &self.path, &self.is_stalled, &self.received);
    }

    /// Tells up to `count` messages, until the outbox is full.
    fn tell(&mut self, count: u32, padding: usize) {
        for _ in 0..count {
            match self.target.tell(&format!("{} {}", self.sent, "x".repeat(padding))) {
                Ok(()) => self.sent += 1,
                Err(error) => return assert_eq!(error, TellError::Full),
            }
        }
    }

    fn has_received_last(&self) -> bool {
        self.received.lock().unwrap().last().map(|last| last + 1) == Some(self.sent)
    }
}

fn spawn(
    node: &Node,
    path: &str,
    is_stalled: &watch::Sender<bool>,
    received: &Arc<Mutex<Vec<u32>>>,
) -> LocalActor {
    let (is_stalled, received) = (is_stalled.clone(), Arc::clone(received));
    let handle = move |message: String, _: &mut Context| {
        let (mut is_stalled, received) = (is_stalled.subscribe(), Arc::clone(&received));
        async move {
            is_stalled.wait_for(|is_stalled| !is_stalled).await.unwrap();
            let (number, _) = message.split_once(' ').unwrap();
            received.lock().unwrap().push(number.parse().unwrap());
        }
    };
    node.spawn(path, handle).unwrap()
}

/// Returns paths that the protocol's hash assigns to the first `accounts` shared accounts.
fn colliding_paths(accounts: u32) -> impl Iterator<Item = String> {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let paths = (0_u32..).map(|number| format!("/user/{number}/session"));
    paths.filter(move |path| (path.bytes().fold(0x811c_9dc5, step) >> 16) % 1024 < accounts)
}

/// Tells bursts, stalls and restarts actors, and breaks links, in a random order.
async fn disturb(network: &Network, sessions: &mut [Session], random: &mut fastrand::Rng) {
    for _ in 0..random.usize(5..25) {
        let session = &mut sessions[random.usize(..sessions.len())];
        match random.u8(..20) {
            0..8 => session.tell(random.u32(1..700), random.usize(..40)),
            8 => session.tell(random.u32(1..3), random.usize(60_000..200_000)),
            9..12 => drop(session.is_stalled.send_replace(true)),
            12 => drop(session.is_stalled.send_replace(false)),
            13 => session.restart(&network.node(1).unwrap()).await,
            14 => network.reset(0, 1).unwrap(),
            _ => sleep(Duration::from_millis(random.u64(..12))).await,
        }
    }
}

/// Guarantee: backpressure.
#[tokio::test(start_paused = true)]
async fn order_accounting_and_isolation_hold_in_shared_accounts() {
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        // Node 1 sends to itself through the same flow control.
        let sender = usize::from(seed % 4 == 3);
        let network = start_with_full_dictionary(sender, random.usize(1..200)).await;
        let (from, to) = (network.node(sender).unwrap(), network.node(1).unwrap());
        let paths = colliding_paths(random.u32(1..4)).take(random.usize(2..15));
        let mut sessions = Vec::from_iter(paths.map(|path| Session::start(&from, &to, path)));
        for round in 0..6 {
            disturb(&network, &mut sessions, &mut random).await;
            for session in sessions.iter().filter(|_| round == 5) {
                session.is_stalled.send_replace(false);
            }
            sleep(WAIT).await;
            for session in sessions.iter_mut().filter(|session| !*session.is_stalled.borrow()) {
                let before = session.sent;
                session.tell(1, 0);
                sleep(Duration::from_millis(100)).await;
                let is_served = session.sent > before && session.has_received_last();
                assert!(is_served, "seed {seed}, round {round}: {} is blocked", session.path);
            }
        }
        let mut missing = 0;
        for Session { received, sent, path, .. } in &sessions {
            let received = received.lock().unwrap();
            assert!(received.is_sorted_by(|one, next| one < next), "seed {seed}: {path}");
            missing += u64::from(*sent) - received.len() as u64;
        }
        let stats = network.nodes().iter().map(Node::stats).collect::<Vec<_>>();
        let letters: u64 = stats.iter().map(|stats| stats.dead_letters_total()).sum();
        assert_eq!(missing, letters, "seed {seed}: {stats:?}");
        assert_eq!(stats[1].dead_letters_for(Reason::MailboxFull), 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_actor_gets_one_window_across_links_and_none_of_its_successor() {
    let network = start_with_full_dictionary(0, 16).await;
    let nodes = network.nodes();
    let start = |path| Session::start(&nodes[0], &nodes[1], path);
    let mut sessions = Vec::from_iter(colliding_paths(1).take(2).map(start));
    let [stalled, healthy] = &mut sessions[..] else { unreachable!() };
    stalled.is_stalled.send_replace(true);
    let before = nodes[1].stats().tells_received;
    for _ in 0..5 {
        stalled.tell(1_000, 0);
        healthy.tell(1_000, 0);
        sleep(WAIT).await;
        assert!(healthy.has_received_last());
        network.reset(0, 1).unwrap();
        sleep(WAIT).await;
    }
    let accepted = nodes[1].stats().tells_received - before - u64::from(healthy.sent);
    assert!(accepted < 600, "the stalled actor was sent {accepted} tells");

    network.crash(1).await.unwrap();
    let successor = network.restart(1).await.unwrap();
    let _actor = spawn(&successor, &stalled.path, &watch::Sender::new(false), &stalled.received);
    sleep(WAIT).await;
    stalled.tell(1, 0);
    sleep(WAIT).await;
    assert!(stalled.has_received_last());
}
