//! The errors and limits of effects, and invalid options of a kind.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Store;
use tellwire::entity::{EntitiesError, PersistentEntity};
use tellwire::node::{Context, EffectError};
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::script::Step::{Error, Note, Padding, Push};
use crate::script::{KEY, Rig, SECOND, SINK, Script, Scripted, script};

const MIB: usize = 1 << 20;
const MAX_COUNT: usize = 1_024;
const TOO_MANY: EffectError = EffectError::TooMany { limit: MAX_COUNT };

#[derive(Deserialize)]
struct Unencodable;

impl Serialize for Unencodable {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("intentional error"))
    }
}

impl From<Unencodable> for Script {
    fn from(_: Unencodable) -> Self {
        tick()
    }
}

tellwire::remote_messages! {
    table LIMITS, codec = tellwire::codec::Bincode;
    "limits.v1.Unencodable" => Unencodable,
}

/// Starts a persistent entity that also emits strings and [`Unencodable`] events.
async fn start() -> (Network, Rig, DatabaseConnection) {
    let (network, [rig]) = Rig::cluster().await;
    let connection = SimulatedDatabase::new().connect();
    let store = connection.store();
    rig.persist(rig.typed(), &store)
        .accept::<Unencodable>()
        .emits(&rig.node.journal::<String>("strings", &store).unwrap())
        .emits(&rig.node.journal::<Unencodable>("unencodable", &store).unwrap())
        .start()
        .unwrap();
    rig.ask(&[]).await.unwrap();
    (network, rig, connection)
}

/// Returns the errors of `calls`, and asserts that the calls have staged nothing.
async fn errors_of<const N: usize>(
    calls: fn(&mut Context) -> [Result<(), EffectError>; N],
) -> [EffectError; N] {
    let (_network, rig, connection) = start().await;
    let other = async |_: &mut u64, _: Script, _: &mut Context| {};
    let kind = |name| rig.node.entities_with(name, 0_u64, other).shards(16);
    kind("in-memory").in_memory().start().unwrap();
    kind("elsewhere").persist_in(&Store::in_memory()).start().unwrap();
    sleep(SECOND).await;
    // Without the database, only a turn that writes nothing can succeed.
    connection.cut();
    let results = rig.call(calls).await;
    connection.restore();
    sleep(2 * SECOND).await;
    assert_eq!(rig.trace.notes(), [0; 0]);
    results.map(Result::unwrap_err)
}

fn tick() -> Script {
    script(&[Note(1)])
}

fn soon() -> Schedule {
    Schedule::after(SECOND)
}

/// Returns a message whose encoding has exactly `size` bytes, for sizes around 1 MiB.
fn message_of(size: usize) -> Script {
    let padded = |length| script(&[Push(1), Padding("x".repeat(length))]);
    let mut encoded = Vec::new();
    tellwire::codec::encode(&padded(size), &mut encoded).unwrap();
    padded(size - (encoded.len() - size))
}

#[tokio::test(start_paused = true)]
async fn stored_effects_require_an_entity_with_a_store() {
    for is_entity in [false, true] {
        let (_network, [rig]) = Rig::cluster().await;
        if is_entity {
            rig.typed().in_memory().start().unwrap();
        } else {
            rig.spawn_actor();
        }
        let results = rig.call(|cx| {
            let sink = cx.entity_of::<Scripted>(SINK);
            [
                cx.emit(&1_u64),
                cx.post(&sink, &tick()),
                cx.post_at(&sink, cx.now(), &tick()),
                cx.set_reminder("r", soon(), &tick()),
                cx.cancel_reminder("r"),
            ]
        });
        assert_eq!(results.await, [const { Err(EffectError::NotPersistent) }; 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn event_without_journal_and_unaccepted_message_are_refused() {
    let errors = errors_of(|cx| {
        [cx.emit(&1_u8), cx.set_reminder("r", soon(), &1_u8), cx.start_timer("t", soon(), &1_u8)]
    });
    let manifest = <u8 as tellwire::RemoteMessage>::MANIFEST;
    let not_accepted = EffectError::NotAccepted { manifest };
    let expected = [EffectError::NoJournal { manifest }, not_accepted.clone(), not_accepted];
    assert_eq!(errors.await, expected);
}

#[tokio::test(start_paused = true)]
async fn post_to_invalid_receiver_is_refused() {
    let errors = errors_of(|cx| {
        let long = "k".repeat(513);
        let kind = Scripted::KIND;
        [("in-memory", KEY), ("elsewhere", KEY), ("a/b", KEY), ("", KEY), (kind, ""), (kind, &long)]
            .map(|(kind, key)| cx.post(&cx.resolve_entity(kind, key), &tick()))
    });
    let expected = [
        EffectError::OtherStore { kind: "in-memory".to_owned() },
        EffectError::OtherStore { kind: "elsewhere".to_owned() },
        EffectError::Kind { kind: "a/b".to_owned() },
        EffectError::Kind { kind: String::new() },
        EffectError::Key { length: 0 },
        EffectError::Key { length: 513 },
    ];
    assert_eq!(errors.await, expected);
}

#[tokio::test(start_paused = true)]
async fn empty_and_long_names_are_refused() {
    let errors = errors_of(|cx| {
        // The limit counts bytes, not characters.
        let long = "é".repeat(64) + "x";
        [
            cx.set_reminder("", soon(), &tick()),
            cx.cancel_reminder(""),
            cx.start_timer("", soon(), &tick()),
            cx.set_reminder(&long, soon(), &tick()),
            cx.cancel_reminder(&long),
            cx.start_timer(&long, soon(), &tick()),
        ]
    });
    assert_eq!(errors.await, [0, 0, 0, 129, 129, 129].map(|length| EffectError::Name { length }));
}

#[tokio::test(start_paused = true)]
async fn oversized_messages_are_refused() {
    let errors = errors_of(|cx| {
        let message = message_of(MIB + 1);
        [
            cx.post(&cx.entity_of::<Scripted>(SINK), &message),
            cx.set_reminder("r", soon(), &message),
            cx.start_timer("t", soon(), &message),
            cx.emit(&"x".repeat(MIB)),
        ]
    });
    let [messages @ .., event] = errors.await;
    assert_eq!(messages, [const { EffectError::TooLarge { size: MIB + 1, limit: MIB } }; 3]);
    assert!(matches!(event, EffectError::TooLarge { .. }), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn unencodable_messages_are_refused() {
    let errors = errors_of(|cx| {
        [
            cx.emit(&Unencodable),
            cx.post(&cx.resolve_entity(Scripted::KIND, SINK), &Unencodable),
            cx.set_reminder("r", soon(), &Unencodable),
            cx.start_timer("t", soon(), &Unencodable),
        ]
    });
    for error in errors.await {
        assert!(matches!(error, EffectError::Encode(_)), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn values_at_the_limits_are_delivered_and_failed_replacements_change_nothing() {
    let (_network, rig, _connection) = start().await;
    let calls = |cx: &mut Context| {
        let name = "n".repeat(128);
        cx.set_reminder(&name, soon(), &tick()).unwrap();
        cx.set_reminder(&name, soon(), &Unencodable).unwrap_err();
        cx.start_timer(&name, soon(), &tick()).unwrap();
        cx.start_timer(&name, soon(), &Unencodable).unwrap_err();
        cx.post(&cx.entity_of::<Scripted>(&"k".repeat(512)), &tick()).unwrap();
        cx.post(&cx.entity_of::<Scripted>(SINK), &message_of(MIB)).unwrap();
    };
    rig.call(calls).await;
    sleep(2 * SECOND).await;
    assert_eq!((rig.trace.notes(), rig.posts_through(1).await), (vec![1; 3], vec![1]));
}

#[tokio::test(start_paused = true)]
async fn effects_beyond_the_count_limit_are_refused_and_the_others_committed() {
    let (_network, rig, _connection) = start().await;
    let results = rig.call(|cx| {
        for _ in 0..MAX_COUNT {
            cx.emit(&1_u64).unwrap();
        }
        [
            cx.emit(&2_u64),
            cx.post(&cx.entity_of::<Scripted>(SINK), &tick()),
            cx.set_reminder("r", soon(), &tick()),
            cx.cancel_reminder("r"),
        ]
    });
    assert_eq!(results.await, [const { Err(TOO_MANY) }; 4]);
    rig.call(|cx| cx.emit(&3_u64).unwrap()).await;
    sleep(2 * SECOND).await;
    assert_eq!(rig.trace.notes(), [0; 0]);
    assert_eq!(rig.events().await, [&[1; MAX_COUNT][..], &[3]].concat());
}

#[tokio::test(start_paused = true)]
async fn effect_beyond_the_size_limit_is_refused_and_takes_no_space() {
    let (_network, rig, _connection) = start().await;
    let fill = rig.step(|cx| {
        let sink = cx.entity_of::<Scripted>(SINK);
        let message = message_of(MIB - 10_000);
        for _ in 0..16 {
            cx.post(&sink, &message).unwrap();
        }
        let error = cx.post(&sink, &message).unwrap_err();
        assert!(matches!(error, EffectError::TooLarge { limit, .. } if limit == 16 * MIB));
        cx.post(&sink, &tick()).unwrap();
    });
    // The rollback saves the time that storing the posts would take.
    rig.ask(&[fill, Note(2), Error]).await.unwrap_err();
    assert_eq!(rig.trace.notes(), [2]);
}

#[tokio::test(start_paused = true)]
async fn timer_limit_spans_turns_and_allows_replacement() {
    for is_entity in [false, true] {
        let (_network, [rig]) = Rig::cluster().await;
        if is_entity {
            rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
        } else {
            rig.spawn_actor();
        }
        let start_idle = |cx: &mut Context, name: usize| {
            cx.start_timer(&name.to_string(), Schedule::after(Duration::MAX), &tick())
        };
        rig.call(move |cx| {
            for name in 1..MAX_COUNT {
                start_idle(cx, name).unwrap();
            }
        })
        .await;
        let results = rig.call(move |cx| {
            let last = start_idle(cx, 0);
            let excess = cx.start_timer("excess", soon(), &tick());
            let replacement = cx.start_timer("1", soon(), &script(&[Note(2)]));
            cx.cancel_timer("2");
            [last, excess, replacement, start_idle(cx, MAX_COUNT), start_idle(cx, 2)]
        });
        assert_eq!(results.await, [Ok(()), Err(TOO_MANY), Ok(()), Ok(()), Err(TOO_MANY)]);
        sleep(2 * SECOND).await;
        assert_eq!(rig.trace.notes(), [2]);
    }
}

#[tokio::test(start_paused = true)]
async fn kind_with_invalid_durable_options_does_not_start() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    let journal = rig.node.journal::<u64>("foreign", &Store::in_memory()).unwrap();
    let every = || Schedule::every(SECOND);
    let kind = || Scripted::KIND.to_owned();
    for builder in [rig.typed().emits(&journal), rig.typed().schedule(KEY, every(), &tick())] {
        assert_eq!(builder.start().unwrap_err(), EntitiesError::NotKept { kind: kind() });
    }
    let persistent = || rig.typed().accept::<Unencodable>().persist_in(&store);
    let other_store = EntitiesError::OtherStore { kind: kind(), journal: "foreign".to_owned() };
    assert_eq!(persistent().emits(&journal).start().unwrap_err(), other_store);

    let valid = || persistent().schedule("valid", every(), &tick());
    let schedules = [
        ("", valid().schedule("", every(), &tick())),
        ("once", valid().schedule("once", soon(), &tick())),
        ("valid", valid().schedule("valid", every(), &tick())),
        ("unaccepted", valid().schedule("unaccepted", every(), &1_u8)),
        ("unencodable", valid().schedule("unencodable", every(), &Unencodable)),
        ("large", valid().schedule("large", every(), &message_of(MIB + 1))),
    ];
    for (expected, builder) in schedules {
        let error = builder.start().unwrap_err();
        assert!(
            matches!(&error, EntitiesError::Schedule { key, .. } if key == expected),
            "{error}"
        );
    }
    valid().start().unwrap();
    rig.trace.wait_for(1).await;
}
