//! A turn that fails has no effect in any form of entity, and a kind says what it stores.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::{BTreeSet, HashMap, HashSet};

use tellwire::entity::{EntitiesError, PersistentEntity, Task};
use tellwire::node::{AskError, Fallible, TryActor};
use tellwire::prelude::*;
use tellwire::testkit::Network;
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::fixtures::{WAIT, eventually, single_node};
use crate::script::Step::{Error, Fail, Forget, Note, Panic, Push, Stop};
use crate::script::{
    ERROR, KEY, LISTENER, Numbers, Rig, SECOND, Script, Scripted, Step, run, script,
};

#[derive(Debug, Clone, Copy)]
enum Form {
    StoredClosure,
    ClosureInMemory,
    StoredTyped,
    TypedInMemory,
}

const FORMS: [Form; 4] =
    [Form::StoredClosure, Form::ClosureInMemory, Form::StoredTyped, Form::TypedInMemory];

async fn start(form: Form) -> (Network, Rig) {
    let (network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    let started = match form {
        Form::StoredClosure => rig.closure().persist_in(&store).start(),
        Form::ClosureInMemory => rig.closure().in_memory().start(),
        Form::StoredTyped => rig.typed().persist_in(&store).start(),
        Form::TypedInMemory => rig.typed().in_memory().start(),
    };
    started.unwrap();
    (network, rig)
}

fn tell(rig: &Rig, number: u64) -> Step {
    rig.step(move |cx| cx.tell(&cx.resolve(LISTENER).unwrap(), &number).unwrap())
}

/// Guarantee: turn-rollback.
#[tokio::test(start_paused = true)]
async fn failed_turn_leaves_no_trace_in_any_form() {
    for form in FORMS {
        for failure in [Error, Fail, Panic] {
            let (_network, rig) = start(form).await;
            rig.ask(&[Push(1), tell(&rig, 1)]).await.unwrap();
            let timer = rig.timer("timer", Schedule::after(SECOND), &[Note(2)]);
            let steps = [Push(2), tell(&rig, 2), timer, failure.clone()];
            assert!(!rig.ask(&steps).await.unwrap_err().may_have_succeeded());
            rig.node.entity_of::<Scripted>(KEY).tell(&script(&steps)).unwrap();
            sleep(5 * SECOND).await;
            let outcome = (rig.ask(&[]).await, rig.trace.told(), rig.trace.notes());
            assert_eq!(outcome, (Ok(vec![1]), vec![1], vec![]), "{form:?}, {failure:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_turn_does_not_forget() {
    for form in FORMS.into_iter().rev() {
        let (_network, rig) = start(form).await;
        rig.ask(&[Push(1)]).await.unwrap();
        let failed = rig.ask(&[Forget, Error]).await;
        assert_eq!(failed, Err(AskError::ActorFailed(ERROR.into()).into()), "{form:?}");
        assert_eq!(rig.ask(&[]).await, Ok(vec![1]), "{form:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_turn_of_custom_actor_discards_its_effects() {
    struct Custom;
    impl TryActor<Script> for Custom {
        type Error = BoxError;

        async fn try_receive(&mut self, script: Script, cx: &mut Context) -> Result<(), BoxError> {
            run(&mut Numbers::default(), script, cx).await
        }
    }
    let (_network, [rig]) = Rig::cluster().await;
    let kind = rig.node.entities(Scripted::KIND, |_| Fallible(Custom)).shards(16);
    kind.persist_keys_in(&Store::in_memory()).start().unwrap();
    for (number, end) in [(1, Error), (2, Fail), (3, Push(0))] {
        let steps = [tell(&rig, number), rig.post(KEY, &[Note(number)]), end];
        rig.node.entity_of::<Scripted>(KEY).send(&script(&steps)).await.unwrap();
    }
    sleep(5 * SECOND).await;
    assert_eq!((rig.trace.told(), rig.trace.notes()), (vec![3], vec![3]));
}

#[tokio::test(start_paused = true)]
async fn failed_turn_never_drops_a_state_in_memory_that_cannot_be_decoded() {
    /// A total that cannot be decoded if it is 13.
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    #[serde(try_from = "u64", into = "u64")]
    struct Total(u64);
    impl TryFrom<u64> for Total {
        type Error = &'static str;

        fn try_from(total: u64) -> Result<Self, Self::Error> {
            if total == 13 { Err("unlucky") } else { Ok(Self(total)) }
        }
    }
    impl From<Total> for u64 {
        fn from(total: Total) -> Self {
            total.0
        }
    }
    tellwire::remote_messages! {
        table TOTALS, codec = tellwire::codec::Bincode;
        "turns.v1.Total" => Total,
    }
    fn add(total: &mut Total, cents: u64) -> Result<u64, BoxError> {
        total.0 += cents;
        if cents > 99 { Err(ERROR.into()) } else { Ok(total.0) }
    }
    struct Typed;
    impl PersistentEntity for Typed {
        const KIND: &'static str = "typed";
        type State = Total;
        type Message = u64;
        type Reply = u64;
        type Error = BoxError;

        async fn handle(
            &mut self,
            total: &mut Total,
            cents: u64,
            _: &mut Context,
        ) -> Result<u64, BoxError> {
            add(total, cents)
        }
    }
    let node = single_node().await;
    let closure = async |total: &mut Total, cents: u64, cx: &mut Context| {
        Ok::<_, BoxError>(cx.reply(&add(total, cents)?)?)
    };
    node.entities_with("closure", Total(0), closure).in_memory().start().unwrap();
    node.entities_of(|_| Typed).in_memory().start().unwrap();
    for (kind, expected) in [
        ("closure", [Some(12), Some(13), None, Some(15)]),
        ("typed", [Some(12), None, None, Some(14)]),
    ] {
        for (cents, expected) in [12, 1, 100, 2].into_iter().zip(expected) {
            let total = node.entity(kind, KEY).ask::<u64, u64>(&cents, WAIT).await;
            assert_eq!(total.ok(), expected, "{kind}, {cents}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reply_to_a_tell_without_a_sender_does_not_roll_back() {
    let node = single_node().await;
    let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
        *total += cents;
        cx.reply(total)
    };
    node.entities_with("cart", 0_u64, add).in_memory().start().unwrap();
    node.entity("cart", KEY).send(&1_u64).await.unwrap();
    assert_eq!(node.entity("cart", KEY).ask(&2_u64, WAIT).await, Ok(3_u64));
}

#[tokio::test(start_paused = true)]
async fn task_tells_at_once_even_if_its_attempt_fails() {
    struct Progress;
    impl Task for Progress {
        const KIND: &'static str = "progress";
        type Input = u64;
        type Output = ();
        type Error = BoxError;

        async fn run(&self, number: u64, _: u128, cx: &mut Context) -> Result<(), BoxError> {
            cx.tell(&cx.resolve(LISTENER)?, &number)?;
            Err(ERROR.into())
        }
    }
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    rig.typed().persist_in(&store).start().unwrap();
    rig.node.tasks_of(Progress).shards(16).persist_in(&store).max_attempts(1).start().unwrap();
    rig.call(|cx| cx.start_task::<Progress>(&7, &script(&[Note(0)])).unwrap()).await;
    rig.trace.wait_for(0).await;
    assert_eq!(rig.trace.told(), [7]);
}

#[tokio::test(start_paused = true)]
async fn reminder_or_timer_after_forget_fails_the_turn_even_if_the_error_is_ignored() {
    let (_network, rig) = start(Form::StoredTyped).await;
    rig.ask(&[Push(1)]).await.unwrap();
    let later = || Schedule::after(SECOND);
    for step in [
        rig.step(move |cx| drop(cx.set_reminder("later", later(), &script(&[])))),
        rig.step(move |cx| drop(cx.start_timer("later", later(), &script(&[])))),
    ] {
        assert!(!rig.ask(&[Forget, step]).await.unwrap_err().may_have_succeeded());
        assert_eq!(rig.ask(&[]).await, Ok(vec![1]));
    }
    let cancel = rig.step(|cx| cx.cancel_reminder("later").unwrap());
    rig.ask(&[Forget, cancel, rig.post(KEY, &[Push(2), Note(0)])]).await.unwrap();
    rig.trace.wait_for(0).await;
    assert_eq!(rig.ask(&[]).await, Ok(vec![2]));
}

#[tokio::test(start_paused = true)]
async fn change_after_forget_fails_the_turn_in_any_form() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        rig.ask(&[Push(1)]).await.unwrap();
        let steps = [tell(&rig, 1), Forget, Push(2)];
        assert!(!rig.ask(&steps).await.unwrap_err().may_have_succeeded(), "{form:?}");
        rig.node.entity_of::<Scripted>(KEY).tell(&script(&steps)).unwrap();
        assert_eq!((rig.ask(&[]).await, rig.trace.told()), (Ok(vec![1]), vec![]), "{form:?}");

        for steps in [&[Push(2), Forget][..], &[Forget, Push(2), Forget]] {
            rig.ask(steps).await.unwrap();
            assert_eq!(rig.ask(&[]).await, Ok(vec![]), "{form:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn change_after_forget_fails_a_post_an_ask_once_and_an_activation() {
    let (_network, rig) = start(Form::StoredTyped).await;
    let steps = [Note(0), Forget, Push(2)];
    rig.ask(&[Push(1), rig.post(KEY, &steps)]).await.unwrap();
    eventually(async || (rig.trace.notes().len() > 1).then_some(())).await;

    let entity = rig.node.entity_of::<Scripted>(KEY);
    entity.ask_once("id", &script(&steps), WAIT).await.unwrap_err();
    assert_eq!(rig.ask(&[Stop]).await, Ok(vec![1]));

    rig.trace.on_next_activation(&steps);
    eventually(async || rig.ask(&[]).await.ok()).await;
    assert_eq!(rig.ask(&[]).await, Ok(vec![1]));
}

#[tokio::test(start_paused = true)]
async fn forget_compares_the_whole_state_regardless_of_the_order_of_its_maps() {
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Stock {
        counts: HashMap<u64, u64>,
        #[serde(serialize_with = "shuffle")]
        tags: BTreeSet<u64>,
    }
    fn shuffle<S: serde::Serializer>(tags: &BTreeSet<u64>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(tags.iter().collect::<HashSet<_>>())
    }
    tellwire::remote_messages! {
        table STOCK, codec = tellwire::codec::Bincode;
        "turns.v1.Stock" => Stock,
    }
    let handle = async |stock: &mut Stock, commands: String, cx: &mut Context| {
        for command in commands.split_whitespace() {
            match command {
                "fill" => stock.counts.extend((0..50).map(|item| (item, item))),
                "swap" => stock.counts.extend([(1, 2), (2, 1)]),
                "tag" => stock.tags.extend(0..50),
                "reset" => *stock = Stock::default(),
                "forget-unit" => cx.forget(&()),
                _ => cx.forget(stock),
            }
        }
        cx.reply(&(stock.counts.len() as u64))
    };
    let node = single_node().await;
    let kind = node.entities_with("stock", Stock::default(), handle);
    kind.persist_in(&Store::in_memory()).start().unwrap();
    let stock = node.entity("stock", KEY);
    let ask = async |commands: &str| stock.ask::<_, u64>(&commands.to_owned(), WAIT).await.ok();
    for (commands, is_forgotten) in [
        ("forget", true),
        ("tag forget", true),
        ("forget reset", true),
        ("forget swap", false),
        ("forget tag", false),
        ("forget-unit", false),
    ] {
        ask("fill").await.unwrap();
        assert_eq!(ask(commands).await.is_some(), is_forgotten, "{commands}");
        assert_eq!(ask("").await, Some(if is_forgotten { 0 } else { 50 }), "{commands}");
    }
}

#[tokio::test(start_paused = true)]
async fn kind_with_a_state_must_store_it_or_opt_out() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    for started in [
        rig.typed().start(),
        rig.closure().start(),
        rig.typed().persist_keys_in(&store).start(),
        rig.closure().role("elsewhere").start(),
    ] {
        assert!(matches!(started, Err(EntitiesError::StateNotStored { .. })), "{started:?}");
    }
    rig.typed().in_memory().start().unwrap();
    let stateless = async |(): &mut (), (): (), _: &mut Context| {};
    rig.node.entities_with("stateless", (), stateless).start().unwrap();
}

#[tokio::test(start_paused = true)]
async fn custom_actor_can_store_only_its_key() {
    let node = single_node().await;
    let store = Store::in_memory();
    let kind = || node.entities("custom", |_| async |(): (), _: &mut Context| {});
    for started in [kind().persist_in(&store), kind().persist_in(&store).remembered()] {
        assert!(matches!(started.start(), Err(EntitiesError::NoState { .. })));
    }
    kind().persist_keys_in(&store).remembered().start().unwrap();
}
