use std::collections::VecDeque;

use proptest::prelude::{Strategy, any};
use proptest::{collection, prop_assert, prop_oneof, proptest};

use super::*;
use crate::Settings;
use crate::node::outbox::send_window::SendWindow;
use crate::node::peer::Peer;

/// Returns modified settings. The structs are non-exhaustive, so other crates cannot use struct
/// literals.
fn modified<T>(mut settings: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut settings);
    settings
}

const A: u16 = 0;
const B: u16 = 1500;

fn id(number: u16) -> AccountId {
    AccountId::new(number).unwrap()
}

fn settings(capacity: usize) -> InboundSettings {
    modified(InboundSettings::default(), |inbound| inbound.mailbox_capacity = capacity)
}

/// A model of the sender, the receiver, the link between them, and a mailbox shared by two
/// accounts.
struct Model {
    /// Whether the mailbox accepts messages immediately while the backlog is empty.
    is_fast: bool,
    credit: SendWindow,
    receiver: RecvWindow,
    target_window: Arc<TargetWindow>,
    /// The tells that have been offered but not yet written.
    lane: VecDeque<(u16, u64)>,
    /// The tells that have been written to the current link but not yet read.
    link: VecDeque<(u16, u64)>,
    backlog: VecDeque<Ticket>,
}

#[derive(Debug, Clone)]
enum Step {
    Tell(u16, u64),
    Write(usize),
    Read(usize),
    Take(usize),
    Grant,
    Break,
    SetFast(bool),
}

impl Model {
    fn new(settings: &InboundSettings) -> Self {
        Self {
            is_fast: false,
            credit: SendWindow::default(),
            target_window: TargetWindow::new(window(settings)),
            receiver: RecvWindow::new(settings),
            lane: VecDeque::new(),
            link: VecDeque::new(),
            backlog: VecDeque::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Tell(account, bytes) => {
                if self.credit.spend(id(account), bytes) {
                    self.lane.push_back((account, bytes));
                }
            }
            Step::Write(count) => {
                let count = count.min(self.lane.len());
                self.link.extend(self.lane.drain(..count));
            }
            Step::Read(count) => {
                for _ in 0..count {
                    self.read();
                }
            }
            Step::Take(count) => {
                let count = count.min(self.backlog.len());
                for ticket in self.backlog.drain(..count) {
                    self.receiver.leave_backlog(&ticket);
                }
            }
            Step::Grant => {
                for Grant { account, granted } in self.receiver.take_due() {
                    self.credit.grant(id(account), granted);
                }
            }
            Step::Break => self.break_link(),
            Step::SetFast(is_fast) => self.is_fast = is_fast,
        }
    }

    /// Reads a tell, and delivers the tell directly if the mailbox is fast and the backlog is
    /// empty.
    fn read(&mut self) {
        let Some((account, bytes)) = self.link.pop_front() else { return };
        let mut freed = Amount::default();
        if self.is_fast && self.backlog.is_empty() {
            freed = Amount::one(bytes);
        } else {
            let ticket = self.receiver.enter_backlog(id(account), "", bytes);
            self.backlog
                .push_back(ticket.expect("a sender that respects its credit is never refused"));
        }
        self.receiver.free(id(account), freed, Some(&self.target_window));
    }

    fn break_link(&mut self) {
        self.link.clear();
        let queued = self.lane.iter().map(|(account, bytes)| (id(*account), *bytes));
        self.credit.begin_link(queued);
        for totals in &self.receiver.account_totals() {
            self.credit.reconcile(totals);
        }
        self.credit.reconcile_unreported();
    }

    /// Writes, reads and delivers all pending tells and applies the grants, without breaking the
    /// link.
    fn quiesce(&mut self) {
        for step in [Step::Write(99_999), Step::Read(99_999), Step::Take(99_999), Step::Grant] {
            self.step(&step);
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let account = prop_oneof![4 => proptest::strategy::Just(A), 1 => proptest::strategy::Just(B)];
    let bytes = prop_oneof![9 => 0..200_u64, 1 => 0..100_000_u64];
    let step = prop_oneof![
        40 => (account, bytes).prop_map(|(account, bytes)| Step::Tell(account, bytes)),
        8 => (0..400_usize).prop_map(Step::Write),
        8 => (0..400_usize).prop_map(Step::Read),
        6 => (0..200_usize).prop_map(Step::Take),
        6 => any::<bool>().prop_map(|_| Step::Grant),
        1 => any::<bool>().prop_map(|_| Step::Break),
        2 => any::<bool>().prop_map(Step::SetFast),
    ];
    collection::vec(step, 0..2000)
}

proptest! {
    #[test]
    fn credit_is_conserved_under_arbitrary_steps(
        steps in steps(), capacity in 1..300_usize, max_window in 0..2000_usize,
        mailbox_bytes in 1024..1_000_000_usize,
    ) {
        let settings = modified(settings(capacity), |inbound| {
            (inbound.max_window, inbound.mailbox_bytes) = (max_window, mailbox_bytes);
        });
        let mut model = Model::new(&settings);
        for step in &steps {
            model.step(step);
            let limit = (capacity + max_window) as u64 + 2 * INITIAL_CREDIT.messages;
            let backlogged = model.backlog.len() as u64;
            prop_assert!(backlogged <= limit, "{} messages in the backlog", backlogged);
            let RecvWindow { accounts, spare, .. } = &model.receiver;
            let reserved = accounts.iter().map(|account| account.reserved).sum::<u64>();
            prop_assert!(spare + reserved == max_window as u64);
            // The peer may use all granted credit at once, so credit beyond the capacity must be
            // reserved.
            for account in accounts {
                let excess = account.outstanding().messages.saturating_sub(capacity as u64);
                prop_assert!(excess <= account.reserved);
            }
        }
        model.quiesce();
        for account in [A, B] {
            // Liveness: after any history, a sender can keep making progress.
            for _ in 0..3 {
                let tells = (0..256).filter(|_| {
                    model.step(&Step::Tell(account, 1));
                    !model.lane.is_empty()
                });
                prop_assert!(tells.count() > 0, "account {account} is stuck");
                model.quiesce();
            }
        }
        prop_assert!(model.backlog.is_empty() && model.receiver.held_bytes == 0);
    }
}

#[test]
fn active_target_gets_larger_window_and_grant_every_half_window() {
    let mut receiver = RecvWindow::new(&modified(settings(1000), |inbound| inbound.max_window = 0));
    let target_window = TargetWindow::new(window(&settings(1000)));
    receiver.free(id(7), Amount::one(1), Some(&target_window));
    let grant = receiver.take_due()[0];
    assert_eq!((grant.account, grant.granted.messages), (7, 1 + 256 + 1000));
    let mut grants = 0;
    for _ in 0..10_000 {
        receiver.free(id(7), Amount::one(1), Some(&target_window));
        grants += receiver.take_due().len();
    }
    assert_eq!(grants, 10_000 / (1256 / 2));
}

/// Frees messages until the next grant, and returns the granted window excluding the initial
/// window.
fn next_window(receiver: &mut RecvWindow, number: u16, target_window: &Arc<TargetWindow>) -> u64 {
    loop {
        receiver.free(id(number), Amount::one(1), Some(target_window));
        if let [Grant { granted, .. }] = receiver.take_due()[..] {
            let freed = receiver.account(id(number)).freed;
            return granted.minus(freed).messages - INITIAL_CREDIT.messages;
        }
    }
}

#[test]
fn window_doubles_until_message_enters_backlog() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 5000);
    let mut receiver = RecvWindow::new(&settings);
    let target_window = TargetWindow::new(window(&settings));
    for expected in [1000, 2000, 4000, 5000, 5000] {
        assert_eq!(next_window(&mut receiver, 0, &target_window), expected);
    }
    let ticket = receiver.enter_backlog(id(0), "", 1).unwrap();
    assert_eq!(next_window(&mut receiver, 0, &target_window), 1000);
    assert_eq!(
        next_window(&mut receiver, 0, &target_window),
        1000,
        "the message is still in the backlog"
    );
    receiver.leave_backlog(&ticket);
    assert_eq!(next_window(&mut receiver, 0, &target_window), 1000);
    assert_eq!(next_window(&mut receiver, 0, &target_window), 2000);
}

#[test]
fn windows_draw_extra_credit_from_shared_pool() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 5000);
    let mut receiver = RecvWindow::new(&settings);
    let target_windows = [(); 2].map(|()| TargetWindow::new(window(&settings)));
    for expected in [1000, 2000, 4000] {
        assert_eq!(next_window(&mut receiver, 0, &target_windows[0]), expected);
    }
    for expected in [1000, 2000, 3000] {
        assert_eq!(next_window(&mut receiver, 1, &target_windows[1]), expected);
    }
    receiver.restart();
    for expected in [1000, 2000, 4000] {
        assert_eq!(next_window(&mut receiver, 1, &target_windows[1]), expected);
    }
}

#[test]
fn extra_credit_stays_reserved_until_used() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 5000);
    let mut receiver = RecvWindow::new(&settings);
    let target_windows = [(); 2].map(|()| TargetWindow::new(window(&settings)));
    for expected in [1000, 2000, 4000, 5000] {
        assert_eq!(next_window(&mut receiver, 0, &target_windows[0]), expected);
    }
    let ticket = receiver.enter_backlog(id(0), "", 1).unwrap();
    for expected in [1000, 2000, 2000] {
        assert_eq!(next_window(&mut receiver, 1, &target_windows[1]), expected);
    }
    assert_eq!(next_window(&mut receiver, 0, &target_windows[0]), 1000);
    receiver.leave_backlog(&ticket);
    for expected in [4000, 5000, 5000] {
        assert_eq!(next_window(&mut receiver, 1, &target_windows[1]), expected);
    }
}

#[test]
fn ungranted_extra_credit_is_not_reserved() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 5000);
    let mut receiver = RecvWindow::new(&settings);
    let target_windows = [(); 9].map(|()| TargetWindow::new(window(&settings)));
    for (number, target_window) in (0..).zip(&target_windows) {
        assert_eq!(next_window(&mut receiver, number, target_window), 1000);
    }
    for expected in [2000, 4000, 5000] {
        assert_eq!(next_window(&mut receiver, 8, &target_windows[8]), expected);
    }
}

#[test]
fn new_registration_of_target_restarts_from_its_share() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 5000);
    let mut receiver = RecvWindow::new(&settings);
    let target_windows = [(); 2].map(|()| TargetWindow::new(window(&settings)));
    for expected in [1000, 2000, 4000] {
        assert_eq!(next_window(&mut receiver, 0, &target_windows[0]), expected);
    }
    for expected in [1000, 2000] {
        assert_eq!(next_window(&mut receiver, 0, &target_windows[1]), expected);
    }
}

#[test]
fn senders_to_one_target_share_its_window() {
    let settings = modified(settings(1000), |inbound| inbound.max_window = 8000);
    let mut peers = [(); 2].map(|()| RecvWindow::new(&settings));
    let target_window = TargetWindow::new(window(&settings));
    let [one, other] = &mut peers;
    assert_eq!(next_window(one, 0, &target_window), 1000);
    assert_eq!(next_window(other, 0, &target_window), 0, "the first sender has the whole window");
    let windows: Vec<_> = (0..8)
        .map(|_| (next_window(one, 0, &target_window), next_window(other, 0, &target_window)))
        .collect();
    assert_eq!(windows.last(), Some(&(4000, 4000)), "{windows:?}");
}

#[test]
fn backlog_refuses_peer_beyond_credit_or_held_bytes_limit() {
    let mut receiver = RecvWindow::new(&settings(1));
    let tickets: Vec<_> = (0..1000).map_while(|_| receiver.enter_backlog(id(0), "", 0)).collect();
    assert_eq!(tickets.len(), 256);
    let settings = modified(settings(1), |inbound| inbound.max_held_bytes = 100_000);
    let mut receiver = RecvWindow::new(&settings);
    let held = (0..1000).filter(|number| receiver.enter_backlog(id(*number), "", 10_000).is_some());
    assert_eq!(held.count(), 9);
}

#[test]
fn deferred_decoding_leaves_capacity_for_full_mailboxes() {
    let settings = modified(settings(1), |inbound| inbound.max_held_bytes = 100_000);
    let mut receiver = RecvWindow::new(&settings);
    assert!(receiver.may_defer(id(0), 70_000));
    let first = receiver.enter_backlog(id(0), "", 70_000).unwrap();
    assert!(!receiver.may_defer(id(0), 1), "no credit is left");
    assert!(receiver.may_defer(id(1), 1000));
    assert!(!receiver.may_defer(id(1), 10_000));
    assert!(receiver.enter_backlog(id(1), "", 10_000).is_some());
    receiver.leave_backlog(&first);
    assert!(receiver.may_defer(id(0), 10_000), "the account has credit again");
}

#[test]
fn new_incarnation_resets_accounts_but_keeps_held_bytes() {
    let mut receiver = RecvWindow::new(&settings(1));
    let old = receiver.enter_backlog(id(0), "", 500).unwrap();
    receiver.restart();
    assert!(receiver.account_totals().is_empty());
    let held = receiver.held_bytes;
    receiver.leave_backlog(&old);
    assert!(receiver.held_bytes < held);
    assert!(
        receiver.account_totals().is_empty(),
        "no message has arrived from the new incarnation"
    );
}

/// Returns a receiver whose peer obeys `Stalled`, with a path and its shared account.
fn stalling_receiver() -> (RecvWindow, &'static str, AccountId) {
    let mut receiver = RecvWindow::new(&settings(1_000));
    receiver.allow_stalls();
    (receiver, "/user/a", AccountId::of(TextRef::Literal("/user/a")))
}

fn stalled_paths(receiver: &mut RecvWindow) -> Vec<String> {
    receiver.all_stalls().into_iter().flat_map(|stalled| stalled.paths).collect()
}

#[test]
fn withheld_target_is_stalled_from_its_last_credit_until_its_last_pause_ends() {
    let (mut receiver, path, account) = stalling_receiver();
    let target = TargetWindow::new(window(&settings(1_000)));
    receiver.withhold(&target, path);
    receiver.withhold(&target, path);
    receiver.free(account, messages(INITIAL_CREDIT.messages - 1), Some(&target));
    assert!(!receiver.is_due());
    receiver.free(account, messages(1), Some(&target));
    assert_eq!(receiver.take_due().len(), 1);

    let ticket = receiver.enter_backlog(account, path, 1).unwrap();
    receiver.leave_backlog(&ticket);
    receiver.resume(&target);
    assert_eq!(stalled_paths(&mut receiver), [path]);
    receiver.resume(&target);
    assert!(receiver.is_due() && stalled_paths(&mut receiver).is_empty());
}

#[test]
fn tells_to_many_paths_wait_without_an_entry_for_each() {
    let (mut receiver, _, account) = stalling_receiver();
    let enter = |number| receiver.enter_backlog(account, &format!("/user/{number}"), 1).unwrap();
    let tickets = Vec::from_iter((0..INITIAL_CREDIT.messages).map(enter));
    assert!(tickets.iter().filter(|ticket| ticket.waiter.is_some()).count() < 100);
    receiver.free(account, Amount::default(), None);
    for ticket in &tickets {
        receiver.leave_backlog(ticket);
    }
    assert!(stalled_paths(&mut receiver).is_empty());
    assert_eq!(receiver.account(account).settled().messages, INITIAL_CREDIT.messages);
}

#[test]
fn only_the_latest_link_takes_the_due_credit() {
    let peer = Peer::new("mem://a@b:1".parse().unwrap(), &Settings::default(), None, 0);
    peer.recv_window().free(id(A), INITIAL_CREDIT, None);
    let link = LinkId::default();
    let mut out = Vec::new();
    peer.write_due_control(link, &mut out, false);
    assert!(out.is_empty());
    peer.recv_window().link = Some(link);
    peer.write_due_control(link, &mut out, false);
    assert!(!out.is_empty());
}
