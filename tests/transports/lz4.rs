//! Tests of LZ4 frame compression, which is used only if both nodes enable compression.

#[allow(dead_code, reason = "each test binary uses only part of this module")]
#[path = "../common/raw.rs"]
mod raw;

use crate::common::{LONG, Net, Text, collector, on_each_transport};
use raw::{RawLink, SYSTEM, chooser, frame};
use tellwire::wire::FrameKind;

/// Sends texts of many sizes, and returns the ratio of bytes on the wire to payload bytes.
async fn compression_ratio(net: &Net, compress: [bool; 2]) -> f64 {
    let [ada, bob] =
        compress.map(|enabled| if enabled { net.builder().compress() } else { net.builder() });
    let ada = ada.start().await.unwrap();
    let bob = bob.start().await.unwrap();
    let (texts, mut seen) = collector::<Text>();
    let texts = ada.resolve(bob.register("/user/texts", texts).unwrap()).unwrap();
    let text = |size: usize| Text("It is what it is. ".repeat(size));
    let sizes: Vec<usize> = (0..200).map(|number| number * number % 9973).collect();
    for size in &sizes {
        texts.send(&text(*size)).await.unwrap();
    }
    for size in &sizes {
        assert_eq!(seen.next().await, text(*size));
    }
    ada.shutdown(LONG).await;
    let sent: usize = sizes.iter().map(|size| size * 18).sum();
    ada.stats().bytes_sent as f64 / sent as f64
}

#[tokio::test]
async fn frames_are_compressed_only_if_both_nodes_enable_it() {
    on_each_transport(async |net| {
        assert!(compression_ratio(&net, [true, true]).await < 0.1);
        for one_sided in [[true, false], [false, true]] {
            assert!(compression_ratio(&net, one_sided).await > 1.0);
        }
    })
    .await;
}

#[tokio::test]
async fn malformed_compressed_frame_closes_link() {
    let node = Net::Tcp.builder_for_system(SYSTEM, "tcp://127.0.0.1:0").allow_plaintext();
    let node = node.compress().start().await.unwrap();
    let compressed = |length: u32, block: &[u8]| {
        frame(FrameKind::PACKED, &[&length.to_be_bytes()[..], block].concat())
    };
    // An LZ4 block with 5 literal bytes, which form an empty frame of an unknown kind.
    let unknown = [0x50, 0, 0, 0, 1, 200];
    // A compressed frame with the same block, nested inside another block.
    let inner = compressed(5, &unknown);
    let nested = [&[u8::try_from(inner.len()).unwrap() << 4][..], &inner].concat();
    for (number, (name, bytes)) in (1..).zip([
        ("no length", frame(FrameKind::PACKED, &[0, 0])),
        ("4 GiB", compressed(u32::MAX, &unknown)),
        ("wrong length", compressed(6, &unknown)),
        ("half a frame", compressed(4, &[0x40, 0, 0, 0, 9])),
        ("nested compressed frame", compressed(u32::try_from(inner.len()).unwrap(), &nested)),
    ]) {
        let mut raw = RawLink::join(&node, chooser(number)).await;
        raw.send(&compressed(5, &unknown)).await;
        raw.try_send(&bytes).await;
        assert!(raw.closes_within(LONG).await, "{name}");
        assert_eq!(node.stats().unknown_frames, number, "{name}");
    }
}
