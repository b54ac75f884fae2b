//! Counts, logs and publishes what ended nowhere and what happened to the links.
//!
//! Counters never lose anything; the streams are bounded, and a subscriber that lags is told how
//! much it missed. Log lines are limited per second, with the number that was held back.

mod counters;
mod letter_lines;
mod log_limit;
mod refusals;
mod streams;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use self::counters::ByReason;
pub(crate) use self::counters::Counters;
pub use self::counters::RoundTrips;
use self::letter_lines::LetterLines;
pub(crate) use self::log_limit::LogLimit;
pub(crate) use self::refusals::{NOBODY_ANSWERS, OF_CLIENT, OF_POSER, for_people};
pub use self::streams::{DeadLetterStream, EventStream, Observed};
pub(crate) use self::streams::{Publisher, Subscription};
use crate::address::{Address, Uid};
use crate::event::{CALLED_FROM, DeadLetter, NodeEvent, Reason, cause};
use crate::node::clock::now;
use crate::settings::ObserveSettings;

/// Logs the end of a trouble whose beginning was a warning.
pub(crate) fn log_over(what: &str) {
    tracing::info!("{what}");
}

/// Logs a trouble, on one line.
pub(crate) fn log_trouble(what: &str) {
    tracing::warn!("{}", crate::event::OneLine(what));
}

/// Logs an error that should not happen, and at what.
pub(crate) fn log_error(error: &dyn std::fmt::Display, what: &str) {
    tracing::error!(%error, "{what}");
}

/// Logs that this node has made a frame that is none, which is a bug.
pub(crate) fn log_own_fault(fault: &dyn std::fmt::Display) {
    log_error(fault, "a frame of this node's own");
}

/// Counts and publishes dead letters and events.
#[derive(Debug)]
pub(crate) struct Observers {
    /// The node that they observe.
    pub(crate) local: Address,
    pub(crate) counters: Counters,
    ended: ByReason,
    refused_by_peers: ByReason,
    dead_letters: Publisher<DeadLetter>,
    events: Publisher<NodeEvent>,
    log: LogLimit,
    /// The lines about what nobody has to see to, which leave the others their room.
    news: LogLimit,
    letters: LetterLines,
    /// Failures that were logged lately.
    logged: Mutex<HashMap<String, Logged>>,
}

/// A failure that was logged.
#[derive(Debug)]
struct Logged {
    /// When it was logged last; none if its line was held back.
    at: Option<Instant>,
    /// When it happened last.
    last: Instant,
    /// The event, if somebody has to see to it.
    alarm: Option<NodeEvent>,
    /// Whether it has begun as such a one: the others take no room from these.
    is_alarm: bool,
    /// Who was refused, if it has called this node: that may be anybody.
    caller: Option<String>,
    /// What it has [in common](refusals::fault) with others, if it is a refused handshake.
    fault: Option<String>,
    /// The node that it names.
    peer: Option<Address>,
}

/// Time within which the same failure is not logged again, and within which a node that was refused
/// has tried again, if it still does: twice the longest pause between two dials over a long way.
const REPEATED_WITHIN: Duration = Duration::from_secs(60);
/// Failures that are remembered for that: so many alarms of callers, as many other alarms, and
/// as many again that are no alarms.
const MOST_LOGGED: usize = 256;
/// Those of one caller among them. No others of it are logged meanwhile.
pub(crate) const MOST_OF_ONE: usize = 8;

impl Observers {
    pub(crate) fn new(local: Address, settings: &ObserveSettings) -> Self {
        Self {
            local,
            counters: Counters::default(),
            ended: ByReason::default(),
            refused_by_peers: ByReason::default(),
            dead_letters: Publisher::new(settings.stream_capacity),
            events: Publisher::new(settings.stream_capacity),
            log: LogLimit::new(settings.log_lines_per_second),
            news: LogLimit::new(settings.log_lines_per_second),
            letters: LetterLines::new(settings.log_lines_per_second),
            logged: Mutex::default(),
        }
    }

    /// Records a dead letter; `describe` runs only if somebody looks.
    pub(crate) fn dead_letter(
        &self,
        reason: Reason,
        count: u64,
        describe: impl FnOnce() -> DeadLetter,
    ) {
        self.ended.add(reason, count);
        self.publish(reason, count, describe);
    }

    /// Records a dead letter of which a peer told.
    pub(crate) fn refused_by_peer(
        &self,
        reason: Reason,
        count: u64,
        describe: impl FnOnce() -> DeadLetter,
    ) {
        self.refused_by_peers.add(reason, count);
        self.publish(reason, count, describe);
    }

    fn publish(&self, reason: Reason, count: u64, describe: impl FnOnce() -> DeadLetter) {
        if count == 0 {
            return;
        }
        let held_back = self.letters.limit.admit();
        if held_back.is_none() {
            self.letters.held.notify_one();
            if !self.dead_letters.has_subscribers() {
                return;
            }
        }
        let letter = describe();
        if let Some(held_back) = held_back
            .filter(|held_back| self.letters.is_news(&letter, held_back.unwrap_or_default()))
        {
            tracing::warn!(
                %reason, count, held_back,
                target_path = letter.target.as_ref().map(tracing::field::display),
                manifest = letter.manifest.as_deref(),
                peer = letter.peer.as_ref().map(tracing::field::display),
                detail = letter.detail.as_deref(),
                "dead letter"
            );
        }
        self.dead_letters.publish(letter);
    }

    /// Records an event.
    pub(crate) fn event(&self, event: NodeEvent) {
        self.report(event, false);
    }

    /// The same for what somebody has to see to: one of the nodes cannot prove who it is, say.
    pub(crate) fn alarm(&self, event: NodeEvent) {
        self.report(event, true);
    }

    /// Counts a refused handshake with a known peer, and raises the alarm.
    pub(crate) fn refused(&self, peer: &Address, uid: Option<Uid>, why: String) {
        Counters::add(&self.counters.handshakes_refused, 1);
        self.alarm(NodeEvent::HandshakeRefused { peer: Some(peer.clone()), uid, why });
    }

    /// Publishes an event that is logged already.
    pub(crate) fn publish_event(&self, event: NodeEvent) {
        self.events.publish(event);
    }

    /// Logs an event, as a warning if it is an alarm, and publishes it.
    pub(crate) fn report(&self, event: NodeEvent, is_alarm: bool) {
        self.log_event(&for_people(&event), is_alarm);
        self.events.publish(event);
    }

    fn log_event(&self, event: &NodeEvent, is_alarm: bool) {
        let limit = if is_alarm { &self.log } else { &self.news };
        if self.repeats(event, is_alarm) {
            tracing::debug!("{event}, once more");
        } else if let Some(held_back) = limit.admit() {
            match is_alarm {
                true => tracing::warn!(held_back, "{event}"),
                false => tracing::info!(held_back, "{event}"),
            }
        } else if is_failure(event) {
            self.logged()
                .get_mut(cause(&event.to_string()))
                .into_iter()
                .for_each(|it| it.at = None);
        }
    }

    /// Returns whether the same failure was logged within the last minute. A node that looks for
    /// its cluster fails in the same way each second.
    pub(crate) fn repeats(&self, event: &NodeEvent, is_alarm: bool) -> bool {
        if let NodeEvent::Certificate { why } = event {
            // A peer may have refused it already, and why is the same.
            return self.logged().keys().any(|logged| logged.contains(cause(why)));
        }
        if !is_failure(event) {
            return false;
        }
        let (now, text) = (now(), event.to_string());
        let mut logged = self.logged();
        let alarm = is_alarm.then(|| event.clone());
        let (fault, peer) = match event {
            NodeEvent::HandshakeRefused { peer, .. } => (refusals::fault(event), peer.clone()),
            _ => (None, None),
        };
        // Several nodes may be on one host.
        let is_same = |it: &Logged| {
            let is_of_one = it.peer.is_none() || peer.is_none() || it.peer == peer;
            fault.is_some() && it.fault == fault && is_of_one
        };
        let said = logged.iter().filter(|(key, it)| *key == cause(&text) || is_same(it));
        let said = said.filter_map(|(_, it)| it.at).find(|at| now < *at + REPEATED_WITHIN);
        let at = said.or(Some(now));
        if let Some(known) = logged.get_mut(cause(&text)) {
            (known.at, known.last, known.alarm) = (at, now, alarm);
            return said.is_some();
        }
        // Strangers take no room from the nodes that this one dials, nor one from all others.
        let caller = caller(event);
        let kind = (caller.is_some(), is_alarm);
        let alike = || logged.values().filter(|it| (it.caller.is_some(), it.is_alarm) == kind);
        let own = alike().filter(|it| caller.is_some() && it.caller.as_deref() == caller);
        if own.count() >= MOST_OF_ONE {
            self.log.hold_back(1);
            return true;
        }
        if alike().count() >= MOST_LOGGED {
            let commonest = caller.and_then(|_| commonest(&logged, is_alarm));
            let Some(commonest) = commonest else { return false };
            logged.remove(&commonest);
        }
        let caller = caller.map(str::to_owned);
        let new = Logged { at, last: now, alarm, is_alarm, caller, fault, peer };
        logged.insert(cause(&text).to_owned(), new);
        said.is_some()
    }

    /// Returns the failures that somebody has to see to and that go on, each with its last time.
    pub(crate) fn alarms(&self) -> Vec<(Instant, NodeEvent)> {
        let alarm = |logged: &Logged| Some((logged.last, logged.alarm.clone()?));
        self.logged().values().filter_map(alarm).collect()
    }

    /// Notes that one of these is mended, unless it has happened again since that time.
    pub(crate) fn mended(&self, at: Instant, event: &NodeEvent) {
        if let Some(logged) = self.logged().get_mut(cause(&event.to_string())) {
            logged.alarm.take_if(|_| logged.last == at);
        }
    }

    fn logged(&self) -> MutexGuard<'_, HashMap<String, Logged>> {
        let mut logged = self.logged.lock();
        let now = now();
        logged.retain(|_, logged| now < logged.last + REPEATED_WITHIN);
        logged
    }

    pub(crate) fn dead_letters(&self) -> DeadLetterStream {
        DeadLetterStream::new(&self.dead_letters)
    }

    pub(crate) fn events(&self) -> EventStream {
        EventStream::new(&self.events)
    }

    /// Logs what no other line will. Never ends.
    pub(crate) fn follow(&self) -> impl Future<Output = ()> {
        self.letters.follow()
    }

    /// Ends the streams, once nothing more can happen.
    pub(crate) fn end(&self) {
        self.letters.log_rest();
        self.dead_letters.end();
        self.events.end();
    }

    /// Returns the counters that are not zero.
    pub(crate) fn counts(&self) -> Vec<(Reason, u64)> {
        self.ended.non_zero()
    }

    /// Returns the counters of what peers said they refused, those that are not zero.
    pub(crate) fn refused_by_peers(&self) -> Vec<(Reason, u64)> {
        self.refused_by_peers.non_zero()
    }
}

/// Returns whether an event may come again and again for one cause.
fn is_failure(event: &NodeEvent) -> bool {
    matches!(
        event,
        NodeEvent::HandshakeRefused { .. }
            | NodeEvent::Introduced { .. }
            | NodeEvent::GaveUp { .. }
            | NodeEvent::QuarantinedBy { .. }
    )
}

/// Returns a failure of a caller whose reason most of them have, and of these one that was not
/// seen for long: it says least.
fn commonest(logged: &HashMap<String, Logged>, is_alarm: bool) -> Option<String> {
    fn reason(text: &str) -> &str {
        text.rsplit(": ").next().unwrap_or(text)
    }
    let of_callers =
        || logged.iter().filter(|(_, it)| it.caller.is_some() && it.is_alarm == is_alarm);
    let mut counts = BTreeMap::<&str, usize>::new();
    of_callers().for_each(|(text, _)| *counts.entry(reason(text)).or_default() += 1);
    let commonest = of_callers().max_by_key(|(text, it)| (counts[reason(text)], Reverse(it.last)));
    commonest.map(|(text, _)| text.clone())
}

/// Returns who was refused: the address that it has named if that is known here, or else its IP
/// address. None if this node has dialled it, and not heard who it is.
pub(crate) fn caller(event: &NodeEvent) -> Option<&str> {
    match event {
        NodeEvent::HandshakeRefused { peer: Some(peer), uid: Some(_), why } => {
            Some(why.rsplit_once(CALLED_FROM).map_or(peer.as_str(), |(_, host)| host))
        }
        NodeEvent::HandshakeRefused { peer: None, why, .. } => why.split(": ").next(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn strangers_leave_the_refusals_of_others_their_room() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let refused = |peer, why: String| NodeEvent::HandshakeRefused { peer, uid: None, why };
        let is_kept = |event: NodeEvent| {
            observers.alarm(event.clone());
            observers.alarms().iter().any(|(_, kept)| *kept == event)
        };
        (0..1_000).for_each(|n| observers.alarm(refused(None, format!("10.0.0.4: reason {n}"))));
        assert!(is_kept(refused(None, "10.0.0.2: it has expired".to_owned())));
        (0..1_000).for_each(|n| observers.alarm(refused(None, format!("host-{n}: no"))));
        assert!(is_kept(refused("mem://Test@seed:1".parse().ok(), "it has expired".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn many_who_are_refused_for_one_reason_give_way_to_one_for_another() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let refused = |why: String| NodeEvent::HandshakeRefused { peer: None, uid: None, why };
        let scan = |hosts: std::ops::Range<u32>| {
            hosts.for_each(|n| observers.alarm(refused(format!("host-{n}: it speaks plain text"))));
        };
        let expired = refused("10.0.0.2: it has expired".to_owned());
        scan(0..300);
        observers.alarm(expired.clone());
        scan(300..900);
        let alarms = observers.alarms();
        assert!(alarms.len() <= MOST_LOGGED && alarms.iter().any(|(_, it)| *it == expired));
    }

    #[tokio::test(start_paused = true)]
    async fn one_caller_leaves_others_their_lines_and_what_was_held_back_is_logged_the_next_time() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let refused = |why: String| NodeEvent::HandshakeRefused { peer: None, uid: None, why };
        (0..1_000).for_each(|n| observers.alarm(refused(format!("10.0.0.4: reason {n}"))));
        assert_eq!(observers.log.admit(), Some(Some(1_000 - MOST_OF_ONE as u64)));
        while observers.log.admit().is_some() {}
        let expired = refused("10.0.0.2: it has expired".to_owned());
        observers.alarm(expired.clone());
        assert!(!observers.repeats(&expired, true));
    }

    #[tokio::test(start_paused = true)]
    async fn news_leave_warnings_their_room() {
        let settings = ObserveSettings::default();
        let observers = Observers::new("mem://Test@here:1".parse().unwrap(), &settings);
        for _ in 0..2 * settings.log_lines_per_second {
            let peer = "mem://Test@there:1".parse().unwrap();
            observers.event(NodeEvent::AssociationDown { peer, why: "it has ended".to_owned() });
        }
        assert_eq!((observers.log.admit(), observers.news.admit()), (Some(None), None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_logged_once_a_minute_and_an_alarm_as_long_as_it_goes_on() {
        let (address, ten) = ("mem://Test@here:1".parse().unwrap(), Duration::from_secs(10));
        let observers = Observers::new(address, &ObserveSettings::default());
        let mut lines = 0;
        for time in 0..12 {
            let why = format!("10.0.0.7: it has expired, and was checked at {time}");
            let event = NodeEvent::HandshakeRefused { peer: None, uid: None, why };
            lines += u32::from(!observers.repeats(&event, true));
            assert_eq!(observers.alarms().len(), 1, "{time}");
            tokio::time::advance(ten).await;
        }
        assert_eq!(lines, 2);
        tokio::time::advance(4 * ten).await;
        assert_eq!(observers.alarms().len(), 1, "over a long way it tries twice a minute");
        tokio::time::advance(ten).await;
        assert!(observers.alarms().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_for_which_a_peer_has_refused_this_node_is_logged_once() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let expired = |time: u32| format!("the certificate has expired, and was checked at {time}");
        let event = NodeEvent::Certificate { why: expired(2) };
        assert!(!observers.repeats(&event, true));
        let why = format!("the peer refuses the handshake: {}", expired(1));
        observers.repeats(&NodeEvent::HandshakeRefused { peer: None, uid: None, why }, true);
        assert!(observers.repeats(&event, true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_logged_once_a_minute_whoever_has_dialled() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let repeats = |peer: Option<&str>, first: &str| {
            let peer = peer.map(|it| format!("tls://Test@{it}").parse().unwrap());
            let why = format!("{first}: the certificate of the peer has expired");
            observers.repeats(&NodeEvent::HandshakeRefused { peer, uid: None, why }, true)
        };
        for _ in 0..2 {
            assert!(!repeats(Some("10.0.0.3:1"), "reading failed"));
            assert!(repeats(Some("10.0.0.3:1"), "writing failed") && repeats(None, "10.0.0.3"));
            assert!(!repeats(Some("shop-4:1"), "10.0.0.4:1: reading failed"));
            assert!(repeats(None, "10.0.0.4") && !repeats(None, "10.0.0.5"));
            tokio::time::advance(REPEATED_WITHIN / 2).await;
            assert!(repeats(None, "10.0.0.3"));
            tokio::time::advance(REPEATED_WITHIN / 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_has_quarantined_this_node_is_logged_once_a_minute() {
        let observers =
            Observers::new("mem://Test@here:1".parse().unwrap(), &ObserveSettings::default());
        let peer = "mem://Test@there:1".parse().unwrap();
        let event = NodeEvent::QuarantinedBy { peer };
        assert_eq!([(); 3].map(|()| observers.repeats(&event, false)), [false, true, true]);
    }

    #[tokio::test]
    async fn a_lagging_subscriber_is_told_and_the_counters_lose_nothing() {
        let mut settings = ObserveSettings::default();
        (settings.stream_capacity, settings.log_lines_per_second) = (2, 0);
        let observers = Observers::new("mem://Test@here:1".parse().unwrap(), &settings);
        let mut stream = observers.dead_letters();
        for _ in 0..5 {
            observers.dead_letter(Reason::UnknownPath, 1, || DeadLetter::new(Reason::UnknownPath));
        }
        assert_eq!(stream.next().await, Some(Observed::Missed(3)));
        assert_eq!(observers.counts(), [(Reason::UnknownPath, 5)]);
    }
}
