use std::any::TypeId;
use std::future::Future;

use std::sync::atomic::AtomicU16;

use super::acks::LaneCounts;
use super::*;
use crate::association::control::{Amount, ControlPdu};
use crate::format::Descriptor;
use crate::settings::Settings;
use crate::trace::Trace;
use crate::{frame, wire};

/// Returns an outbox with practically unlimited credit.
fn outbox() -> Outbox {
    let outbox = Outbox::new(Settings::default().outbox);
    for account in 0..8 {
        grant(&outbox, account, u64::from(u32::MAX));
    }
    outbox
}

fn grant(outbox: &Outbox, account: u16, messages: u64) {
    let granted = Amount { messages, bytes: 1 << 40 };
    outbox.grant(&[Grant { account, granted }]);
}

fn offer(outbox: &Outbox) -> Position {
    offer_sized(outbox, 7).unwrap()
}

fn offer_sized(outbox: &Outbox, size: usize) -> Result<Position, OfferError> {
    let manifest = ReplyName::Relayed("c:m");
    let payload = vec![1; size];
    let position = outbox.offer(&OutgoingReply { correlation: 1, manifest, payload: &payload });
    position.map(|position| position.expect("a reply needs no credit"))
}

fn tell(outbox: &Outbox, target: &str, size: usize) -> Result<Position, OfferError> {
    offer_tell(outbox, target, size)
        .map(|position| position.expect("the outbox has unlimited credit"))
}

fn offer_tell(outbox: &Outbox, target: &str, size: usize) -> Result<Option<Position>, OfferError> {
    offer_with(false, None, outbox, target, size)
}

fn offer_with(
    can_wait: bool,
    ask: Option<AskHeader<'_>>,
    outbox: &Outbox,
    target: &str,
    size: usize,
) -> Result<Option<Position>, OfferError> {
    let manifest = WireName {
        type_id: TypeId::of::<u8>(),
        form: 0,
        descriptor: Box::leak(Box::new(Descriptor::untyped("c", "m"))),
    };
    outbox.offer_tell(&Outgoing {
        target,
        target_id: &AtomicU16::new(0),
        manifest,
        sender: None,
        ask,
        trace: &Trace::default(),
        key: None,
        can_wait,
        payload: &vec![1; size],
    })
}

/// Writes all queued frames to a new link, and returns the batch of each write.
fn write(outbox: &Outbox) -> Vec<Batch> {
    activate(outbox);
    let mut batches = Vec::new();
    let mut defined = 0;
    while !outbox.is_empty() {
        batches.push(take(outbox, &mut defined));
    }
    batches
}

/// Activates a link, and reconciles the credit as if the receiver had reported no accounts.
fn activate(outbox: &Outbox) {
    outbox.activate(LinkId::default(), Arc::default(), IsFirstLink::No);
    outbox.reconcile_credit(&[], true);
}

fn take(outbox: &Outbox, defined: &mut usize) -> Batch {
    let mut batch = Batch::default();
    outbox.take(LinkId::default(), &mut batch, defined);
    assert!(!batch.is_empty(), "a non-empty outbox produced an empty batch");
    batch
}

#[test]
fn answer_acknowledges_all_frames_up_to_its_ask() {
    let outbox = outbox();
    assert_eq!([(); 4].map(|()| offer(&outbox)), [1, 2, 3, 4].map(Position::Ordinary));
    write(&outbox);
    outbox.record_answered(LaneCounts { ordinary: 3, bulk: 0 });
    assert_eq!(outbox.mark_unacked_lost(), 1);
}

#[test]
fn answer_ignores_frames_written_to_previous_incarnation() {
    let outbox = outbox();
    offer(&outbox);
    write(&outbox);
    assert_eq!(outbox.new_incarnation().lost, 1);
    let position = offer(&outbox);
    offer(&outbox);
    write(&outbox);
    let mut received = LaneCounts::default();
    received.advance_to(Some(position));
    outbox.record_answered(received);
    assert_eq!(outbox.mark_unacked_lost(), 1);
}

fn offer_service_message(outbox: &Outbox, size: usize) -> Option<Position> {
    let manifest = WireName {
        type_id: TypeId::of::<u16>(),
        form: 0,
        descriptor: Box::leak(Box::new(Descriptor::untyped("c", "s"))),
    };
    let tell = Outgoing {
        target: "/system/state",
        target_id: &AtomicU16::new(0),
        manifest,
        sender: None,
        ask: None,
        trace: &Trace::default(),
        key: None,
        can_wait: false,
        payload: &vec![1; size],
    };
    outbox.offer_service_message(&tell).unwrap()
}

#[test]
fn only_user_messages_are_reported_as_lost() {
    let interruptions: [fn(&Outbox); 3] = [
        |_| {},
        |outbox| assert_eq!(outbox.new_incarnation().lost, 0),
        |outbox| _ = outbox.discard(|_| {}),
    ];
    for (case, interrupt) in interruptions.into_iter().enumerate() {
        for size in [7, 300_000] {
            let outbox = outbox();
            offer_service_message(&outbox, size);
            interrupt(&outbox);
            offer_tell(&outbox, "/user/till", size).unwrap();
            offer_service_message(&outbox, size);
            for account in 0..8 {
                grant(&outbox, account, u64::from(u32::MAX));
            }
            write(&outbox);
            assert_eq!(
                (outbox.mark_unacked_lost(), outbox.take_handled_losses()),
                (1, 0),
                "{case}, {size}"
            );
        }
    }
}

#[test]
fn new_incarnation_discards_queued_control_frames() {
    let outbox = outbox();
    outbox.offer_control(&ControlPdu::Received { received: 4096 }).unwrap();
    outbox.new_incarnation();
    assert!(outbox.is_empty());
}

#[test]
fn writes_are_limited_to_one_quantum_and_lanes_alternate() {
    let outbox = outbox();
    for _ in 0..100 {
        offer_sized(&outbox, 10_000).unwrap();
    }
    offer_sized(&outbox, 1_000_000).unwrap();
    let batches = write(&outbox);
    assert!(batches.iter().all(|batch| batch.ordinary.is_empty() != batch.bulk.is_none()));
    let largest = batches.iter().map(|batch| batch.pieces().concat().len()).max();
    assert!(largest <= Some(QUANTUM + 64), "{largest:?}");
    let is_bulk: Vec<_> = batches.iter().take(30).map(|batch| batch.bulk.is_some()).collect();
    assert!(is_bulk.windows(2).all(|pair| pair[0] != pair[1]), "{is_bulk:?}");
}

#[test]
fn control_frames_are_sent_in_next_write_despite_backlog() {
    let outbox = outbox();
    tell(&outbox, "/a", 10_000_000).unwrap();
    tell(&outbox, "/b", 60_000).unwrap();
    tell(&outbox, "/b", 60_000).unwrap();
    activate(&outbox);
    let mut defined = 0;
    for _ in 0..10 {
        outbox.offer_control(&ControlPdu::Received { received: 1 }).unwrap();
        let batch = take(&outbox, &mut defined);
        assert!(!batch.control.is_empty() && outbox.metrics().control == Queued::default());
    }
}

#[test]
fn large_tell_completes_in_order_with_small_tells() {
    let outbox = outbox();
    for _ in 0..10 {
        tell(&outbox, "/a", 60_000).unwrap();
    }
    assert_eq!(tell(&outbox, "/a", 70_000), Ok(Position::Bulk(1)));
    assert_eq!(tell(&outbox, "/a", 1), Ok(Position::Bulk(2)));
    assert_eq!(tell(&outbox, "/b", 1), Ok(Position::Ordinary(11)));
    assert_eq!(tell(&outbox, "/a", 1), Ok(Position::Bulk(3)));
    let batches = write(&outbox);
    let bulk: Vec<_> = batches.iter().map(|batch| batch.bulk.is_some()).collect();
    let (first, rest) = bulk.split_at(bulk.len() - 2);
    // The first chunk is sent immediately. The last chunk waits for the ten earlier tells, and the
    // small tells behind the large tell share a single write.
    assert_eq!(first.iter().filter(|is_bulk| **is_bulk).count(), 1, "{bulk:?}");
    assert_eq!(rest, [true, true]);
    assert_eq!(tell(&outbox, "/a", 1), Ok(Position::Ordinary(12)));
}

#[test]
fn interrupted_large_message_restarts_and_is_counted_once() {
    let outbox = outbox();
    offer_sized(&outbox, 200_000).unwrap();
    let total_bytes: usize = outbox.metrics().bulk.bytes;
    activate(&outbox);
    take(&outbox, &mut 0);
    assert_eq!(outbox.deactivate(), LaneCounts::default());
    outbox.rewind(|_| panic!("the message must be retried on the next link"));
    assert_eq!(outbox.mark_unacked_lost(), 0);
    let written: usize = write(&outbox).iter().map(|batch| batch.pieces().concat().len()).sum();
    assert_eq!(written, total_bytes);
    assert_eq!(outbox.mark_unacked_lost(), 1);
}

#[test]
fn large_message_is_dropped_after_max_attempts_and_unblocks_lane() {
    let outbox = outbox();
    tell(&outbox, "/a", 60_000).unwrap();
    tell(&outbox, "/a", 200_000).unwrap();
    tell(&outbox, "/a", 1).unwrap();
    let mut dead = Vec::new();
    for number in 1..=bulk::MAX_ATTEMPTS {
        activate(&outbox);
        let mut batch = Batch::default();
        while batch.bulk.is_none() {
            batch = take(&outbox, &mut 0);
        }
        outbox.deactivate();
        outbox.rewind(|undelivered| dead.push((number, format!("{undelivered:?}"))));
    }
    let expected = Undelivered::Tell { target: "/a", manifest: "c:m", ask: None };
    assert_eq!(dead, [(bulk::MAX_ATTEMPTS, format!("{expected:?}"))]);
    activate(&outbox);
    assert_eq!(written_payloads(&outbox), [1]);
    assert!(outbox.is_empty() && outbox.metrics().bulk == Queued::default());
}

#[test]
fn dropping_large_message_preserves_order_of_other_tells() {
    let outbox = outbox();
    for _ in 0..3 {
        tell(&outbox, "/a", 60_000).unwrap();
    }
    tell(&outbox, "/a", 200_000).unwrap();
    assert_eq!(tell(&outbox, "/a", 1), Ok(Position::Bulk(2)));
    let mut dead = 0;
    outbox.set_max_message_size(100_000, |_| dead += 1);
    activate(&outbox);
    assert_eq!((dead, written_payloads(&outbox)), (1, vec![60_000, 60_000, 60_000, 1]));
    assert_eq!(tell(&outbox, "/a", 200_000), Err(OfferError::TooLarge { limit: 100_000 }));
}

#[test]
fn each_lane_has_separate_limits() {
    let outbox = outbox();
    while tell(&outbox, "/large", 1 << 20).is_ok() {}
    assert_eq!(tell(&outbox, "/large", 1), Err(OfferError::Full));
    assert!(tell(&outbox, "/small", 1).is_ok());
    let limit = Settings::default().outbox.max_bulk_bytes;
    let queued = outbox.metrics().bulk.bytes;
    assert!((limit..limit + (2 << 20)).contains(&queued), "{queued}");
}

#[test]
fn reply_overflow_does_not_block_tells() {
    for size in [50_000, 1 << 20] {
        let outbox = outbox();
        while tell(&outbox, "/a", size).is_ok() {}
        let manifest = ReplyName::Relayed("c:m");
        let payload = vec![1; size];
        for correlation in 0..50 {
            outbox
                .offer_reply(&OutgoingReply { correlation, manifest, payload: &payload })
                .unwrap();
        }
        assert!(outbox.is_backed_up());
        let mut batch = Batch::default();
        let mut defined = 0;
        while tell(&outbox, "/a", size).is_err() {
            outbox.take_local(&mut batch, &mut defined);
        }
        assert_eq!(outbox.metrics().overflow.frames, 50);
        assert!(wakes(&outbox, || _ = outbox.discard(|_| {})));
        assert!(!outbox.is_backed_up());
        assert_eq!(outbox.metrics().overflow, Queued::default());
    }
}

#[tokio::test]
async fn waiting_sender_is_woken_when_lane_drains() {
    for size in [50_000, 1 << 20] {
        let outbox = outbox();
        while tell(&outbox, "/a", size).is_ok() {}
        let capacity = outbox.capacity_available();
        assert_eq!(tell(&outbox, "/a", size), Err(OfferError::Full));
        write(&outbox);
        capacity.await;
        assert!(tell(&outbox, "/a", size).is_ok());
    }
}

#[test]
fn discard_reports_one_dead_letter_per_queued_message() {
    let outbox = outbox();
    tell(&outbox, "/large", 1 << 20).unwrap();
    tell(&outbox, "/large", 1).unwrap();
    tell(&outbox, "/small", 1).unwrap();
    offer_sized(&outbox, 1 << 20).unwrap();
    activate(&outbox);
    take(&outbox, &mut 0);
    take(&outbox, &mut 0);
    let mut dead = Vec::new();
    let dequeued = outbox.discard(|undelivered| {
        dead.push(match undelivered {
            Undelivered::Tell { target, manifest, .. } => format!("{target} {manifest}"),
            Undelivered::Reply { manifest, .. } => manifest.to_owned(),
        });
    });
    assert_eq!(dead, ["/large c:m", "/large c:m", "c:m"]);
    assert_eq!(dequeued, LaneCounts { ordinary: 1, bulk: 3 });
    assert!(outbox.is_empty());
}

#[test]
fn tells_without_credit_are_held_without_blocking_other_targets() {
    let outbox = Outbox::new(Settings::default().outbox);
    let offers = (0..1000).map(|_| offer_tell(&outbox, "/slow", 1).unwrap().is_some());
    assert_eq!(offers.filter(|is_in_lane| *is_in_lane).count(), 256);
    assert_eq!(offer_tell(&outbox, "/other", 1), Ok(Some(Position::Ordinary(257))));
    let metrics = outbox.metrics();
    assert_eq!((metrics.held.frames, metrics.ordinary.frames, metrics.tells), (744, 257, 1001));
    outbox.activate(LinkId::default(), Arc::default(), IsFirstLink::Yes);
    while !outbox.is_drained() {
        take(&outbox, &mut 0);
    }
    assert!(!outbox.is_empty(), "held tells are still pending");
    grant(&outbox, 0, 300);
    let mut batch = take(&outbox, &mut 0);
    let mut frames = 0;
    let mut rest = batch.ordinary.as_slice();
    while let Some((_, remaining)) = wire::split_frame(rest) {
        (frames, rest) = (frames + 1, remaining);
    }
    assert_eq!((frames, outbox.metrics().held.frames), (44, 700));
    batch.clear();
}

#[test]
fn full_held_table_refuses_only_starved_target_until_grant() {
    let mut settings = Settings::default().outbox;
    settings.max_held_frames = 10;
    let outbox = Outbox::new(settings);
    let accepted = (0..1000).take_while(|_| offer_tell(&outbox, "/slow", 1).is_ok()).count();
    assert_eq!(accepted, 256 + 10);
    assert!(offer_tell(&outbox, "/other", 1).is_ok());
    assert!(wakes(&outbox, || grant(&outbox, 0, 257)));
}

#[test]
fn tell_of_waiting_sender_is_not_held_while_link_is_active() {
    for size in [1, 100_000] {
        let outbox = Outbox::new(Settings::default().outbox);
        activate_first(&outbox);
        let offer = || offer_with(true, None, &outbox, "/slow", size);
        while offer() != Err(OfferError::Full) {}
        assert_eq!(outbox.metrics().held.frames, 0);
        assert!(!wakes(&outbox, || drop(written_payloads(&outbox))), "nothing is granted yet");
        assert!(wakes(&outbox, || grant(&outbox, 0, 257)));
        assert!(offer().unwrap().is_some());

        // If other senders' tells are held, a sender that can wait is refused until all held tells
        // have been released.
        grant(&outbox, 0, 257);
        while offer() != Err(OfferError::Full) {}
        assert!(offer_tell(&outbox, "/slow", 1).unwrap().is_none());
        assert!(wakes(&outbox, || grant(&outbox, 0, 300)));
        assert_eq!(offer(), Err(OfferError::Full));
        assert!(wakes(&outbox, || drop(written_payloads(&outbox))));
        assert!(offer().unwrap().is_some());

        // Without a link, a tell is held even if its sender can wait, because only a queued message
        // triggers a dial.
        while offer() != Err(OfferError::Full) {}
        assert!(wakes(&outbox, || _ = outbox.deactivate()));
        assert_eq!(offer(), Ok(None));
    }
}

/// Returns whether `run` wakes a sender that is waiting for capacity.
fn wakes(outbox: &Outbox, run: impl FnOnce()) -> bool {
    let mut capacity = std::pin::pin!(outbox.capacity_available());
    capacity.as_mut().enable();
    run();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    Future::poll(capacity, &mut context).is_ready()
}

#[test]
fn held_tells_keep_order_across_lanes() {
    let outbox = Outbox::new(Settings::default().outbox);
    // The first tell uses up the byte credit of the initial window.
    for size in [70_000, 1, 80_000, 2, 3, 90_000, 4] {
        offer_tell(&outbox, "/a", size).unwrap();
    }
    assert_eq!(outbox.metrics().held.frames, 6);
    grant(&outbox, 0, 99);
    activate_first(&outbox);
    grant(&outbox, 0, 99);
    assert_eq!(written_payloads(&outbox), [70_000, 1, 80_000, 2, 3, 90_000, 4]);
}

#[test]
fn queued_tells_wait_in_order_for_credit_from_new_incarnation() {
    let outbox = Outbox::new(Settings::default().outbox);
    activate_first(&outbox);
    grant(&outbox, 0, 99);
    let sizes = [1, 70_000, 2, 3, 80_000, 4];
    assert!(sizes.iter().all(|size| offer_tell(&outbox, "/a", *size).unwrap().is_some()));
    outbox.deactivate();
    outbox.new_incarnation();
    offer_tell(&outbox, "/a", 5).unwrap();
    let metrics = outbox.metrics();
    assert_eq!((metrics.held.frames, metrics.ordinary.frames, metrics.bulk.bytes), (7, 0, 0));
    activate_first(&outbox);
    assert_eq!(
        written_payloads(&outbox),
        [1, 70_000],
        "the initial window, plus one message that exceeds it"
    );
    grant(&outbox, 0, 99);
    assert_eq!(written_payloads(&outbox), [2, 3, 80_000, 4, 5]);
    assert!(outbox.is_empty());
}

/// Writes all sendable frames to the active link. Returns the payload sizes of the tells, in the
/// order of their first frames.
fn written_payloads(outbox: &Outbox) -> Vec<usize> {
    let mut sizes = Vec::new();
    while !outbox.is_drained() {
        let mut batch = Batch::default();
        assert!(outbox.take(LinkId::default(), &mut batch, &mut 0));
        for bytes in &batch.pieces()[1..] {
            let mut rest = *bytes;
            while let Some((raw, remaining)) = wire::split_frame(rest) {
                sizes.extend(queued::QueuedTellHeader::parse(raw).map(|tell| tell.payload));
                rest = remaining;
            }
        }
    }
    sizes
}

fn activate_first(outbox: &Outbox) {
    outbox.activate(LinkId::default(), Arc::default(), IsFirstLink::Yes);
}

#[test]
fn discard_drops_held_tells_and_refunds_credit() {
    let outbox = Outbox::new(Settings::default().outbox);
    assert!((0..300).all(|_| offer_tell(&outbox, "/a", 1).is_ok()));
    let mut dead = 0;
    outbox.discard(|_| dead += 1);
    assert_eq!((dead, outbox.metrics().held.frames), (300, 0));
    assert!(outbox.is_empty());
    assert_eq!(offer_tell(&outbox, "/a", 1), Ok(Some(Position::Ordinary(257))));
}

/// Offers a message with a form of each of `sizes`. The last form is the fallback.
fn offer_forms(outbox: &Outbox, sizes: &[usize]) -> Result<(), OfferError> {
    let name = |(form, manifest)| WireName {
        type_id: TypeId::of::<u16>(),
        form,
        descriptor: Box::leak(Box::new(Descriptor::untyped("c", manifest))),
    };
    let names = (0..).zip(["first", "second", "third"]).map(name);
    let forms: Vec<_> = names
        .zip(sizes)
        .map(|(name, size)| {
            let is_fallback = usize::from(name.form) + 1 == sizes.len();
            (Form { name, is_fallback }, vec![1; *size])
        })
        .collect();
    let tell = Outgoing {
        target: "/a",
        target_id: &AtomicU16::new(0),
        manifest: forms[0].0.name,
        sender: None,
        ask: None,
        trace: &Trace::default(),
        key: None,
        can_wait: false,
        payload: &[],
    };
    outbox.offer_undecided(&tell, &forms)
}

/// Discards the queued tells and returns their manifests.
fn discard_manifests(outbox: &Outbox) -> Vec<String> {
    let mut names = Vec::new();
    outbox.discard(|undelivered| match undelivered {
        Undelivered::Tell { manifest, .. } => names.push(manifest.to_owned()),
        Undelivered::Reply { .. } => panic!("unexpected reply"),
    });
    names
}

#[test]
fn undecided_message_keeps_its_position_until_form_is_chosen() {
    for (accepted, form) in [("second", "c:second"), ("fourth", "c:third")] {
        let outbox = outbox();
        tell(&outbox, "/a", 1).unwrap();
        offer_forms(&outbox, &[10, 100_000, 20]).unwrap();
        assert_eq!(offer_tell(&outbox, "/a", 1), Ok(None));
        outbox.decide(|form| form.name.descriptor.manifest == accepted);
        let written: usize = write(&outbox).iter().map(Batch::bytes).sum();
        assert_eq!(written > 100_000, accepted == "second");
        assert_eq!(outbox.metrics().held, Queued { bytes: 0, frames: 0 });

        offer_forms(&outbox, &[10, 100_000, 20]).unwrap();
        outbox.decide(|form| form.name.descriptor.manifest == accepted);
        assert_eq!(discard_manifests(&outbox), [form]);
    }
}

#[test]
fn form_exceeding_peer_size_limit_is_removed() {
    let outbox = outbox();
    offer_forms(&outbox, &[10, 100_000, 200_000]).unwrap();
    offer_forms(&outbox, &[100_000, 200_000]).unwrap();
    let mut dead = 0;
    outbox.set_max_message_size(50_000, |_| dead += 1);
    assert_eq!((dead, outbox.metrics().held.frames), (1, 1));
    outbox.decide(|form| form.name.descriptor.manifest == "second");
    assert_eq!(discard_manifests(&outbox), ["c:first"]);
    assert_eq!(offer_forms(&outbox, &[60_000]), Err(OfferError::TooLarge { limit: 50_000 }));
}

/// Adds 1,629 bytes to a layout, in which each `€` takes 9 bytes.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Long<T> {
    #[serde(rename = "€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€\
        €€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€\
        €€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    inner: T,
}

type Long3<T> = Long<Long<Long<T>>>;
type Long9<T> = Long3<Long3<Long3<T>>>;

#[derive(serde::Serialize, serde::Deserialize)]
struct Wide(Long9<Long9<u8>>);

impl crate::codec::RemoteMessage for Wide {
    const MANIFEST: &'static str = "outbox.v1.Wide";
    type Codec = crate::codec::Bincode;
}

#[test]
fn formats_beyond_the_budget_lose_their_texts_and_are_then_refused() {
    let outbox = outbox();
    let descriptor = &*Box::leak(Box::new(Descriptor::of::<Wide>()));
    let offer = |form| {
        let name = WireName { type_id: TypeId::of::<Wide>(), form, descriptor };
        let manifest = ReplyName::Local(name);
        outbox.offer(&OutgoingReply { correlation: 1, manifest, payload: &[0] })
    };
    let sent = (0..1_500).take_while(|form| offer(*form).is_ok()).count();
    assert_eq!(offer(1_500), Err(OfferError::TooManyFormats));
    assert!(offer(0).is_ok());

    let mut frames = Vec::new();
    outbox.inner.lock().names.define(&mut 0, &mut frames);
    let mut described = Vec::new();
    let mut rest = &frames[..];
    while let Some((raw, after)) = wire::split_frame(rest) {
        if raw.kind == wire::FrameKind::DESCRIBE {
            described.push(frame::Describe::parse(raw.body).unwrap());
        }
        rest = after;
    }
    assert_eq!(described.len(), sent);
    let short = described.iter().filter(|describe| describe.format.contains("= ")).count();
    assert!(short > 700 && short < sent, "{short} of {sent}");
    let cost: usize = described.iter().map(frame::Describe::cost).sum();
    assert!(cost <= frame::Describe::MAX_TOTAL_COST);
}
