//! Deleting entities and journals, and repairing states.

use std::time::{Duration, SystemTime};

use tellwire::journal::{JournalError, Store};
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::fixtures::{Backend, eventually, single_node};
use crate::script::Step::{Error, Forget, Note, Push, Stop};
use crate::script::{Hook, KEY, Numbers, Rig, SECOND, Scripted, Trace, script};

const HOUR: Duration = Duration::from_secs(3_600);

/// Guarantee: forgotten-entities.
#[tokio::test]
async fn deleted_entity_keeps_only_the_posts_of_other_senders() {
    for (backend, is_repair) in [false, true]
        .into_iter()
        .flat_map(|is_repair| Backend::all().into_iter().map(move |backend| (backend, is_repair)))
    {
        let rig = Rig::new(single_node().await, &Trace::new());
        let store = backend.open().await;
        let kind = rig.persist(rig.typed(), &store).max_attempts(1).start().unwrap();
        let delayed = rig.step(|cx| {
            let time = SystemTime::now() + HOUR;
            cx.post_at(&cx.entity_of::<Scripted>(KEY), time, &script(&[])).unwrap();
        });
        let reminder = rig.reminder("r", Schedule::every(HOUR), &[]);
        rig.run_in("other", std::slice::from_ref(&delayed)).await;
        let [foreign] = kind.pending(KEY).await.unwrap().try_into().unwrap();
        rig.ask(&[Push(1), delayed, reminder, rig.post(KEY, &[Error])]).await.unwrap();
        eventually(async || kind.parked().await.unwrap().pop()).await;
        rig.ask(&[if is_repair { Stop } else { Forget }]).await.unwrap();
        if is_repair {
            let state = store.entity_state("scripted", KEY).await.unwrap().unwrap();
            assert!(state.delete().await.unwrap());
        }
        assert_eq!(kind.pending(KEY).await.unwrap(), [foreign]);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_message_does_not_even_activate_its_entity() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    rig.persist(rig.typed(), &store).start().unwrap();
    let at = |ms| Schedule::at(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
    let work = [
        rig.reminder("first", at(1), &[Forget]),
        rig.reminder("second", at(2), &[Note(1)]),
        rig.post(KEY, &[Note(2)]),
    ];
    rig.ask(&work).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(rig.trace.notes(), [0; 0]);
    assert_eq!(rig.trace.take_hooks(), [Hook::Activate(vec![]), Hook::Deactivate(vec![])]);
}

#[tokio::test(start_paused = true)]
async fn post_to_itself_in_the_forgetting_turn_restarts_an_entity() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
    rig.ask(&[Push(1), rig.post(KEY, &[Push(2)]), Forget]).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(rig.ask(&[]).await.unwrap(), [2]);
}

#[tokio::test]
async fn deleting_an_unused_journal_leaves_its_name_free() {
    for backend in Backend::all() {
        let (node, store) = (single_node().await, backend.open().await);
        node.journal::<u64>("typo", &store).unwrap().delete().await.unwrap();
        assert_eq!(node.journal::<u64>("typo", &store).unwrap().append(&7).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn state_is_not_replaced_by_a_value_of_another_type() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    rig.persist(rig.typed(), &store).start().unwrap();
    rig.ask(&[Push(1), Stop]).await.unwrap();
    let state = async || store.entity_state("scripted", KEY).await.unwrap().unwrap();
    let refused = state().await.replace(&7_u64).await;
    assert!(matches!(refused, Err(JournalError::OtherState { .. })), "{refused:?}");
    assert_eq!(rig.ask(&[Stop]).await.unwrap(), [1]);
    assert!(state().await.replace(&Numbers::default()).await.unwrap());
    assert_eq!(rig.ask(&[]).await.unwrap(), [0; 0]);
}
