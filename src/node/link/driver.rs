//! Association driver: the task that feeds an association's state machine, executes its actions and
//! owns its links.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use tokio::sync::mpsc;

use crate::address::{Address, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal, Rest, Terms};
use crate::association::{Action, Association, AssociationState, LinkId};
use crate::event::{NodeEvent, Reason};
use crate::frame;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::link::dial::dial;
use crate::node::link::reporter::Reporter;
use crate::node::link::{HANDSHAKE_LIMIT, LinkHandle, Written};
use crate::node::observers::log_own_fault;
use crate::node::outbox::IsFirst;
use crate::node::peer::Peer;
use crate::node::peer::input::{AcceptedLink, DialError, Input, NewLink, Shown};
use crate::transport::{Link, LinkError, LinkErrorKind};
use crate::wire::FrameDecoder;

/// The driver of an association. The driver runs until the association has stopped.
pub(crate) struct Driver {
    core: Arc<Core>,
    peer: Arc<Peer>,
    machine: Association,
    inputs: mpsc::Receiver<Input>,
    links: LiteMap<LinkId, LinkHandle>,
    /// The link on which this node sent its `Goodbye`.
    goodbye: Option<LinkId>,
    /// The future that reports whether the `goodbye` link wrote all of its frames. Set when that
    /// link is closed.
    farewell: Option<Written>,
    /// The time at which a disconnected client is removed from the peer table. A client's address
    /// is never reused.
    let_go_at: Option<Instant>,
    /// Whether the association has stopped and the driver should exit. The results of dials in
    /// flight are then discarded.
    has_stopped: bool,
    /// The error of a lost link while its loss is handled. [`Action::Deactivate`] carries only the
    /// message.
    ending: Option<LinkError>,
}

impl Driver {
    pub(crate) fn new(
        core: Arc<Core>,
        peer: Arc<Peer>,
        machine: Association,
        inputs: mpsc::Receiver<Input>,
    ) -> Self {
        Self {
            core,
            peer,
            machine,
            inputs,
            links: LiteMap::new(),
            goodbye: None,
            farewell: None,
            let_go_at: None,
            has_stopped: false,
            ending: None,
        }
    }

    /// Runs the association until it has stopped: handles inputs and timers, and executes the
    /// resulting actions.
    pub(crate) async fn run(mut self) {
        // Do not clone the peer here. The reference count determines whether the peer is in use,
        // and must be the same before and after this task starts.
        while !self.has_stopped {
            let timer = self.timer();
            // Biased: cancellation comes first. Inputs from the links come before demand and the
            // timer, because an input may make both obsolete.
            tokio::select! { biased;
                () = self.core.tasks.cancel.cancelled() => break,
                input = self.inputs.recv() => match input {
                    Some(input) => self.input(input),
                    None => break,
                },
                () = self.peer.outbox.demand() => {
                    // The messages that caused the demand may have been discarded by now, in which
                    // case no dial is needed.
                    if !self.peer.outbox.is_empty() {
                        self.machine.handle_demand(now());
                    }
                }
                () = sleep_until(timer) => {
                    self.machine.handle_heard(self.peer.heard_at());
                    self.machine.handle_timeout(now());
                }
            }
            self.carry_out();
            self.let_go();
            if !self.has_stopped {
                self.settle_farewell().await;
            }
        }
        self.end();
    }

    /// Removes a client from the peer table `CLIENT_KEPT` after its link has ended, unless the peer
    /// is still in use.
    fn let_go(&mut self) {
        if !self.peer.address.is_nowhere() || self.machine.state() != AssociationState::Idle {
            self.let_go_at = None;
            return;
        }
        let now = now();
        if *self.let_go_at.get_or_insert(now + CLIENT_KEPT) <= now {
            self.let_go_at = Some(now + CLIENT_KEPT);
            self.core.peers.forget(&self.peer.address);
        }
    }

    /// Returns the time at which the state machine must be called next.
    ///
    /// While the association is up, timers need not be exact, so they are rounded up to fire
    /// together with other timers.
    fn timer(&self) -> Option<Instant> {
        let due = self.machine.poll_timeout().into_iter().chain(self.let_go_at).min()?;
        let is_up = self.machine.state() == AssociationState::Up;
        Some(if is_up { self.core.timer_slack.round_up(due) } else { due })
    }

    /// Determines which frames have arrived after this node has sent its `Goodbye`. Waits for the
    /// writer, which ends within seconds.
    ///
    /// The peer reads up to the `Goodbye`. If the `Goodbye` was written, all earlier frames have
    /// therefore arrived, unless the peer is also stopping and has reported its final receive
    /// count. If the `Goodbye` was not written, the unacknowledged frames count as possibly lost.
    async fn settle_farewell(&mut self) {
        let Some(written) = self.farewell.take() else { return };
        let is_written = self.core.tasks.cancel.run_until_cancelled(written).await;
        self.settle(matches!(is_written, Some(Ok(()))));
    }

    /// Determines which frames have arrived on links that have ended.
    ///
    /// A final receive count from the peer takes precedence over `has_read_all`. If both nodes stop
    /// at the same time, the peer may keep reading after sending its final count.
    fn settle(&self, has_read_all: bool) {
        if self.peer.view().has_told_all {
            let untaken = self.peer.outbox.settle_untaken();
            self.core.losses.lost(&self.peer, Reason::PeerStopped, untaken);
        } else if has_read_all {
            self.peer.outbox.settle_drained();
        } else {
            let lost = self.peer.outbox.settle_unknown();
            self.lost(Reason::LinkLost, lost);
        }
    }

    fn input(&mut self, input: Input) {
        match input {
            Input::Accepted(accepted, _in_use) => self.accepted(accepted),
            Input::Dialled { link, result } => self.dialled(link, result),
            Input::Control { link, pdu, done } => {
                self.control(link, pdu);
                drop(done);
            }
            Input::Lost { link, error, is_fault } => self.link_ended(link, error, is_fault),
            Input::Settle => self.machine.handle_settling(now()),
            Input::Renew { identity, done } => {
                self.machine.handle_renewal(now(), identity);
                self.carry_out();
                drop(done);
            }
            Input::Quarantine { uid, cause, done } => {
                self.machine.handle_quarantine(now(), uid, cause);
                self.carry_out();
                self.reporter().quarantined(uid);
                drop(done);
            }
            Input::RedialNow => self.machine.handle_urge(now()),
            Input::Flushed { link } => self.machine.handle_flushed(link),
            Input::Stop => self.stop(),
        }
    }

    fn control(&mut self, link: LinkId, pdu: ControlPdu) {
        let is_accepted = self.links.get(&link).is_some_and(|link| !link.is_dialled);
        match pdu {
            ControlPdu::Refuse(why) if is_accepted => return self.refused_by_dialler(link, &why),
            ControlPdu::Goodbye if self.peer.gate().active == Some(link) => {
                self.peer.view().has_said_goodbye = true;
            }
            _ => {}
        }
        let pdu = self.refuse_impostor(link, pdu);
        self.machine.handle_control(now(), link, pdu);
        self.carry_out();
    }

    /// Handles a dialler's report that this node has failed to authenticate itself.
    fn refused_by_dialler(&mut self, link: LinkId, refusal: &Refusal) {
        let error = refusal.error(refusal.to_string()).context("it refuses this node");
        let caller = self.links.get(&link).and_then(|link| link.caller.as_deref());
        self.reporter().refused_by_dialler(caller.unwrap_or_default(), &error);
        self.lost_link(link, error);
    }

    fn link_ended(&mut self, link: LinkId, error: LinkError, is_fault: bool) {
        let was_of_use = self.peer.gate().active == Some(link);
        let handle = self.links.get(&link).filter(|_| !was_of_use);
        let error = match handle.and_then(|handle| handle.place.as_ref()) {
            Some(place) => error.context(place),
            None => error,
        };
        if is_fault && handle.is_some() {
            self.reporter().link_failed(&error);
        }
        self.lost_link(link, error);
    }

    fn lost_link(&mut self, link: LinkId, error: LinkError) {
        if let Some(handle) = self.links.remove(&link) {
            drop(handle.close());
        }
        self.ending = Some(error.clone());
        self.machine.handle_link_error(now(), link, error);
        self.carry_out();
        self.ending = None;
        if self.peer.outbox.is_settled() {
            self.machine.handle_settled();
        }
    }

    fn stop(&mut self) {
        let queued = self.peer.outbox.counts().queued_frames();
        if queued > 0 {
            // The stop request can overtake the demand signal of tells that were just queued.
            self.machine.handle_demand(now());
        }
        self.machine.handle_stop(now(), queued);
    }

    fn accepted(&mut self, accepted: AcceptedLink) {
        let AcceptedLink { hello, beside, new } = accepted;
        let linked = self.machine.linked();
        if linked.is_some() && linked != beside && linked != Some(hello.from.uid()) {
            // Another incarnation has connected since the identity check. Drop this link; the
            // dialler's next attempt triggers a new check.
            return;
        }
        let link = self.machine.new_link();
        let is_member = self.core.gossip.is_member(&hello.from);
        self.peer.view().note_dialler(&hello.from, new.peer_names.as_ref(), is_member);
        self.start(link, new);
        self.machine.handle_hello(now(), link, &hello);
    }

    /// Replaces a peer's `Welcome` with a refusal if the peer fails authentication or has a
    /// duplicate UID.
    ///
    /// Authentication fails if the peer's certificate does not name its address, or if the peer has
    /// not proved that it knows the shared secret.
    fn refuse_impostor(&self, link: LinkId, pdu: ControlPdu) -> ControlPdu {
        let ControlPdu::Welcome(welcome) = &pdu else { return pdu };
        let checked = self.links.get(&link).map(|link| link.check(&self.core, &welcome.from));
        if let Some(Err(refusal)) = checked {
            let refuse = ControlPdu::Refuse(refusal);
            self.push_control(link, &refuse);
            return refuse;
        }
        let Some(holder) = self.core.uid_holder(&welcome.from) else { return pdu };
        self.core.log_uid_taken(&holder, &welcome.from);
        // This peer has answered at its address. If the holder of the UID does not answer, the UID
        // is released and the next dial succeeds.
        let core = Arc::clone(&self.core);
        self.core.tasks.spawn(async move {
            core.release_uid(&holder).await;
        });
        ControlPdu::Refuse(Refusal::UidTaken)
    }

    fn dialled(&mut self, link: LinkId, result: Result<Link, DialError>) {
        let mut dialled = match result {
            Ok(dialled) => dialled,
            Err(error) => {
                let error = self.reporter().dial_failed(error);
                return self.machine.handle_dial_error(now(), link, error);
            }
        };
        tracing::debug!(peer = %self.peer.address, remote = dialled.remote(), "dialled");
        let place = place(&self.peer.address, &dialled);
        let (peer_names, is_local) = (dialled.peer_names().cloned(), dialled.is_local());
        let (bulk, (reader, writer)) = (dialled.take_bulk_stream(), dialled.split());
        let (decoder, handshake) = (FrameDecoder::new(HANDSHAKE_LIMIT), None);
        let (shown, caller) = (Shown::Nothing, None);
        let new = NewLink {
            reader,
            writer,
            bulk,
            decoder,
            handshake,
            peer_names,
            shown,
            caller,
            is_local,
        };
        self.start(link, new);
        if let Some(handle) = self.links.get_mut(&link) {
            handle.place = place;
        }
        self.machine.handle_dialled(now(), link);
    }

    fn start(&mut self, link: LinkId, new: NewLink) {
        let Some(inputs) = &self.peer.inputs else { return };
        let handle = LinkHandle::start(&self.core, &self.peer, inputs, link, new);
        self.links.insert(link, handle);
    }

    fn carry_out(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            tracing::debug!(peer = %self.peer.address, ?action, "association");
            self.act(action);
        }
        self.peer.view().linked = self.machine.linked();
        let state = self.machine.state();
        self.reporter().state(state, self.machine.last_error());
        // Other states leave the flag unchanged, so a peer whose link has broken stays away while
        // it is redialled.
        match state {
            AssociationState::Up | AssociationState::Idle => {
                self.peer.is_away.store(false, Ordering::Relaxed);
            }
            AssociationState::Backoff | AssociationState::Quarantined => {
                self.peer.is_away.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Dial { link, timeout } => self.dial(link, timeout),
            Action::Greet { link, hello } => {
                let versions = frame::versions(self.core.secret.is_some());
                self.push(link, |out| frame::encode_hello(&hello, versions, out));
            }
            Action::Transmit { link, pdu } => self.transmit(link, pdu),
            Action::Activate { link, peer, terms, generation } => {
                let theirs = terms.limits.max_message;
                self.peer.limit_message(self.core.settings.inbound.max_message, theirs);
                self.core.losses.discard_large(&self.peer);
                self.activate(link, peer, terms, generation);
            }
            Action::Deactivate { why } => {
                self.peer.is_away.store(true, Ordering::Relaxed);
                self.deactivate(why);
            }
            Action::Settle { received } => {
                let lost = self.peer.outbox.settle(received);
                self.lost(Reason::LinkLost, lost);
            }
            Action::Incarnation { previous, current } => {
                self.begin_anew(Reason::NewIncarnation);
                self.core.observers.event(NodeEvent::NewIncarnation { previous, current });
            }
            Action::Renewed => self.begin_anew(Reason::LinkLost),
            Action::GiveUp { reason, why } => self.give_up(reason, why),
            Action::Flush { link } => {
                if let Some(handle) = self.links.get(&link) {
                    handle.flush();
                }
            }
            Action::Close { link, why } => self.close(link, why),
            Action::Refused { uid: Some(uid), why } => self.reporter().refused_here(uid, &why),
            Action::Refused { uid: None, why } => self.reporter().refused_there(&why),
            Action::Stopped => self.has_stopped = true,
        }
    }

    fn close(&mut self, link: LinkId, why: &str) {
        let Some(handle) = self.links.remove(&link) else { return };
        tracing::debug!(peer = %self.peer.address, why, "link closed");
        let written = handle.close();
        if self.goodbye == Some(link) {
            self.farewell = Some(written);
        }
    }

    /// Resets the receive state of both sides, because one side has a new incarnation.
    fn begin_anew(&self, reason: Reason) {
        self.peer.negotiation.forget();
        self.peer.receive_anew();
        self.peer.keep_refusals();
        self.peer.end_asks(reason);
        let renewed = self.peer.outbox.new_incarnation();
        self.peer.asks.take_back(&renewed.asks);
        self.peer.asks.forget_silence();
        self.lost(reason, renewed.lost);
    }

    fn dial(&self, link: LinkId, timeout: Duration) {
        let (core, peer) = (Arc::clone(&self.core), Arc::clone(&self.peer));
        self.core.tasks.spawn(async move {
            let result = dial(&core, &peer.address, timeout).await;
            let Some(inputs) = &peer.inputs else { return };
            if inputs.send(Input::Dialled { link, result }).await.is_err() {
                tracing::trace!(peer = %peer.address, "dialled for a driver that has ended");
            }
        });
    }

    fn transmit(&mut self, link: LinkId, mut pdu: ControlPdu) {
        if let ControlPdu::Ping { nonce, received } = &mut pdu {
            *received = self.peer.receipt();
            self.peer.view().pinged = Some((*nonce, now()));
            self.peer.outbox.shrink();
        }
        if matches!(pdu, ControlPdu::Goodbye) {
            // No frame may follow the `Goodbye`. The peer stops reading there, so later frames
            // would wrongly count as received.
            self.peer.outbox.deactivate();
            self.goodbye = Some(link);
            let words = self.peer.last_words(!self.core.directory.is_closed_to(&self.peer));
            self.push(link, |out| {
                out.extend_from_slice(&words);
                Ok(())
            });
        }
        self.push_control(link, &pdu);
    }

    fn push_control(&self, link: LinkId, pdu: &ControlPdu) {
        self.push(link, |out| frame::encode_control(pdu, out));
    }

    fn push(
        &self,
        link: LinkId,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), frame::FrameFault>,
    ) {
        let Some(handle) = self.links.get(&link) else { return };
        handle.push(|out| {
            if let Err(fault) = encode(out) {
                log_own_fault(&fault);
            }
        });
    }

    /// Makes `link` the active link: opens the gate for its frames, sends `Activate` with the
    /// number of frames received so far, and connects its writer to the outbox.
    fn activate(&self, link: LinkId, peer: UniqueAddress, terms: Terms, generation: u64) {
        let is_first = if generation == 1 { IsFirst::Yes } else { IsFirst::No };
        let handle = self.links.get(&link);
        self.reporter().activated(&peer, handle);
        let (received, standing) = self.peer.open_gate(link, peer.clone(), is_first);
        let owed = self.peer.take_owed_refusals();
        owed.iter().for_each(|pdu| self.push_control(link, pdu));
        self.push_control(link, &ControlPdu::Activate { generation, received });
        standing.iter().for_each(|pdu| self.push_control(link, pdu));
        self.introduce(link, terms);
        self.peer.decide_forms();
        if let Some(handle) = handle {
            self.peer.outbox.activate(link, handle.writer(), is_first);
        }
        self.core.peers.claim_uid(&peer);
        self.reporter().up(peer);
    }

    /// Announces this node's capabilities before any tell: compression, the bulk stream and the
    /// accepted codecs.
    fn introduce(&self, link: LinkId, terms: Terms) {
        #[cfg(feature = "lz4")]
        if self.core.packs {
            self.push(link, frame::encode_packs);
        }
        if self.links.get(&link).is_some_and(|handle| handle.has_bulk_stream) {
            self.push(link, |out| frame::encode_bulk(0, out));
        }
        if self.peer.negotiation.meet(self.core.identity.registry, terms.registry) {
            self.list_codecs(link);
        }
    }

    /// Sends the list of codecs that this node accepts.
    fn list_codecs(&self, link: LinkId) {
        let (parts, is_whole) = self.core.registry.parts(CODECS_PART);
        let end = match is_whole && self.core.sink.is_none() {
            true => Rest::Nothing,
            false => Rest::Unlisted,
        };
        let last = parts.len() - 1;
        for (number, lines) in parts.into_iter().enumerate() {
            let rest = if number == last { end } else { Rest::More };
            self.push_control(link, &ControlPdu::Codecs { lines, rest });
        }
    }

    fn deactivate(&self, why: String) {
        self.peer.gate().active = None;
        self.peer.negotiation.part();
        self.forget_uid();
        let has_told_all = self.peer.view().has_told_all;
        let reason = if has_told_all { Reason::PeerStopped } else { Reason::LinkLost };
        self.peer.end_asks(reason);
        self.core.losses.restart_large_message(&self.peer);
        let error =
            self.ending.clone().unwrap_or_else(|| LinkError::new(LinkErrorKind::Closed, &why));
        self.reporter().down(error.with_message(why));
    }

    /// Removes the peer's UID from the set of live UIDs, because the association is no longer up.
    fn forget_uid(&self) {
        if let Some(peer) = &self.peer.view().peer {
            self.core.peers.release_uid(peer);
        }
    }

    fn give_up(&self, reason: Reason, why: String) {
        self.core.losses.discard(&self.peer, reason, &why);
        // Frames written to a stopping peer are settled in `settle_farewell`, once the writer has
        // ended.
        if reason != Reason::PeerStopped {
            let lost = self.peer.outbox.settle_unknown();
            self.lost(Reason::LinkLost, lost);
        }
        self.reporter().gave_up(reason, why);
    }

    fn lost(&self, reason: Reason, count: u64) {
        self.reporter().lost(reason, count);
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter { core: &self.core, peer: &self.peer }
    }

    /// Closes the links and the outbox, and fails the remaining asks.
    fn end(&mut self) {
        self.peer.gate().active = None;
        self.forget_uid();
        self.peer.end_asks(Reason::LinkLost);
        self.peer.outbox.close();
        for (_, handle) in std::mem::take(&mut self.links) {
            drop(handle.close());
        }
        self.core.losses.discard(&self.peer, Reason::NodeStopped, "");
        self.settle(self.machine.has_drained());
        let mut view = self.peer.view();
        view.state = AssociationState::Idle;
        view.up_since = None;
    }
}

/// Returns the socket address of a dialled link, if the peer's address has a host name rather than
/// an IP address.
fn place(of: &Address, dialled: &Link) -> Option<String> {
    let place = dialled.remote().parse::<SocketAddr>().ok();
    place.filter(|_| of.host().parse::<IpAddr>().is_err()).map(|place| place.to_string())
}

/// How long a client without a link stays in the peer table.
const CLIENT_KEPT: Duration = Duration::from_secs(5);
/// The size, in bytes, of one part of the codec list. A part must fit into a PDU.
const CODECS_PART: usize = 7 * 1024;
