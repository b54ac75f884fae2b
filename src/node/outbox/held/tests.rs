use super::*;
use crate::wire;

fn id(number: u16) -> AccountId {
    AccountId::new(number).unwrap()
}

fn frame(body: u8) -> Vec<u8> {
    let mut out = Vec::new();
    let mark = wire::begin(&mut out, wire::FrameKind::GOSSIP);
    out.push(body);
    wire::finish(&mut out, mark, 16).unwrap();
    out
}

fn push(held: &mut HeldTells, account: u16, body: u8) {
    let push = |out: &mut Vec<u8>| {
        out.extend(frame(body));
        Ok::<(), ()>(())
    };
    held.push(id(account), "", push).unwrap();
}

/// Removes an account's tells individually, and returns the last byte of each tell.
fn pop_all(held: &mut HeldTells, account: u16) -> Vec<u8> {
    let mut seen = Vec::new();
    while let Some(item) = held.take_first(id(account)) {
        let (bytes, rest) = match item {
            HeldItem::Chunks(chunks) => (chunks, None),
            HeldItem::Undecided(_) => panic!("unexpected undecided message"),
            HeldItem::Frames { bytes, start } => {
                let end = start + frame(0).len();
                (bytes[start..end].to_vec(), HeldItem::remainder(bytes, end))
            }
        };
        seen.push(bytes[bytes.len() - 1]);
        held.put_back(id(account), Released { frames: 1, bytes: bytes.len() }, rest);
    }
    seen
}

#[test]
fn each_account_releases_tells_in_order_and_updates_counts() {
    let mut held = HeldTells::default();
    for body in 0..100 {
        push(&mut held, u16::from(body % 2), body);
        if body % 10 == 9 {
            held.push_chunks(id(1), "", vec![1, 2, 200]);
        }
    }
    assert_eq!((held.frames(), held.bytes()), (110, 100 * frame(0).len() + 30));
    let odd = pop_all(&mut held, 1);
    assert_eq!(odd[..7], [1, 3, 5, 7, 9, 200, 11]);
    assert_eq!(odd.len(), 60);
    assert_eq!(held.accounts(), [id(0)]);
    assert_eq!((held.frames(), held.bytes()), (50, 50 * frame(0).len()));
    assert_eq!(pop_all(&mut held, 0), (0..100).step_by(2).collect::<Vec<_>>());
    assert_eq!((held.frames(), held.bytes(), held.accounts().len()), (0, 0, 0));
}

#[test]
fn failed_encoding_leaves_table_empty() {
    let mut held = HeldTells::default();
    held.push(id(7), "", |_| Err(())).unwrap_err();
    assert_eq!((held.frames(), held.bytes(), held.accounts().len()), (0, 0, 0));
}

#[test]
fn drain_excludes_released_frames() {
    let mut held = HeldTells::default();
    for body in 0..3 {
        push(&mut held, 4, body);
    }
    let Some(HeldItem::Frames { bytes, .. }) = held.take_first(id(4)) else {
        panic!("expected a run of three frames")
    };
    let length = frame(0).len();
    held.put_back(id(4), Released { frames: 1, bytes: length }, HeldItem::remainder(bytes, length));
    assert_eq!(held.drain(), [[frame(1), frame(2)].concat()]);
    assert_eq!((held.frames(), held.bytes()), (0, 0));
}
