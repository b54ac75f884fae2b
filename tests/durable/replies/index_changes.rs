//! Deploys that add an index to existing states, or change its function.

use tellwire::bindings::{
    ContextExt, EncodedEntity, EncodedState, Received, StoreExt, Verdict, entities_encoded,
};
use tellwire::codec::{Bincode, Codec};
use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, Query, ReadError, VerifyError, VerifyFault};
use tellwire::node::Encoded;
use tellwire::prelude::*;
use tokio::time::sleep;

use super::bank::{SECOND, Site};
use super::verify::open;
use crate::diagnostics::assert_mentions;
use crate::fixtures::{WAIT, eventually, problem, single_node};

type Values = fn(&u64) -> Vec<String>;

/// A node on which builds of the kind `counter` replace each other.
struct Deploys {
    node: Node,
    store: Store,
    running: Option<Entities>,
}

impl Deploys {
    async fn new(site: &Site) -> Self {
        Self { node: single_node().await, store: open(site).await, running: None }
    }

    async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.stop(WAIT).await;
        }
    }

    async fn deploy(&mut self, indexes: &[(&str, Values)]) -> Entities {
        self.stop().await;
        let set = async |count: &mut u64, new: u64, cx: &mut Context| {
            *count = new;
            cx.reply(&())
        };
        let mut builder = self.node.entities_with("counter", 0_u64, set).shards(16).readable();
        for (name, values) in indexes {
            builder = builder.index(name, *values);
        }
        self.running.insert(builder.persist_in(&self.store).start().unwrap()).clone()
    }

    async fn set(&self, key: &str, count: u64) -> bool {
        self.node.entity("counter", key).ask::<u64, ()>(&count, WAIT).await.is_ok()
    }

    /// Returns the keys with a value, once the index is complete.
    async fn keys(&self, index: &str, value: &str) -> Vec<String> {
        let query = Query::index(index).equals(value);
        let find = async || self.node.find_in::<u64>("counter", query.clone(), WAIT).await.ok();
        eventually(find).await.entries.into_iter().map(|found| found.key).collect()
    }

    async fn is_stale(&self) -> bool {
        problem(&self.node, Code::EntityIndexStale).await.is_some()
    }
}

on_stores!(first_commit_of_an_activation_writes_its_entries: postgres);
async fn first_commit_of_an_activation_writes_its_entries(site: Site) {
    let mut deploys = Deploys::new(&site).await;
    let status: (&str, Values) = ("status", |_| vec!["open".into()]);
    let edit = || site.sql("UPDATE tellwire.index_entries SET value = 'edited' WHERE key = 'a'");
    deploys.deploy(&[status]).await;
    assert!(deploys.set("a", 1).await);
    deploys.deploy(&[status]).await;
    assert!(deploys.set("b", 1).await);
    assert_eq!(deploys.keys("status", "open").await, ["a", "b"]);
    edit();
    // The first turn changes nothing, and so commits nothing.
    assert!(deploys.set("a", 1).await && deploys.set("a", 2).await);
    assert_eq!(deploys.keys("status", "open").await, ["a", "b"]);

    // Later commits skip unchanged entries, so they do not notice this edit.
    edit();
    assert!(deploys.set("a", 3).await);
    assert_eq!(deploys.keys("status", "edited").await, ["a"]);
}

on_stores!(first_answer_after_a_changed_function_is_exact: simulated, file, postgres);
async fn first_answer_after_a_changed_function_is_exact(site: Site) {
    let mut deploys = Deploys::new(&site).await;
    deploys.deploy(&[("status", |_| Vec::new())]).await;
    assert!(deploys.set("a", 1).await);
    assert!(deploys.keys("status", "open").await.is_empty());
    let changes: [Values; 3] = [|_| vec!["open".into()], |_| vec!["OPEN".into()], |_| Vec::new()];
    for values in changes {
        deploys.deploy(&[("status", values)]).await;
        for value in ["open", "OPEN"] {
            assert_eq!(deploys.keys("status", value).await == ["a"], values(&1) == [value]);
        }
        assert!(!deploys.is_stale().await);
    }
}

#[tokio::test(start_paused = true)]
async fn sample_covers_a_sparse_index_and_accepts_an_unchanged_function() {
    let mut deploys = Deploys::new(&Site::simulated()).await;
    let rare: Values = |count| Vec::from_iter((*count == 2).then(|| "rare".to_owned()));
    deploys.deploy(&[("rare", rare), ("tag", tags)]).await;
    for key in 0..300 {
        assert!(deploys.set(&key.to_string(), 1).await);
    }
    let all = deploys.node.find_in::<u64>("counter", Query::all().limit(300), WAIT).await.unwrap();
    assert!(deploys.set(&all.entries[299].key, 2).await);
    deploys.deploy(&[("rare", rare), ("tag", tags)]).await;
    for step in 0..200 {
        assert!(deploys.set(&all.entries[0].key, 3 + step % 2).await && !deploys.is_stale().await);
    }
    sleep(20 * SECOND).await;
    assert!(!deploys.is_stale().await);
    deploys.deploy(&[("rare", |_| Vec::new())]).await;
    assert!(deploys.keys("rare", "rare").await.is_empty());
}

on_stores!(state_with_too_many_values_is_indexed_and_keeps_working: simulated, file, postgres);
async fn state_with_too_many_values_is_indexed_and_keeps_working(site: Site) {
    let mut deploys = Deploys::new(&site).await;
    deploys.deploy(&[]).await;
    assert!(deploys.set("a", 1).await && deploys.set("b", 70).await);
    assert!(deploys.store.verify_kind::<u64>("counter").index("tag", tags).await.unwrap().is_ok());
    let counters = deploys.deploy(&[("tag", tags)]).await;
    assert_eq!(deploys.keys("tag", "0").await, ["a", "b"]);
    assert_eq!(deploys.keys("tag", "69").await, ["b"]);
    counters.update("b", WAIT, |count: &mut u64| *count += 1).await.unwrap();
    assert!(counters.replace("a", &65_u64, WAIT).await.is_err());
    assert_value_limits(&deploys).await;
}

/// Sets a count, whose index values are its [`tags`].
struct EncodedCounter;

impl EncodedEntity for EncodedCounter {
    async fn handle(
        &self,
        state: &mut Encoded,
        message: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        state.payload = message.payload;
        cx.set_index_values(vec![encoded_tags(&state.payload)]);
        cx.reply(&()).map_err(|error| error.to_string())
    }

    fn index_names(&self) -> Vec<String> {
        vec!["tag".to_owned()]
    }

    async fn convert_states(
        &self,
        states: Vec<Encoded>,
        _: &str,
    ) -> Vec<Result<EncodedState, String>> {
        let convert = |encoded: Encoded| {
            Ok(EncodedState { index_values: vec![Some(encoded_tags(&encoded.payload))], encoded })
        };
        states.into_iter().map(convert).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn encoded_state_with_too_many_values_keeps_working() {
    let mut deploys = Deploys::new(&Site::simulated()).await;
    deploys.deploy(&[]).await;
    assert!(deploys.set("a", 1).await && deploys.set("b", 70).await);
    deploys.stop().await;
    let wire_name = format!("bincode:{}", u64::MANIFEST);
    let initial = Encoded { wire_name: wire_name.clone(), payload: vec![0] };
    let builder =
        entities_encoded(&deploys.node, "counter", initial, vec![wire_name], EncodedCounter);
    builder.shards(16).readable().persist_in(&deploys.store).start().unwrap();
    assert_value_limits(&deploys).await;
}

on_stores!(state_that_cannot_be_indexed_is_reported_with_its_key: file, postgres);
async fn state_that_cannot_be_indexed_is_reported_with_its_key(site: Site) {
    let mut deploys = Deploys::new(&site).await;
    deploys.deploy(&[]).await;
    assert!(deploys.set("a", 1).await && deploys.set("b", 5_000).await);
    let verify = || deploys.store.verify_kind::<u64>("counter");
    let invalid: [Values; 4] = [
        tags,
        |count| vec!["secret".repeat((*count).try_into().unwrap())],
        |count| Vec::from_iter((*count > 1).then(|| "secret\0".to_owned())),
        |count| if *count > 1 { panic!("intentional panic") } else { Vec::new() },
    ];
    let mut checks = Vec::from(invalid.map(|values| verify().index("tag", values)));
    checks.push(deploys.store.verify_with("counter", |_, _, bytes| {
        Verdict::Indexed(vec![("tag".to_owned(), Some(encoded_tags(bytes)))])
    }));
    for check in checks {
        let report = check.await.unwrap();
        let [failure] = &*report.failures else { panic!("{report}") };
        assert_eq!((&*failure.key, failure.fault), ("b", VerifyFault::Unindexable));
        let text = report.to_string();
        assert!(!report.is_ok() && text.contains("`tag`") && !text.contains("secret"), "{text}");
    }
    let mistyped = verify().index("tag", |_: &String| []).await;
    assert!(matches!(mistyped, Err(VerifyError::Index { .. })));

    deploys.deploy(&[("tag", tags)]).await;
    let found = deploys.node.find_in::<u64>("counter", Query::index("tag"), WAIT).await;
    assert!(matches!(found, Err(ReadError::IndexBuilding(_))));
    let incomplete = async || problem(&deploys.node, Code::EntityIndexIncomplete).await;
    assert_mentions(&eventually(incomplete).await, "`b`");
    assert!(deploys.set("b", 100).await);
    assert_eq!(deploys.keys("tag", "99").await, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn index_that_is_added_then_switched_then_removed_fails_no_query() {
    let mut deploys = Deploys::new(&Site::simulated()).await;
    let old: (&str, Values) = ("old", |_| vec!["any".into()]);
    let new: (&str, Values) = ("new", |_| vec!["any".into()]);
    // Each build is given the indexes that it and its predecessor query.
    let builds: [(&[_], &[_]); 4] = [
        (&[old], &["old"]),
        (&[old, new], &["old"]),
        (&[old, new], &["old", "new"]),
        (&[new], &["new"]),
    ];
    for (count, (declared, queried)) in (1..).zip(builds) {
        deploys.deploy(declared).await;
        assert!(deploys.set("a", count).await);
        for index in queried {
            let page = deploys.node.find_in::<u64>("counter", Query::index(index), WAIT).await;
            assert_eq!(page.unwrap().entries.len(), 1);
        }
    }
}

/// Checks the turns of `a`, which has one value, and `b`, which has too many.
async fn assert_value_limits(deploys: &Deploys) {
    assert!(deploys.set("b", 72).await && deploys.set("b", 73).await);
    assert_eq!(deploys.keys("tag", "72").await, ["b"]);
    for (key, count, is_ok) in
        [("a", 65, false), ("a", 64, true), ("b", 4_097, false), ("b", 64, true), ("b", 65, false)]
    {
        assert_eq!(deploys.set(key, count).await, is_ok, "{key} with {count} values");
    }
}

/// Returns as many values as the count.
fn tags(count: &u64) -> Vec<String> {
    (0..*count).map(|tag| tag.to_string()).collect()
}

fn encoded_tags(bytes: &[u8]) -> Vec<String> {
    tags(&Bincode::decode(bytes).unwrap())
}
