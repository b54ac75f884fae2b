//! Idempotent asks and refusals.

use tellwire::bindings::EntityRefExt;
use tellwire::entity::AskOnceError;
use tellwire::event::Reason;
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::account::Step::{
    Add, Fail, Forget, Gate, Note, Panic, Post, Refuse, Remind, Start, Timer,
};
use super::account::{Account, ERROR, Refusal, Steps};
use super::bank::{Bank, LATENCY, Options, SECOND, Site};
use crate::fixtures::{Backend, WAIT, eventually, single_node};

on_stores!(crash_around_the_commit_increments_once: simulated, postgres);
/// Guarantee: ask-once.
async fn crash_around_the_commit_increments_once(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    bank.site.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM pg_sleep(1); RETURN NEW; END $$; \
         CREATE TRIGGER slow BEFORE INSERT ON tellwire.receipts FOR EACH ROW \
         WHEN (NEW.id = 'during') EXECUTE FUNCTION slow()",
    );
    for (balance, id) in (1..).zip(["before", "during", "after"]) {
        let client = client(&bank, &bank.other_than(&bank.owner("ada").await)).await;
        let runs = bank.probe.runs().len();
        let steps = [Add(1), Note, Gate];
        let account = client.entity_of::<Account>("ada");
        let message = Steps(steps.to_vec());
        let call = tokio::spawn(async move { account.ask_once(id, &message, WAIT).await });
        while bank.probe.runs().len() == runs || id == "after" && !call.is_finished() {
            sleep(LATENCY / 4).await;
        }
        if id == "during" {
            let query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            let has_arrived =
                || call.is_finished() || bank.site.sql(query).is_none_or(|count| count != "0");
            eventually(async || has_arrived().then_some(())).await;
        }
        bank.crash(&bank.nth_run(runs).await.host).await;
        bank.probe.open_gate();
        let reply = call.await.unwrap();
        assert_eq!(reply, bank.once("ada", id, &steps).await, "{id}");
        assert_eq!(reply.unwrap().unwrap().balance, balance, "{id}");
        assert_eq!(bank.run("ada", &[]).await.balance, balance, "{id}");
    }
}

on_stores!(concurrent_duplicates_run_one_turn: simulated, file, postgres);
/// Guarantee: ask-once.
async fn concurrent_duplicates_run_one_turn(site: Site) {
    let bank = Bank::cluster(site, Options::default()).await;
    let mut nodes = bank.network.nodes();
    nodes.push(client(&bank, &nodes[0]).await);
    let mut calls = JoinSet::new();
    // A thousand duplicates of the ID 0 share their commits with other IDs and their duplicates.
    for (index, node) in (0..1_200).zip(nodes.iter().cycle()) {
        let id = if index % 6 == 0 { 1 + index / 60 } else { 0 };
        let account = node.entity_of::<Account>("ada");
        calls.spawn(async move {
            let reply = account.ask_once(&id.to_string(), &Steps(vec![Add(1), Note]), WAIT).await;
            (id, reply.unwrap().unwrap().balance)
        });
    }
    let replies = std::collections::BTreeSet::from_iter(calls.join_all().await);
    assert_eq!(replies.len(), 21, "{replies:?}");
    assert_eq!(bank.probe.runs().len(), 21);
    assert_eq!(bank.run("ada", &[]).await.balance, 21);
}

on_stores!(receipt_outlives_its_entity: simulated, postgres);
async fn receipt_outlives_its_entity(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    let id = "it's \\ a \0 kéy";
    let first = bank.once("ada", id, &[Add(1), Note]).await.unwrap();
    let check =
        async |bank: &Bank| assert_eq!(bank.once("ada", id, &[Add(7), Note]).await.unwrap(), first);
    bank.restart(&bank.owner("ada").await).await;
    check(&bank).await;
    bank.run("ada", &[Forget]).await;
    check(&bank).await;
    bank.restart_all().await;
    check(&bank).await;
    assert_eq!(bank.probe.runs().len(), 1);
    assert_eq!(bank.once("bob", id, &[Add(7)]).await.unwrap().unwrap().balance, 7);
}

on_stores!(receipt_survives_passivation_and_then_expires: simulated, file, postgres);
async fn receipt_survives_passivation_and_then_expires(site: Site) {
    let bank = Bank::single(site, Options { keep_replies: SECOND, ..Options::default() }).await;
    let add = Steps(vec![Add(1)]);
    let balance = async |key, wait| {
        Some(bank.account(key).ask_once("id", &add, wait).await.ok()?.ok()?.balance)
    };
    assert_eq!(balance("kept", 10 * WAIT).await, Some(1));
    eventually(async || (bank.kinds[0].local_count() == 0).then_some(())).await;
    assert_eq!(balance("kept", WAIT).await, Some(1));
    assert_eq!(bank.kinds[0].local_count(), 0, "a repeat activates nothing");

    eventually(async || balance("expired", SECOND).await.filter(|balance| *balance > 1)).await;
    let has_shrunk =
        || bank.site.sql("SELECT key FROM tellwire.receipts").is_none_or(|keys| keys == "kept");
    eventually(async || has_shrunk().then_some(())).await;
    assert_eq!(balance("kept", WAIT).await, Some(1));
}

on_stores!(failed_turn_stores_no_receipt: simulated, file, postgres);
async fn failed_turn_stores_no_receipt(site: Site) {
    let bank = Bank::single(site, Options { turn_timeout: SECOND / 5, ..Options::default() }).await;
    assert_eq!(
        bank.once("ada", "id", &[Add(1), Fail]).await,
        Err(AskOnceError::Failed(ERROR.into()))
    );
    for step in [Panic, Gate] {
        let result = bank.once("ada", "id", &[Add(1), step]).await;
        assert!(matches!(result, Err(AskOnceError::Failed(_))), "{result:?}");
    }
    let timed_out = bank.account("ada").ask(&Steps(vec![Add(1), Gate]), WAIT).await;
    assert!(!timed_out.unwrap_err().may_have_succeeded());
    if bank.site.sql("ALTER TABLE tellwire.receipts ADD CHECK (id <> 'rejected')").is_some() {
        let result = bank.once("ada", "rejected", &[Add(1)]).await;
        assert!(matches!(result, Err(AskOnceError::Failed(_))), "{result:?}");
    }
    assert_eq!(bank.once("ada", "id", &[Add(5)]).await.unwrap().unwrap().balance, 5);
}

on_stores!(outage_gives_unknown_and_a_repeat_resolves_it: simulated, postgres);
async fn outage_gives_unknown_and_a_repeat_resolves_it(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    bank.run("ada", &[]).await;
    let account = bank.account("ada");
    let steps = Steps(vec![Add(1), Note, Gate]);
    let (result, ()) = tokio::join!(account.ask_once("id", &steps, 5 * SECOND), async {
        bank.nth_run(0).await;
        bank.site.begin_outage();
        bank.probe.open_gate();
    });
    assert!(matches!(result, Err(AskOnceError::Unknown(_))), "{result:?}");
    bank.site.end_outage();
    assert_eq!(bank.once("ada", "id", &steps.0).await.unwrap().unwrap().balance, 1);
    assert_eq!(bank.run("ada", &[]).await.balance, 1);
}

#[tokio::test(start_paused = true)]
async fn failure_after_a_lost_attempt_is_unknown() {
    let mut bank = Bank::cluster(Site::simulated(), Options::default()).await;
    sleep(WAIT).await;
    let owner = bank.owner("ada").await;
    let account = bank.other_than(&owner).entity_of::<Account>("ada").repeat_lost_asks();
    let call =
        tokio::spawn(
            async move { account.ask_once("id", &Steps(vec![Note, Gate, Fail]), WAIT).await },
        );
    bank.nth_run(0).await;
    bank.crash(&owner).await;
    bank.probe.open_gate();
    assert!(matches!(call.await.unwrap(), Err(AskOnceError::Unknown(_))));
    assert_eq!(bank.probe.runs().len(), 2);
}

on_stores!(refusal_is_typed_final_and_rolled_back: simulated, file, postgres);
/// Guarantee: final-refusal.
async fn refusal_is_typed_final_and_rolled_back(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let before = bank.run("ada", &[Add(5)]).await;
    let effect = || vec![Add(100), Note];
    let steps = [
        Note,
        Add(1),
        Post("ada".into(), effect()),
        Remind(LATENCY, effect()),
        Timer(effect()),
        Start(effect()),
        Refuse,
    ];
    let refused = || Err(Refusal::Requested);
    assert_eq!(bank.account("ada").ask(&Steps(steps.to_vec()), WAIT).await, Ok(refused()));
    assert_eq!(bank.once("ada", "id", &steps).await, Ok(refused()));
    assert_eq!(bank.once("ada", "id", &[Add(1)]).await, Ok(refused()));
    bank.run("bob", &[Post("ada".into(), steps.to_vec())]).await;
    assert_eq!(bank.settled("ada").await, before);
    assert_eq!(bank.once("ada", "forget", &[Forget, Refuse]).await, Ok(refused()));
    assert_eq!(bank.settled("ada").await, before);
    assert_eq!(bank.probe.runs().len(), 3);
}

#[tokio::test]
async fn refusal_discards_staged_tells() {
    struct Teller;
    impl PersistentEntity for Teller {
        const KIND: &'static str = "teller";
        type State = ();
        type Message = u64;
        type Reply = u64;
        type Error = u64;

        async fn handle(&mut self, _: &mut (), number: u64, cx: &mut Context) -> Result<u64, u64> {
            cx.tell(&cx.resolve("/user/sum").unwrap(), &number).unwrap();
            if number > 9 { Err(number) } else { Ok(number) }
        }

        fn refusal(_: u64) -> Result<u64, u64> {
            Ok(0)
        }
    }
    let node = single_node().await;
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.take_reply().map_or(Ok(()), |asker| asker.reply(sum))
    };
    node.spawn_with("/user/sum", 0_u64, add).unwrap();
    node.entities_of(|_| Teller).start().unwrap();
    let teller = node.entity_of::<Teller>("ada");
    assert_eq!(teller.ask(&10, WAIT).await, Ok(0));
    assert_eq!(teller.ask(&1, WAIT).await, Ok(1));
    assert_eq!(node.resolve("/user/sum").unwrap().ask(&0_u64, WAIT).await, Ok(1_u64));
    assert_eq!(teller.ask_once("id", &1, WAIT).await, Err(AskOnceError::Unsupported));
}

#[tokio::test]
async fn reply_that_cannot_be_stored_rolls_the_turn_back() {
    let handle =
        async |count: &mut u64, command: String, cx: &mut Context| -> Result<(), BoxError> {
            *count += 1;
            match &*command {
                "silent" => {}
                "fail" => cx.fail("no"),
                "forward" => cx.forward(&cx.resolve("/user/other")?, &command)?,
                "stream" => drop(cx.reply_stream::<u64>()),
                "large" => drop(cx.reply(&"x".repeat((1 << 20) + 1))),
                _ => cx.reply(count)?,
            }
            Ok(())
        };
    let node = single_node().await;
    node.entities_with("counter", 0_u64, handle).persist_in(&Store::in_memory()).start().unwrap();
    let counter = node.entity("counter", "ada");
    let once = async |id: &str, command: &str| {
        counter.ask_once::<_, u64>(id, &command.to_owned(), WAIT).await
    };
    for command in ["silent", "fail", "forward", "stream", "large"] {
        assert!(matches!(once("id", command).await, Err(AskOnceError::Failed(_))), "{command}");
    }
    for id in [String::new(), "x".repeat(256)] {
        assert_eq!(once(&id, "count").await, Err(AskOnceError::InvalidId));
    }
    let wrong_message = counter.ask_once::<_, u64>("id", &1_i64, WAIT).await;
    assert_eq!(
        wrong_message,
        Err(AskOnceError::NotHandled(AskError::Failed(Reason::Undecodable).into()))
    );
    let wrong_reply = counter.ask_once::<_, String>("id", &String::new(), WAIT).await;
    assert!(matches!(wrong_reply, Err(AskOnceError::Reply(_))));
    assert_eq!(once("id", "count").await, Ok(1));
    assert_eq!(once(&"x".repeat(255), "count").await, Ok(2));
}

#[tokio::test]
async fn large_replies_are_looked_up_in_several_reads() {
    let handle = async |count: &mut u64, _: (), cx: &mut Context| {
        *count += 1;
        cx.reply(&format!("{count}{}", " ".repeat(600_000)))
    };
    for backend in Backend::all() {
        let node = single_node().await;
        let counters = node.entities_with("counter", 0_u64, handle).group_commit();
        counters.persist_in(&backend.open().await).start().unwrap();
        let mut calls = JoinSet::new();
        for id in (0..10).cycle().take(30) {
            let counter = node.entity("counter", "ada");
            calls.spawn(async move {
                let reply: String = counter.ask_once(&id.to_string(), &(), WAIT).await.unwrap();
                (id, reply[..2].to_owned())
            });
        }
        assert_eq!(std::collections::BTreeSet::from_iter(calls.join_all().await).len(), 10);
    }
}

#[tokio::test(start_paused = true)]
async fn full_queue_refuses_at_once() {
    let node = single_node().await;
    let stall = async |_: &mut u64, _: (), _: &mut Context| sleep(2 * WAIT).await;
    let stalled = node.entities_with("stalled", 0_u64, stall).mailbox_capacity(1);
    stalled.persist_in(&Store::in_memory()).start().unwrap();
    let entity = node.entity("stalled", "ada");
    entity.wait_for_location().await;
    for _ in 0..2 {
        entity.tell(&()).unwrap();
    }
    let began = Instant::now();
    let result = entity.ask_once::<_, ()>("id", &(), WAIT).await;
    assert_eq!(result, Err(AskOnceError::NotHandled(AskError::Failed(Reason::MailboxFull).into())));
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn malformed_idempotent_ask_is_refused() {
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    let form = ("json:replies.v1.Steps", &br#"["Note"]"#[..]);
    let ask = async |id: &str, forms: usize| {
        let content = (
            id.to_owned(),
            Vec::<String>::new(),
            vec![(form.0.to_owned(), form.1.to_vec()); forms],
        );
        let mut payload = Vec::new();
        <Bincode as tellwire::codec::Codec<_>>::encode(&content, &mut payload).unwrap();
        bank.account("ada")
            .untyped()
            .ask_encoded("bincode:tellwire.v1.AskOnce", &payload, WAIT)
            .await
    };
    for (id, forms) in [("", 1), (&"x".repeat(256), 1), ("id", 0), ("id", 33)] {
        assert_eq!(ask(id, forms).await, Err(AskError::Failed(Reason::Undecodable).into()));
    }
    ask("id", 32).await.unwrap();
    assert_eq!(bank.probe.runs().len(), 1);
}

/// Starts a client on the machine of `neighbour`.
pub(super) async fn client(bank: &Bank, neighbour: &Node) -> Node {
    let machine = bank.network.number_of(&neighbour.address()).unwrap();
    let client = Node::builder("Test").preset(Preset::Lan).client();
    let client = client.seeds(bank.network.nodes().iter().map(Node::address));
    client.transport(bank.network.transport(machine).unwrap()).start().await.unwrap()
}
