//! States that do not fit into a message, on each path that sends a whole state.

use tellwire::admin::{Admin, StateFilter, StateText};
use tellwire::bindings::{EntityRefExt, find_encoded};
use tellwire::codec::DecodeError;
use tellwire::entity::{EditError, Entities, EntitiesError, Query, ReadError};
use tellwire::node::{NodeBuilder, Peers, TellError};
use tellwire::prelude::*;
use tellwire::settings::{Preset, Settings};
use tellwire::testkit::Network;

use crate::fixtures::{WAIT, eventually, single_node};

/// The `inbound.max_message` of the members.
const LIMIT: usize = 32 << 10;
/// The lower `inbound.max_message` of the client.
const CLIENT_LIMIT: usize = 8 << 10;

/// A host, another member and a client. Of the six documents, `2` fits into no message, and `4`
/// fits only into the messages of the members.
struct Library {
    _network: Network,
    host: Node,
    member: Node,
    client: Node,
    documents: Entities,
}

impl Library {
    async fn start() -> Self {
        let network = Network::builder(2).seeds([0]).invariants(Vec::new());
        let network = network.each(|_, node| limited(node, LIMIT).admin(Peers::Any));
        let network = network.start().await.unwrap();
        network.members().within(WAIT).all_up(2).await;
        let [host, member] = [0, 1].map(|number| network.node(number).unwrap());
        let client = limited(Node::builder("Test"), CLIENT_LIMIT).client().seeds([host.address()]);
        let client = client.transport(network.transport(1).unwrap()).start().await.unwrap();
        let documents = host.entities_with("doc", String::new(), resize).shards(16).readable();
        let documents = documents.index("any", |_: &String| ["any".to_owned()]);
        let documents = documents.persist_in(&Store::in_memory()).start().unwrap();
        for (key, size) in [1, 1, 2 * LIMIT, 1, 2 * CLIENT_LIMIT, 1].into_iter().enumerate() {
            set_size(&member, &key.to_string(), size).await.unwrap();
        }
        Self { _network: network, host, member, client, documents }
    }

    /// Returns each reader with the keys that are too large for it.
    fn readers(&self) -> [(&Node, &'static [&'static str]); 3] {
        [(&self.host, &["2"]), (&self.member, &["2"]), (&self.client, &["2", "4"])]
    }
}

/// Guarantee: oversized-state.
#[tokio::test(start_paused = true)]
async fn oversized_state_fails_only_its_entry_and_paging_continues() {
    let library = Library::start().await;
    let index = || Query::index("any");
    for (node, oversized) in library.readers() {
        for mut query in [Query::all(), Query::all().limit(1), index(), index().reverse()] {
            let mut entries = Vec::new();
            loop {
                let page = node.find_in::<String>("doc", query.clone(), WAIT).await.unwrap();
                let encoded = find_encoded(node, "doc", query.clone(), Vec::new(), WAIT).await;
                let errors = encoded.unwrap().entries.into_iter().map(|found| found.state.err());
                assert!(errors.eq(page.entries.iter().map(|found| found.state.clone().err())));
                entries.extend(page.entries);
                let Some(next) = page.next else { break };
                query = query.after(next);
            }
            assert_eq!(entries.len(), 6);
            for found in entries {
                let result = found.state.map_err(ReadError::from);
                assert_eq!(is_too_large(result), oversized.contains(&&*found.key));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn read_and_observe_name_the_size_and_the_limit() {
    let library = Library::start().await;
    for (node, oversized) in library.readers() {
        for key in ["1", "2", "4"] {
            let document = node.entity("doc", key);
            let results = [
                is_too_large(document.read::<String>(WAIT).await),
                is_too_large(document.read_encoded(Vec::new(), WAIT).await),
                is_too_large(document.observe::<String>(WAIT).await.unwrap().next().await.unwrap()),
            ];
            assert_eq!(results, [oversized.contains(&key); 3], "{key}");
        }
    }
    let error = library.client.entity("doc", "4").read::<String>(WAIT).await.unwrap_err();
    // The length of the text takes three bytes.
    let expected =
        DecodeError::TooLarge { size: 2 * CLIENT_LIMIT as u64 + 3, limit: CLIENT_LIMIT as u64 };
    assert_eq!(error, expected.into());
}

#[tokio::test(start_paused = true)]
async fn observer_learns_that_its_state_has_outgrown_a_message() {
    let library = Library::start().await;
    for ((node, _), key) in library.readers().into_iter().zip(["0", "1", "3"]) {
        let mut states = node.entity("doc", key).observe::<String>(WAIT).await.unwrap();
        states.next().await.unwrap().unwrap();
        set_size(node, key, 2 * LIMIT).await.unwrap();
        assert!(is_too_large(states.next().await.unwrap()));
    }
}

#[tokio::test(start_paused = true)]
async fn state_near_the_limit_is_either_sent_or_omitted() {
    let Library { _network, client, .. } = Library::start().await;
    let mut omitted = Vec::new();
    for size in CLIENT_LIMIT - 100..CLIENT_LIMIT {
        set_size(&client, "0", size).await.unwrap();
        omitted.push(is_too_large(client.entity("doc", "0").read::<String>(WAIT).await));
        client.find_in::<String>("doc", Query::index("any"), WAIT).await.unwrap();
    }
    assert!(omitted.is_sorted() && !omitted[0] && omitted[99]);
}

#[tokio::test(start_paused = true)]
async fn stand_in_wire_format_is_stable() {
    let library = Library::start().await;
    let document = library.member.entity("doc", "2");
    let answer = document.ask_encoded("bincode:tellwire.v1.Read", &[0, 0], WAIT).await.unwrap();
    let state = b"\x01\x21omitted:tellwire.v1.StateTooLarge\x10\
        \x05\0\x01\0\0\0\0\0\0\x80\0\0\0\0\0\0";
    // The version precedes the state.
    assert_eq!((answer.payload[0], &answer.payload[10..]), (0, &state[..]));
}

#[tokio::test(start_paused = true)]
async fn operator_gets_the_version_of_an_oversized_state_and_repairs_it() {
    let library = Library::start().await;
    for (node, oversized) in library.readers() {
        for target in [&library.host, &library.member] {
            let admin = Admin::new(node, &target.address()).unwrap();
            for key in ["1", "2", "4"] {
                let report = admin.state("doc", key).await.unwrap();
                assert_eq!(report.state.is_none(), oversized.contains(&key));
                assert_eq!(report.error.is_some(), oversized.contains(&key));
                assert_eq!(admin.next_state("doc", key, 0).await.unwrap(), report);
            }
        }
    }
    let admin = Admin::new(&library.client, &library.member.address()).unwrap();
    let mut filter = StateFilter::default();
    filter.index = Some("any".to_owned());
    let listing = eventually(async || admin.states("doc", filter.clone()).await.ok()).await;
    assert!(listing.states.len() == 6 && listing.states[2].bytes > LIMIT as u64);
    let version = async |key| admin.state("doc", key).await.unwrap().version;
    let text = StateText::Json("\"short\"".to_owned());
    assert!(admin.replace_state("doc", "2", version("2").await, text).await.unwrap());
    assert!(admin.delete_state("doc", "4", version("4").await).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn edits_shrink_or_purge_an_oversized_state() {
    let Library { _network, host, documents, .. } = Library::start().await;
    let grown = documents.update("2", WAIT, |text: &mut String| text.push('x')).await;
    let Err(EditError::Route(RouteAskError::Ask(error))) = grown else { panic!("{grown:?}") };
    assert!(matches!(error, AskError::Tell(TellError::TooLarge { limit: LIMIT, .. })), "{error}");
    documents.update("2", WAIT, |text: &mut String| text.truncate(1)).await.unwrap();
    assert_eq!(host.entity("doc", "2").read(WAIT).await, Ok(Some("x".to_owned())));
    set_size(&host, "2", 2 * LIMIT).await.unwrap();
    documents.purge("2", WAIT).await.unwrap();
    assert_eq!(host.entity("doc", "2").read::<String>(WAIT).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn max_state_bytes_fails_only_the_turns_that_grow_a_state_beyond_it() {
    let node = single_node().await;
    let builder = || node.entities_with("doc", String::new(), resize).max_state_bytes(100);
    assert!(matches!(builder().start(), Err(EntitiesError::NotKept { .. })));
    let documents = builder().persist_in(&Store::in_memory()).readable().start().unwrap();
    let resized = async |size| {
        let is_ok = set_size(&node, "a", size).await.is_ok();
        let stored = node.entity("doc", "a").read::<String>(WAIT).await.unwrap().unwrap();
        assert_eq!(stored.len() == size, is_ok);
        is_ok
    };
    // The length of the text takes one byte.
    assert_eq!([resized(99).await, resized(100).await], [true, false]);
    documents.replace("a", &"y".repeat(200), WAIT).await.unwrap();
    for (size, is_ok) in [(201, false), (200, true), (150, true), (151, false)] {
        assert_eq!(resized(size).await, is_ok, "{size}");
    }
}

fn limited(node: NodeBuilder, max_message: usize) -> NodeBuilder {
    let mut settings = Settings::from(Preset::Lan);
    settings.inbound.max_message = max_message;
    node.preset(Preset::Lan).settings(settings)
}

async fn resize(text: &mut String, size: u64, cx: &mut Context) {
    *text = "x".repeat(size.try_into().unwrap());
    cx.reply(&()).unwrap();
}

async fn set_size(node: &Node, key: &str, size: usize) -> Result<(), RouteAskError> {
    node.entity("doc", key).ask(&(size as u64), WAIT).await
}

/// Panics on any other error.
fn is_too_large<T>(result: Result<T, ReadError>) -> bool {
    match result {
        Ok(_) => false,
        Err(ReadError::Decode(DecodeError::TooLarge { .. })) => true,
        Err(error) => panic!("{error}"),
    }
}
