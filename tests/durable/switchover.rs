//! Tests of stored messages after a switchover by logical replication, which copies no sequences.

use tellwire::node::Context;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

#[tokio::test]
async fn posts_keep_their_order_after_sequence_is_reset() {
    let Some(backend) = Backend::database() else { return };
    let store = backend.open().await;
    let node = single_node().await;
    let log = node.entity("log", "a");
    for digit in 1..=4_u64 {
        store.transaction().post(&log, &digit).unwrap().commit().await.unwrap();
        if digit == 2 {
            backend.sql("ALTER TABLE tellwire.pending ALTER id RESTART");
        }
    }
    let append = async |digits: &mut u64, digit: u64, cx: &mut Context| {
        if digit > 0 {
            *digits = 10 * *digits + digit;
        }
        cx.reply(digits)
    };
    node.entities_with("log", 0_u64, append).persist_in(&store).start().unwrap();
    let complete = async || log.ask::<u64, u64>(&0, WAIT).await.ok().filter(|digits| *digits > 999);
    assert_eq!(eventually(complete).await, 1_234);
}
