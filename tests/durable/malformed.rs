//! Malformed and extreme hints and timers, sent by another member of a simulated cluster.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::cell::Cell;
use std::sync::Once;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Store;
use tellwire::codec::{Bincode, Bytes, Codec, encode};
use tellwire::entity::PersistentEntity;
use tellwire::event::Reason;
use tellwire::time::Schedule;
use tellwire::{RemoteMessage, RemoteRef};
use tellwire_proto::entity::pdu::{Body, Cargo, EntityAnswer, EntityPdu};
use tokio::time::sleep;

use crate::fixtures::WAIT;
use crate::script::Step::Note;
use crate::script::{KEY, Rig, SECOND, Script, Scripted, script};

/// One entry of a `tellwire.v1.Timers` message.
#[derive(Clone, Serialize, Deserialize)]
struct Timer {
    name: String,
    /// Seconds and nanoseconds.
    remaining: (u64, u32),
    repeat: Option<(String, u64)>,
    format: String,
    payload: Vec<u8>,
}

impl Timer {
    /// Returns a valid timer that is due at once, and records `note`.
    fn new(note: u64) -> Self {
        let mut payload = Vec::new();
        encode(&script(&[Note(note)]), &mut payload).unwrap();
        let format = format!("bincode:{}", Script::MANIFEST);
        Self { name: note.to_string(), remaining: (0, 0), repeat: None, format, payload }
    }

    fn repeating(note: u64, recurrence: &str, scheduled: u64) -> Self {
        Self { repeat: Some((recurrence.to_owned(), scheduled)), ..Self::new(note) }
    }
}

/// Returns the number of panics on this thread, which runs all tasks of a simulated cluster. Only
/// panics after the first call are counted.
fn panics() -> usize {
    thread_local!(static PANICS: Cell<usize> = const { Cell::new(0) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            previous(info);
        }));
    });
    PANICS.get()
}

fn bincode<T>(value: &T) -> Vec<u8>
where
    Bincode: Codec<T>,
{
    let mut bytes = Vec::new();
    Bincode::encode(value, &mut bytes).unwrap();
    bytes
}

/// Returns every truncation of a payload, and payloads that announce a huge length.
fn corruptions(payload: &[u8]) -> Vec<Vec<u8>> {
    let truncated = (0..payload.len()).map(|length| payload[..length].to_vec());
    truncated.chain([bincode(&u64::MAX), bincode(&u32::MAX), vec![0xff; 64]]).collect()
}

fn service(from: &Rig, to: &Rig, path: &str) -> RemoteRef {
    // A service identifies the sending member by the path of the sender.
    let sender = format!("{}/user/sender", from.node.address()).parse().unwrap();
    from.node.resolve(format!("{}{path}", to.node.address())).unwrap().sent_by(&sender)
}

fn undecodable(rig: &Rig) -> usize {
    let letters = rig.node.stats().dead_letters;
    let count = letters.iter().find(|(reason, _)| *reason == Reason::Undecodable);
    count.map_or(0, |(_, count)| usize::try_from(*count).unwrap())
}

/// Transfers all shards of the kind, with the given timers for each key.
async fn transfer(from: &Rig, to: &Rig, epoch: u64, timers: Vec<(&str, Vec<u8>)>) -> EntityAnswer {
    let entry = |(key, payload): (&str, _)| {
        (key.to_owned(), "bincode:tellwire.v1.Timers".to_owned(), Bytes(payload))
    };
    let states = timers.into_iter().map(entry).collect();
    let cargo =
        Cargo { shards: (0..16).map(|shard| (shard, epoch)).collect(), part: 0, parts: 1, states };
    let pdu = EntityPdu { kind: Scripted::KIND.to_owned(), body: Body::Cargo(cargo) };
    service(from, to, "/system/entity").ask(&pdu, WAIT).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn invalid_hints_neither_panic_nor_disturb_reminders() {
    let panics_before = panics();
    let (_network, [host, member]) = Rig::cluster().await;
    host.persist(host.typed(), &Store::in_memory()).start().unwrap();
    let schedule = || Schedule::after(3 * SECOND);
    host.call(move |cx| cx.set_reminder("r", schedule(), &script(&[Note(1)])).unwrap()).await;
    host.trace.restart_clock();

    let hint = |kind: &str, slots: Vec<(u16, u64)>| bincode(&(kind.to_owned(), slots));
    let everywhere = |due| (0..=u16::MAX).step_by(51).map(|slot| (slot, due)).collect();
    let extreme = [0, 1, u64::MAX / 2, u64::MAX / 2 + 1, u64::MAX]
        .map(|due| hint(Scripted::KIND, everywhere(due)));
    let unknown = ["", "unknown", "a/b\n"].map(|kind| hint(kind, vec![(0, 0)]));
    let malformed = corruptions(&hint(Scripted::KIND, vec![(u16::MAX, u64::MAX)]));
    let hints = service(&member, &host, "/system/entity-due");
    for payload in extreme.iter().rev().chain(&unknown).chain(&malformed) {
        hints.tell_encoded("bincode:tellwire.v1.Due", payload).unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    host.trace.run_through(4).await;
    assert_eq!(undecodable(&host), malformed.len());
    assert_eq!((host.trace.seconds_of(1), panics()), (vec![3], panics_before));
}

#[tokio::test(start_paused = true)]
async fn transfer_with_malformed_timers_is_refused() {
    let panics_before = panics();
    let (_network, [member, host]) = Rig::cluster().await;
    let owner = member.typed().in_memory().start().unwrap();
    member.ask(&[]).await.unwrap();
    host.typed().in_memory().start().unwrap();
    sleep(SECOND).await;
    let mut payloads = corruptions(&bincode(&vec![Timer::repeating(1, "every 5", 9)]));
    payloads.push(bincode(&vec![Timer { remaining: (u64::MAX, u32::MAX), ..Timer::new(1) }]));
    for (epoch, payload) in (owner.shards()[0].1 + 100..).zip(payloads) {
        let answer = transfer(&member, &host, epoch, vec![(KEY, payload)]).await;
        assert!(matches!(answer, EntityAnswer::Refused { .. }), "{answer:?}");
    }
    host.ask(&[]).await.unwrap();
    assert_eq!((host.trace.notes(), panics()), (vec![], panics_before));
}

#[tokio::test(start_paused = true)]
async fn invalid_timers_become_dead_letters_and_extreme_timers_run() {
    let panics_before = panics();
    let (_network, [member, host]) = Rig::cluster().await;
    let owner = member.typed().in_memory().start().unwrap();
    member.ask(&[]).await.unwrap();
    host.typed().in_memory().start().unwrap();
    sleep(SECOND).await;
    let invalid = [
        Timer { name: String::new(), ..Timer::new(0) },
        Timer { name: "n".repeat(129), ..Timer::new(0) },
        Timer { format: String::new(), ..Timer::new(0) },
        Timer { format: "bincode:u64".to_owned(), ..Timer::new(0) },
        Timer { payload: vec![0xff; 9], ..Timer::new(0) },
        Timer::repeating(0, "", 0),
        Timer::repeating(0, "every 0", 0),
        Timer::repeating(0, "every -1", 0),
        Timer::repeating(0, "cron", 0),
        Timer::repeating(0, "cron Nowhere * * * * *", 0),
        Timer::repeating(0, "cron UTC */0 * * * é", 0),
    ];
    let extreme = [
        Timer::new(1),
        Timer::repeating(2, "every 253402300799999", u64::MAX),
        Timer::repeating(3, "cron UTC 0 0 1 7 *", 0),
        Timer::repeating(4, "cron UTC * * * * *", u64::MAX),
        Timer { remaining: (u64::MAX, 999_999_999), ..Timer::new(5) },
    ];
    // These may be refused or accepted.
    let mut doubtful = vec![Timer::repeating(6, &format!("every {}", u64::MAX), 0)];
    doubtful.resize(1_030, Timer { remaining: (3_600, 0), ..Timer::new(0) });
    let timers = vec![
        (KEY, bincode(&[&invalid[..], &extreme].concat())),
        ("crowded", bincode(&doubtful)),
        ("", bincode(&vec![Timer::new(6)])),
    ];
    let answer = transfer(&member, &host, owner.shards()[0].1 + 100, timers).await;
    assert_eq!(answer, EntityAnswer::Done);
    sleep(2 * SECOND).await;
    let mut notes = host.trace.notes();
    notes.retain(|note| *note != 6);
    notes.sort_unstable();
    assert_eq!(notes, [1, 2, 3, 4]);
    let beyond_limit = doubtful.len() - 1_024;
    assert!(undecodable(&host) >= invalid.len() + beyond_limit, "{}", undecodable(&host));
    host.ask(&[]).await.unwrap();
    assert_eq!(panics(), panics_before);
}
