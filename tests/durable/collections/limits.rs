//! Invalid declarations, and calls that exceed a limit.

use tellwire::Store;
use tellwire::entity::{Collection, EntitiesError, Query, ReadError, Span};
use tellwire::node::{Context, EffectError};

use super::{Host, KEY, LINES, NAMES, Notebook, Step, notebooks, put};
use crate::fixtures::{WAIT, single_node};

#[tokio::test(start_paused = true)]
async fn invalid_declarations_do_not_start() {
    let (node, store) = (single_node().await, Store::in_memory());
    let named = |name: String| Collection::<u64, u64>::new(name.leak());
    let too_many = (0..15).map(|number| named(number.to_string()));
    for builder in [
        notebooks(&node, &store).collection(named(String::new())),
        notebooks(&node, &store).collection(named("x".repeat(129))),
        notebooks(&node, &store).collection(named("lines".to_owned())),
        too_many.fold(notebooks(&node, &store), |builder, next| builder.collection(next)),
    ] {
        assert!(matches!(builder.start(), Err(EntitiesError::Collection { .. })));
    }
    let in_memory = node.entities_of(|_| Notebook).collection(LINES).start();
    assert!(matches!(in_memory, Err(EntitiesError::NotKept { .. })));
    let stateless = node.entities("plain", |_| async |(): (), _: &mut Context| {});
    let stateless = stateless.persist_keys_in(&store).collection(LINES).start();
    assert!(matches!(stateless, Err(EntitiesError::Collection { .. })));
}

#[tokio::test(start_paused = true)]
async fn invalid_calls_stage_nothing() {
    const OTHER_TYPE: Collection<u64, u64> = Collection::new("lines");
    const UNDECLARED: Collection<u64, u64> = Collection::new("other");
    let misuse = async |_: &mut u64, (): (), cx: &mut Context| {
        let is_unknown = |result| matches!(result, Err(EffectError::UnknownCollection { .. }));
        assert!(is_unknown(cx.rows(OTHER_TYPE).put(0, &0)));
        assert!(is_unknown(cx.rows(UNDECLARED).get(0).await.map(drop)));
        let long_id = cx.rows(NAMES).put(&"x".repeat(513), &0);
        assert_eq!(long_id, Err(EffectError::RowId { length: 513 }));
        let large = cx.rows(LINES).put(0, &"x".repeat(1 << 20));
        assert!(matches!(large, Err(EffectError::TooLarge { .. })));
        for id in 0..1_024 {
            cx.rows(LINES).remove(id).unwrap();
        }
        assert_eq!(cx.rows(NAMES).put("a", &0), Err(EffectError::TooMany { limit: 1_024 }));
        cx.reply(&())
    };
    let node = single_node().await;
    let builder = node.entities_with("misuse", 0, misuse).persist_in(&Store::in_memory());
    builder.collection(LINES).collection(NAMES).readable().start().unwrap();
    let entity = node.entity("misuse", KEY);
    entity.ask::<(), ()>(&(), WAIT).await.unwrap();
    assert_eq!(entity.read::<u64>(WAIT).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn reader_needs_a_readable_kind_and_the_types_of_the_collection() {
    let host = Host::on(single_node().await, &Store::in_memory());
    host.run(&[put(0, "a")]).await;
    let notebook = host.notebook();
    let other = notebook.read_rows(Collection::<u64, u64>::new("other"), Span::all(), WAIT).await;
    assert_eq!(other.unwrap_err(), ReadError::UnknownCollection("other".to_owned()));
    let by_text = Collection::<String, String>::new("lines");
    let by_text = notebook.read_rows(by_text, Span::all(), WAIT).await;
    assert_eq!(by_text.unwrap_err(), ReadError::RowIdType("lines".to_owned()));
    let numbers = notebook.read_rows(Collection::<u64, u64>::new("lines"), Span::all(), WAIT).await;
    assert!(numbers.unwrap().entries[0].value.is_err());

    let node = single_node().await;
    node.entities_of(|_| Notebook)
        .persist_in(&Store::in_memory())
        .collection(LINES)
        .start()
        .unwrap();
    let private = node.entity_of::<Notebook>(KEY).read_rows(LINES, Span::all(), WAIT).await;
    assert_eq!(private.unwrap_err(), ReadError::NotReadable);
}

#[tokio::test(start_paused = true)]
async fn limit_of_zero_gives_an_empty_last_page() {
    let node = single_node().await;
    let builder = notebooks(&node, &Store::in_memory());
    let entities = builder.index("count", |count: &u64| [count.to_string()]).start().unwrap();
    let host = Host { node, entities };
    host.run(&[put(0, "a"), put(1, "b")]).await;

    let list = |ids| Step::List { ids, is_reversed: false, limit: 0 };
    assert_eq!(host.run(&[list(0..9), put(2, "c"), list(2..3)]).await, []);
    let page = host.notebook().read_rows(LINES, Span::all().limit(0), WAIT).await.unwrap();
    assert_eq!((page.entries.len(), page.next), (0, None));
    let find = async |query: Query| host.node.find::<Notebook>(query.limit(0), WAIT).await;
    for query in [Query::all(), Query::index("count")] {
        let page = find(query).await.unwrap();
        assert!(page.entries.is_empty() && page.next.is_none());
    }
    assert!(matches!(find(Query::index("other")).await, Err(ReadError::UnknownIndex(_))));
}
