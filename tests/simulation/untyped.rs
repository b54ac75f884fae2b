//! The interface for language bindings under faults: entities and tasks without Rust types.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tellwire::bindings::{
    ContextExt, EncodedEntity, EncodedRequest, EncodedState, EntityRefExt, Received, ReplyToExt,
    entities_encoded, find_encoded, tasks_encoded,
};
use tellwire::codec::{Bincode, Codec};
use tellwire::entity::{Query, ReadError};
use tellwire::node::Encoded;
use tellwire::prelude::*;
use tellwire::testkit::{Simulation, World};
use tokio::time::sleep;

/// Starts a task for each amount, and adds the task's output to its state.
struct Account {
    is_indexed: bool,
}

/// Doubles its input, and records its token.
struct Double(std::sync::Arc<Tokens>);

type Tokens = Mutex<BTreeSet<u128>>;

#[test]
fn each_ask_eventually_has_one_task_one_outcome_and_an_exact_index_entry() {
    Simulation::new(3, start).run(0..4, async |world| {
        for amount in 1..=ACCOUNTS {
            let account = world.client().entity("account", &amount.to_string());
            for id in ["first", "second", "first"] {
                while account
                    .ask_once_encoded(id, vec![encode(amount)], accepted(), WAIT)
                    .await
                    .is_err()
                {
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
        world.settle().await;
        assert_eq!(world.shared::<Tokens>().lock().len() as u64, 2 * ACCOUNTS);
        let page = loop {
            match find_encoded(world.client(), "account", Query::index("total"), accepted(), WAIT)
                .await
            {
                Err(ReadError::IndexBuilding(_)) => sleep(Duration::from_secs(1)).await,
                page => break page?,
            }
        };
        let totals = page.entries.into_iter().map(|found| decode(&found.state.unwrap().payload));
        assert_eq!(Vec::from_iter(totals), Vec::from_iter((1..=ACCOUNTS).map(|amount| 4 * amount)));
        Ok(())
    });
}

fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    // The first process lacks the index, so the other hosts have to convert the states it writes.
    let is_indexed = std::mem::replace(&mut *world.shared::<Mutex<bool>>().lock(), true);
    let accounts = entities_encoded(node, "account", encode(0), accepted(), Account { is_indexed });
    accounts.shards(16).persist_in(store).readable().start()?;
    tasks_encoded(node, "double", accepted(), Double(world.shared()))
        .shards(16)
        .persist_in(store)
        .start()?;
    Ok(())
}

impl EncodedEntity for Account {
    async fn handle(
        &self,
        state: &mut Encoded,
        message: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        if let Ok(outcome) = cx.outcome_encoded() {
            *state = encode(decode(&state.payload) + decode(&outcome.unwrap().payload));
            cx.set_index_values(vec![values_of(state)]);
            return Ok(());
        }
        let message = encode(decode(&message.payload));
        let request = EncodedRequest { message, then: encode(0), accepted: accepted() };
        cx.start_task_encoded(&cx.task_ids().nth("double", 0), request).unwrap();
        reply(cx, 0)
    }

    fn index_names(&self) -> Vec<String> {
        Vec::from_iter(self.is_indexed.then(|| "total".to_owned()))
    }

    async fn convert_states(
        &self,
        states: Vec<Encoded>,
        _: &str,
    ) -> Vec<Result<EncodedState, String>> {
        // Turns may commit in the meantime.
        sleep(Duration::from_millis(300)).await;
        let convert =
            |encoded| Ok(EncodedState { index_values: vec![Some(values_of(&encoded))], encoded });
        states.into_iter().map(convert).collect()
    }
}

impl EncodedEntity for Double {
    async fn handle(
        &self,
        _: &mut Encoded,
        input: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        self.0.lock().insert(cx.stored().unwrap().token);
        sleep(Duration::from_secs(1)).await;
        reply(cx, 2 * decode(&input.payload))
    }
}

fn reply(cx: &mut Context, number: u64) -> Result<(), String> {
    let Encoded { wire_name, payload } = encode(number);
    let reply_to = cx.take_reply().unwrap();
    assert!(reply_to.accepts(&wire_name) && !reply_to.accepts("json:test.v1.Other"));
    reply_to.reply_encoded(&wire_name, &payload).map_err(|error| error.to_string())
}

fn values_of(state: &Encoded) -> Vec<String> {
    vec![format!("{:04}", decode(&state.payload))]
}

fn accepted() -> Vec<String> {
    vec![encode(0).wire_name]
}

fn encode(number: u64) -> Encoded {
    let mut payload = Vec::new();
    tellwire::codec::encode(&number, &mut payload).unwrap();
    Encoded { wire_name: format!("bincode:{}", u64::MANIFEST), payload }
}

fn decode(payload: &[u8]) -> u64 {
    <Bincode as Codec<u64>>::decode(payload).unwrap()
}

const ACCOUNTS: u64 = 12;
const WAIT: Duration = Duration::from_secs(10);
