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
/// The number of stalled actors that an account isolates.
const MAX_STALLED: usize = 15;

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

    fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Returns whether the actor promptly receives one more message.
    async fn is_served(&mut self) -> bool {
        let before = self.sent;
        self.tell(1, 0);
        sleep(Duration::from_millis(100)).await;
        self.sent > before && self.has_received_last()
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

/// Returns the shared account that the protocol's hash assigns to a path.
fn account(path: &str) -> u32 {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    (path.bytes().fold(0x811c_9dc5, step) >> 16) % 1024
}

/// Returns paths in the first `accounts` shared accounts.
fn colliding_paths(accounts: u32) -> impl Iterator<Item = String> {
    let paths = (0_u32..).map(|number| format!("/user/{number}/session"));
    paths.filter(move |path| account(path) < accounts)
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
            15 if random.u8(..3) == 0 => {
                for session in sessions.iter_mut().filter(|_| random.u8(..5) > 0) {
                    if !session.is_stalled.send_replace(true) {
                        session.tell(600, 0);
                    }
                }
            }
            _ => sleep(Duration::from_millis(random.u64(..12))).await,
        }
    }
}

/// Asserts that each healthy actor is served, unless its account has more stalled actors than it
/// can isolate. Returns the number of actors that are blocked for that reason.
async fn assert_isolation(sessions: &mut [Session], case: &str) -> usize {
    let stalled = sessions.iter().filter(|session| session.is_stalled());
    let stalled = Vec::from_iter(stalled.map(|session| account(&session.path)));
    let mut blocked = 0;
    for session in sessions.iter_mut().filter(|session| !session.is_stalled()) {
        if !session.is_served().await {
            let neighbors = stalled.iter().filter(|other| **other == account(&session.path));
            assert!(neighbors.count() > MAX_STALLED, "{case}: {} is blocked", session.path);
            blocked += 1;
        }
    }
    blocked
}

/// Asserts that each tell has arrived in order, or is a dead letter.
fn assert_order_and_accounting(network: &Network, sessions: &[Session], seed: u64) {
    let mut missing = 0;
    for Session { received, sent, path, .. } in sessions {
        let received = received.lock().unwrap();
        assert!(received.is_sorted_by(|one, next| one < next), "seed {seed}: {path}");
        missing += u64::from(*sent) - received.len() as u64;
    }
    let stats = network.nodes().iter().map(Node::stats).collect::<Vec<_>>();
    let letters: u64 = stats.iter().map(|stats| stats.dead_letters_total()).sum();
    assert_eq!(missing, letters, "seed {seed}: {stats:?}");
    assert_eq!(stats[1].dead_letters_for(Reason::MailboxFull), 0, "seed {seed}");
}

/// Guarantee: backpressure.
#[tokio::test(start_paused = true)]
async fn order_accounting_and_isolation_hold_in_shared_accounts() {
    let mut blocked = 0;
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        // Node 1 sends to itself through the same flow control.
        let sender = usize::from(seed % 4 == 3);
        let network = start_with_full_dictionary(sender, random.usize(1..200)).await;
        let (from, to) = (network.node(sender).unwrap(), network.node(1).unwrap());
        let paths = colliding_paths(random.u32(1..3)).take(random.usize(2..3 * MAX_STALLED));
        let mut sessions = Vec::from_iter(paths.map(|path| Session::start(&from, &to, path)));
        for round in 0..6 {
            disturb(&network, &mut sessions, &mut random).await;
            // Halfway, some actors recover, and in the end all of them.
            for session in sessions.iter().filter(|_| round == 5 || round == 3 && random.bool()) {
                session.is_stalled.send_replace(false);
            }
            sleep(WAIT).await;
            blocked += assert_isolation(&mut sessions, &format!("seed {seed}/{round}")).await;
        }
        assert_order_and_accounting(&network, &sessions, seed);
    }
    assert!(blocked > 0, "no case has exceeded the limit of an account");
}

/// The replies back up, so the actor pauses the later asks, and then hangs in one of them.
#[tokio::test(start_paused = true)]
async fn actor_that_hangs_with_paused_asks_blocks_no_other_actor() {
    let network = start_with_full_dictionary(0, 4096).await;
    let nodes = network.nodes();
    let mut paths = colliding_paths(1);
    let is_stalled = watch::Sender::new(true);
    let gate = is_stalled.clone();
    let handled = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&handled);
    let handle = move |number: u32, cx: &mut Context| {
        record.lock().unwrap().push(number);
        if number < 40 {
            cx.reply(&"x".repeat(60_000)).unwrap();
        }
        let mut is_stalled = gate.subscribe();
        async move { drop(is_stalled.wait_for(|is_stalled| !is_stalled || number != 39).await) }
    };
    let hanging = nodes[1].spawn(paths.next().unwrap(), handle).unwrap();
    let hanging = nodes[0].resolve(hanging.path()).unwrap();
    let mut healthy = Session::start(&nodes[0], &nodes[1], paths.next().unwrap());
    for number in 0..50_u32 {
        let hanging = hanging.clone();
        tokio::spawn(async move { hanging.ask::<u32, String>(&number, 100 * WAIT).await });
    }
    sleep(WAIT).await;
    for number in 50..6_000_u32 {
        hanging.tell(&number).unwrap();
    }
    sleep(WAIT).await;
    assert!(healthy.is_served().await);

    is_stalled.send_replace(false);
    sleep(WAIT).await;
    assert!(handled.lock().unwrap().iter().copied().eq(0..6_000));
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
