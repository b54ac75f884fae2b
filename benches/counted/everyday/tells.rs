//! Tells to one actor: messages of each shape and size, over each kind of link.

use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, arrive};
use crate::messages::{
    COMMON, Json, NEW, NewOrder, bytes, floats, mail, order, small, sparse, tags, text,
};
use crate::nodes::{
    Pair, Setup, after_churn, client, cluster, idle_paths, idle_peers, in_process, lz4,
    many_manifests, member, tls, wrapped_sink,
};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("tell", |bench| tells(bench, cluster, 50_000, small())),
    ("tell_skip_if", |bench| tells(bench, cluster, 20_000, sparse())),
    ("tell_map_20", |bench| tells(bench, cluster, 5_000, tags(20))),
    ("tell_vec_of_20", |bench| tells(bench, cluster, 2_000, vec![small(); 20])),
    ("tell_order", |bench| tells(bench, cluster, 5_000, order(20))),
    ("tell_order_32k", |bench| tells(bench, cluster, 40, order(2_000))),
    ("tell_order_in_rollout", |bench| rollout(bench, 5_000, 20)),
    ("tell_order_32k_in_rollout", |bench| rollout(bench, 10, 2_000)),

    ("tell_json", |bench| tells(bench, cluster, 20_000, Json(small()))),
    ("tell_json_text_32k", |bench| tells(bench, cluster, 100, Json(text(32_000)))),
    ("tell_json_order", |bench| tells(bench, cluster, 500, Json(order(20)))),
    ("tell_json_order_32k", |bench| tells(bench, cluster, 10, Json(order(2_000)))),

    ("tell_text_1k", |bench| tells(bench, cluster, 5_000, text(1_000))),
    ("tell_bytes_1k", |bench| tells(bench, cluster, 5_000, bytes(1_000))),
    ("tell_floats_1k", |bench| tells(bench, cluster, 5_000, floats(1_000))),
    ("tell_text_32k", |bench| tells(bench, cluster, 500, text(32_000))),
    ("tell_bytes_32k", |bench| tells(bench, cluster, 500, bytes(32_000))),
    ("tell_floats_32k", |bench| tells(bench, cluster, 500, floats(32_000))),
    ("tell_bare_bytes_32k", |bench| tells(bench, cluster, 500, vec![200_u8; 32_000])),
    ("tell_text_1m", |bench| tells(bench, cluster, 20, text(1_000_000))),
    ("tell_bytes_1m", |bench| tells(bench, cluster, 20, bytes(1_000_000))),
    ("tell_floats_1m", |bench| tells(bench, cluster, 20, floats(1_000_000))),
    ("tell_nested_text_32k", |bench| tells(bench, cluster, 200, mail("x".repeat(8_000)))),
    ("tell_nested_bytes_32k", |bench| tells(bench, cluster, 200, mail(vec![200_u8; 8_000]))),
    ("tell_nested_floats_32k", |bench| tells(bench, cluster, 200, mail(vec![0.5_f64; 1_000]))),

    ("tell_after_churn", |bench| tells(bench, after_churn, 20_000, small())),
    ("tell_after_churn_json", |bench| tells(bench, after_churn, 5_000, Json(small()))),
    ("tell_after_churn_order", |bench| tells(bench, after_churn, 2_000, order(20))),
    ("tell_after_churn_1k", |bench| tells(bench, after_churn, 5_000, text(1_000))),
    ("tell_after_churn_32k", |bench| tells(bench, after_churn, 200, text(32_000))),
    ("tell_wrapped_sink", |bench| tells(bench, wrapped_sink, 20_000, small())),
    ("tell_wrapped_sink_json", |bench| tells(bench, wrapped_sink, 5_000, Json(small()))),
    ("tell_wrapped_sink_order", |bench| tells(bench, wrapped_sink, 2_000, order(20))),
    ("tell_wrapped_sink_1k", |bench| tells(bench, wrapped_sink, 5_000, text(1_000))),
    ("tell_wrapped_sink_32k", |bench| tells(bench, wrapped_sink, 200, text(32_000))),

    ("tell_tls", |bench| tells(bench, tls, 10_000, small())),
    ("tell_tls_32k", |bench| tells(bench, tls, 100, text(32_000))),
    ("tell_lz4", |bench| tells(bench, lz4, 10_000, small())),
    ("tell_lz4_32k", |bench| tells(bench, lz4, 100, text(32_000))),
    ("tell_from_client", |bench| tells(bench, client, 10_000, small())),
    ("tell_from_client_32k", |bench| tells(bench, client, 200, text(32_000))),

    ("tell_with_100k_paths", |bench| tells(bench, idle_paths, 20_000, small())),
    ("tell_in_process", |bench| tells(bench, in_process, 20_000, small())),
    ("tell_in_process_with_1k_peers", |bench| tells(bench, idle_peers, 20_000, small())),
    ("tell_with_10k_manifests", |bench| tells(bench, many_manifests, 20_000, small())),
];

/// A message that a case can compare with the message that arrives.
pub trait Sample: RemoteMessage + Clone + PartialEq + Sync {}

impl<M: RemoteMessage + Clone + PartialEq + Sync> Sample for M {}

/// Starts an actor that counts its messages, and compares the first with `expected`.
pub fn counter<M: Sample>(node: &Node, name: &str, expected: &M) -> Outcome<ActorPath> {
    let count = async |expected: &mut Option<M>, message: M, _: &mut Context| {
        if expected.is_some() {
            assert!(expected.take() == Some(message), "the message has changed");
        }
        arrive();
    };
    let actor = node.spawn_with(format!("/user/{name}"), Some(expected.clone()), count)?;
    Ok(actor.path().clone())
}

/// Measures tells to an actor that calls [`arrive`].
pub fn sends<M: Sample>(bench: &Bench, count: u64, target: &RemoteRef, message: &M) -> Outcome {
    bench.flow(count, async |_| Ok(target.send(message).await?))
}

pub fn tells<M: Sample>(bench: &Bench, setup: Setup, count: u64, message: M) -> Outcome {
    let Pair { caller, host } = setup(bench)?;
    let target = caller.resolve(counter(&host, bench.name, &message)?)?;
    sends(bench, count, &target, &message)
}

/// The receiver runs the next build, whose orders have another field.
fn rollout(bench: &Bench, count: u64, lines: u32) -> Outcome {
    let caller = bench.block_on(member().start())?;
    let upgraded = Node::builder("B").listen("127.0.0.1:0").codecs(COMMON).codecs(NEW);
    let upgraded = bench.block_on(upgraded.start())?;
    let check = async |lines: &mut usize, order: NewOrder, _: &mut Context| {
        assert_eq!(order.lines.len(), *lines);
        arrive();
    };
    let actor = upgraded.spawn_with("/user/order", lines as usize, check)?;
    sends(bench, count, &caller.resolve(actor.path())?, &order(lines))
}
