//! Tests of the work for parsing, resolving and encoding a path, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use allocation_counter::measure;
use serde::Serialize;
use tellwire::Node;
use tellwire::node::TypedPath;
use tellwire::path::ActorPath;
use tellwire::transport::InProcessNetwork;

const HOSTS: [&str; 5] = [
    "10.0.0.1",
    "[::1]",
    "[::ffff:10.0.0.1]",
    "[2001:db8:85a3:8d3:1319:8a2e:370:7348]",
    "web-1.shop.default.svc.cluster.local",
];

/// The segments take one allocation, and a recent address takes none.
const PER_PATH: u64 = 1;

/// Returns a short path and a path of the maximum length on each host.
fn paths() -> impl Iterator<Item = String> {
    HOSTS.into_iter().flat_map(|host| {
        let short = format!("mem://Test@{host}:2551/user/cart");
        let mut long = short.clone() + &format!("/{}", "a".repeat(127)).repeat(4);
        long.truncate(512);
        [short, long]
    })
}

/// Asserts that `value` is encoded as `text` without an allocation, and decoded with few.
fn assert_cheap_round_trip<T>(value: &T, text: &str)
where
    T: Serialize + serde::de::DeserializeOwned + PartialEq,
{
    let standard = bincode::config::standard();
    let mut bytes = Vec::with_capacity(1024);
    let encode = || _ = bincode::serde::encode_into_std_write(value, &mut bytes, standard).unwrap();
    assert_eq!(measure(encode).count_total, 0, "{text}");
    assert_eq!(bytes, bincode::serde::encode_to_vec(text, standard).unwrap());

    let decode = || bincode::serde::decode_from_slice::<T, _>(&bytes, standard).unwrap().0;
    assert_eq!(measure(|| assert!(decode() == *value)).count_total, PER_PATH, "{text}");
}

#[test]
fn path_is_encoded_and_decoded_without_temporary_strings() {
    for text in paths() {
        assert_cheap_round_trip(&text.parse::<ActorPath>().unwrap(), &text);
    }
}

#[test]
fn typed_path_is_encoded_and_decoded_without_temporary_strings() {
    for path in paths() {
        for incarnation in [0, 9, 10, 4_711, u64::MAX] {
            let text = format!("{path}#{incarnation}");
            let typed: TypedPath<()> = serde_json::from_value(text.as_str().into()).unwrap();
            assert_cheap_round_trip(&typed, &text);
        }
    }
}

#[test]
fn host_in_another_spelling_takes_one_temporary_string() {
    for host in ["Web-1.Example", "[2001:DB8:0:0:0:0:0:1]", "[2001:0db8:85a3:08d3:1319:8a2e:1:2]"] {
        let text = format!("mem://Test@{host}:2551/user/cart");
        let allocations = measure(|| drop(text.parse::<ActorPath>().unwrap())).count_total;
        // A new address takes two allocations.
        assert_eq!(allocations, PER_PATH + 3, "{text}");
    }
}

#[test]
fn path_gets_its_own_address_among_many_recent_ones() {
    for port in (1..300).chain(1..300) {
        let text = format!("mem://Test@node:{port}/user/cart");
        assert_eq!(text.parse::<ActorPath>().unwrap().to_string(), text);
        assert!(format!("mem://Test@node:0{port}/user/cart").parse::<ActorPath>().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn resolving_on_a_known_peer_allocates_only_the_path() {
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = builder.listen("mem://node:1").start().await.unwrap();
    let known: Vec<_> = paths().map(|text| node.resolve(text).unwrap()).collect();
    for (text, known) in paths().zip(known) {
        let resolve = || assert_eq!(node.resolve(&text).unwrap(), known);
        resolve();
        assert_eq!(measure(resolve).count_total, PER_PATH, "{text}");
    }
}
