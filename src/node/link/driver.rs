//! Association driver: the task that feeds an association's state machine, executes its actions and
//! owns its links.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use tokio::sync::mpsc;

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal, Rest, Terms};
use crate::association::{Action, Association, AssociationState, LinkId};
use crate::diagnostic::Code;
use crate::event::{NodeEvent, Reason};
use crate::frame;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::link::dial::dial;
use crate::node::link::proof::unverified_listener;
use crate::node::link::reporter::Reporter;
use crate::node::link::{LinkHandle, MAX_HANDSHAKE_FRAME_BYTES, Written, outdated};
use crate::node::mailbox::services::Turnover;
use crate::node::observers::log_invalid_own_frame;
use crate::node::outbox::IsFirstLink;
use crate::node::peer::Peer;
use crate::node::peer::input::{AcceptedLink, DialError, Input, NewLink, SecretProof};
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
    goodbye_written: Option<Written>,
    /// The time at which an idle peer is removed from the peer table.
    evict_at: Option<Instant>,
    /// Whether the association has stopped and the driver should exit. The results of dials in
    /// flight are then discarded.
    has_stopped: bool,
    /// The error of a lost link while its loss is handled. [`Action::Deactivate`] carries only the
    /// message.
    link_error: Option<LinkError>,
}

impl Driver {
    pub(crate) fn new_link(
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
            goodbye_written: None,
            evict_at: None,
            has_stopped: false,
            link_error: None,
        }
    }

    /// Runs the association until it has stopped: handles inputs and timers, and executes the
    /// resulting actions.
    pub(crate) async fn run(mut self) {
        // Do not clone the peer here. The reference count determines whether the peer is in use,
        // and must be the same before and after this task starts.
        while !self.has_stopped {
            self.evict_idle_peer();
            let timer = self.timer();
            // Biased: cancellation comes first. Inputs from the links come before demand and the
            // timer, because an input may make both obsolete.
            tokio::select! { biased;
                () = self.core.tasks.cancel.cancelled() => break,
                input = self.inputs.recv() => match input {
                    Some(input) => self.handle_input(input),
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
                    self.machine.handle_heard(self.peer.last_read_at());
                    self.machine.handle_timeout(now());
                }
            }
            self.run_actions();
            if !self.has_stopped {
                self.settle_after_goodbye().await;
            }
        }
        self.end();
    }

    /// Removes the peer from the table once it has had no link and no dial for its retention time,
    /// unless the peer is still in use.
    fn evict_idle_peer(&mut self) {
        if !matches!(self.machine.state(), AssociationState::Idle | AssociationState::Quarantined) {
            self.evict_at = None;
            return;
        }
        let address = &self.peer.address;
        let retention = if address.is_nowhere() { CLIENT_RETENTION } else { NODE_RETENTION };
        let now = now();
        if *self.evict_at.get_or_insert(now + retention) <= now {
            self.evict_at = Some(now + retention);
            // The identity check needs the known incarnation to protect a member's address.
            if !self.core.gossip.has_member_at(address) {
                self.core.peers.evict(address);
            }
        }
    }

    /// Returns the time at which the state machine must be called next.
    ///
    /// While the association is up, timers need not be exact, so they are rounded up to fire
    /// together with other timers.
    fn timer(&self) -> Option<Instant> {
        let due = self.machine.poll_timeout().into_iter().chain(self.evict_at).min()?;
        let is_up = self.machine.state() == AssociationState::Up;
        Some(if is_up { self.core.timer_slack.round_up(due) } else { due })
    }

    /// Determines which frames have arrived after this node has sent its `Goodbye`. Waits for the
    /// writer, which ends within seconds.
    ///
    /// The peer reads up to the `Goodbye`. If the `Goodbye` was written, all earlier frames have
    /// therefore arrived, unless the peer is also stopping and has reported its final receive
    /// count. If the `Goodbye` was not written, the unacknowledged frames count as possibly lost.
    async fn settle_after_goodbye(&mut self) {
        let Some(written) = self.goodbye_written.take() else { return };
        let is_written = self.core.tasks.cancel.run_until_cancelled(written).await;
        self.settle(matches!(is_written, Some(Ok(()))));
    }

    /// Determines which frames have arrived on links that have ended.
    ///
    /// A final receive count from the peer takes precedence over `has_read_all`. If both nodes stop
    /// at the same time, the peer may keep reading after sending its final count.
    fn settle(&self, has_read_all: bool) {
        if self.peer.view().link.has_final_count {
            let unreceived = self.peer.outbox.mark_unacked_refused();
            self.core.losses.lost(&self.peer, Reason::PeerStopped, unreceived);
        } else if has_read_all {
            self.peer.outbox.mark_all_received();
        } else {
            let lost = self.peer.outbox.mark_unacked_lost();
            self.report_lost(Reason::LinkLost, lost);
        }
    }

    fn handle_input(&mut self, received: Input) {
        match received {
            Input::Accepted(accepted, _in_use) => self.handle_accepted(*accepted),
            Input::Dialled { link, result } => self.handle_dial_result(link, result),
            Input::Control { link, pdu, done } => {
                self.handle_control(link, pdu);
                drop(done);
            }
            Input::Lost { link, error, is_fault } => self.handle_link_end(link, error, is_fault),
            Input::ExchangeAcks => self.machine.handle_settling(now()),
            Input::Rejoin { identity, done } => {
                self.machine.handle_renewal(now(), identity);
                self.run_actions();
                drop(done);
            }
            Input::Quarantine { uid, cause, done } => {
                self.machine.handle_quarantine(now(), uid, cause);
                self.run_actions();
                self.reporter().quarantined(uid);
                drop(done);
            }
            Input::RedialNow => self.machine.handle_urge(now()),
            Input::Flushed { link } => self.machine.handle_flushed(link),
            Input::Stop => self.stop(),
        }
    }

    fn handle_control(&mut self, link: LinkId, pdu: ControlPdu) {
        let is_accepted = self.links.get(&link).is_some_and(|link| !link.is_dialled);
        let is_unverified = self.links.get(&link).is_some_and(LinkHandle::is_unverified);
        match &pdu {
            ControlPdu::Refuse(refusal) if is_accepted => {
                return self.handle_dialler_refusal(link, refusal);
            }
            ControlPdu::Refuse(Refusal::WrongTarget { address }) if is_unverified => {
                self.core.secrets.record_redirect(address);
            }
            ControlPdu::Welcome(_) if is_unverified => return self.refuse_unverified(link),
            ControlPdu::Goodbye if self.peer.gate().active == Some(link) => {
                self.peer.view().link.has_sent_goodbye = true;
            }
            _ => {}
        }
        match self.refuse_impostor(link, pdu) {
            ControlPdu::Welcome(welcome)
                if outdated::is_outdated(&self.core, &welcome.from, welcome.registry) =>
            {
                self.push_control(link, &ControlPdu::Refuse(outdated::REFUSAL));
                self.refuse_outdated(link, welcome.from.uid());
            }
            pdu => self.machine.handle_control(now(), link, pdu),
        }
        self.run_actions();
    }

    /// Ends a link to an incarnation whose version is too old.
    fn refuse_outdated(&mut self, link: LinkId, uid: Uid) {
        let error = outdated::error();
        let remote_host = self.links.get(&link).and_then(|link| link.remote_host.as_deref());
        self.reporter().outdated(remote_host.unwrap_or_default(), uid, &error);
        self.end_refused_link(link, error);
    }

    /// Ends a link to a listener that has not proved the user's secret.
    fn refuse_unverified(&mut self, link: LinkId) {
        self.push_control(link, &ControlPdu::Refuse(Refusal::NoSecret));
        let error = unverified_listener();
        self.reporter().unverified(&error);
        self.end_refused_link(link, error);
    }

    fn end_refused_link(&mut self, link: LinkId, error: LinkError) {
        self.link_error = Some(error.clone());
        self.machine.handle_incompatible(now(), link, error);
        self.run_actions();
        self.link_error = None;
    }

    /// Handles a dialler's report that this node has failed to authenticate itself.
    fn handle_dialler_refusal(&mut self, link: LinkId, refusal: &Refusal) {
        let error = refusal.error(refusal.to_string()).context("the peer refused this node");
        let remote_host = self.links.get(&link).and_then(|link| link.remote_host.as_deref());
        self.reporter().refused_by_dialler(remote_host.unwrap_or_default(), &error);
        self.remove_lost_link(link, error);
    }

    fn handle_link_end(&mut self, link: LinkId, error: LinkError, is_fault: bool) {
        let was_active = self.peer.gate().active == Some(link);
        if was_active && error.code() == Code::LinkOutdatedPeer {
            let node = self.peer.gate().peer.clone();
            if let Some(node) = node {
                outdated::remember(&self.peer, node.uid());
                return self.refuse_outdated(link, node.uid());
            }
        }
        let handle = self.links.get(&link).filter(|_| !was_active);
        let error = match handle.and_then(|handle| handle.resolved_address.as_ref()) {
            Some(address) => error.context(address),
            None => error,
        };
        if is_fault && handle.is_some() {
            self.reporter().link_failed(&error);
        }
        self.remove_lost_link(link, error);
    }

    fn remove_lost_link(&mut self, link: LinkId, error: LinkError) {
        if let Some(handle) = self.links.remove(&link) {
            drop(handle.close());
        }
        self.link_error = Some(error.clone());
        self.machine.handle_link_error(now(), link, error);
        self.run_actions();
        self.link_error = None;
        if self.peer.outbox.is_settled() {
            self.machine.handle_settled();
        }
    }

    fn stop(&mut self) {
        let queued = self.peer.outbox.metrics().queued_frames();
        if queued > 0 {
            // The stop request can overtake the demand signal of tells that were just queued.
            self.machine.handle_demand(now());
        }
        self.machine.handle_stop(now(), queued);
    }

    fn handle_accepted(&mut self, accepted_link: AcceptedLink) {
        let AcceptedLink { hello, existing_uid: linked_uid, link: new_link } = accepted_link;
        let linked = self.machine.linked();
        if linked.is_some() && linked != linked_uid && linked != Some(hello.from.uid()) {
            // Another incarnation has connected since the identity check. Drop this link; the
            // dialler's next attempt triggers a new check.
            return;
        }
        let link = self.machine.new_link();
        let is_member = self.core.gossip.is_member(&hello.from);
        self.peer.view().record_dialler(&hello.from, new_link.peer_names.as_ref(), is_member);
        self.start_link(link, new_link);
        self.machine.handle_hello(now(), link, &hello);
    }

    /// Replaces a peer's `Welcome` with a refusal if the peer fails authentication or has a
    /// duplicate UID.
    ///
    /// Authentication fails if the peer's certificate does not name its address, or if the peer has
    /// not proved that it knows the shared secret.
    fn refuse_impostor(&self, link: LinkId, pdu: ControlPdu) -> ControlPdu {
        let ControlPdu::Welcome(welcome) = &pdu else { return pdu };
        let checked =
            self.links.get(&link).map(|link| link.authenticate(&self.core, &welcome.from));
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

    fn handle_dial_result(&mut self, link: LinkId, result: Result<Link, DialError>) {
        let mut dialled = match result {
            Ok(dialled) => dialled,
            Err(error) => {
                let error = self.reporter().dial_failed(error);
                return self.machine.handle_dial_error(now(), link, error);
            }
        };
        tracing::debug!(peer = %self.peer.address, remote = dialled.remote(), "dialled");
        let resolved = resolved_address(&self.peer.address, &dialled);
        let peer_names = dialled.peer_names().cloned();
        let is_local = dialled.is_local();
        let must_verify_listener = self.core.must_verify_listener(&self.peer.address, &dialled);
        let proved_socket = self.core.proved_socket(&self.peer.address, &dialled);
        let bulk = dialled.take_bulk_stream();
        let (reader, writer) = dialled.split();
        let decoder = FrameDecoder::new(MAX_HANDSHAKE_FRAME_BYTES);
        let handshake = None;
        let secret_check = SecretProof::Absent;
        let remote_host = None;
        let new_link = NewLink {
            reader,
            writer,
            bulk,
            decoder,
            handshake,
            peer_names,
            secret_proof: secret_check,
            remote_host,
            is_local,
            proved_socket,
        };
        self.start_link(link, new_link);
        if let Some(handle) = self.links.get_mut(&link) {
            handle.resolved_address = resolved;
            handle.must_verify_listener = must_verify_listener;
        }
        self.machine.handle_dialled(now(), link);
    }

    fn start_link(&mut self, link: LinkId, new_link: NewLink) {
        let Some(inputs) = &self.peer.inputs else { return };
        let handle = LinkHandle::start(&self.core, &self.peer, inputs, link, new_link);
        self.links.insert(link, handle);
    }

    fn run_actions(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            tracing::debug!(peer = %self.peer.address, ?action, "executing an association action");
            self.run_action(action);
        }
        self.peer.view().link.linked = self.machine.linked();
        let state = self.machine.state();
        if state != AssociationState::Up {
            // Saved first, because the peer can be evicted as soon as its state is published.
            *self.peer.quarantine.lock() = self.machine.save_quarantine();
        }
        self.reporter().state(state, self.machine.last_error());
        // Other states leave the flag unchanged, so a peer whose link has broken stays away while
        // it is redialled.
        match state {
            AssociationState::Up | AssociationState::Idle => {
                self.peer.is_disconnected.store(false, Ordering::Relaxed);
            }
            AssociationState::Backoff | AssociationState::Quarantined => {
                self.peer.is_disconnected.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    fn run_action(&mut self, action: Action) {
        match action {
            Action::Dial { link, timeout } => self.dial(link, timeout),
            Action::Greet { link, hello } => {
                let has_secret =
                    |link: &LinkHandle| !link.offered_secrets(&self.core, &self.peer).is_empty();
                let versions = frame::versions(self.links.get(&link).is_some_and(has_secret));
                self.push(link, |out| frame::encode_hello(&hello, versions, out));
            }
            Action::Transmit { link, pdu } => self.transmit(link, pdu),
            Action::Activate { link, peer, terms, generation } => {
                let peer_limit = terms.limits.max_message;
                self.peer.set_max_message(self.core.settings.inbound.max_message, peer_limit);
                self.core.losses.discard_large(&self.peer);
                self.activate(link, peer, terms, generation);
            }
            Action::Deactivate { why: message } => {
                self.peer.is_disconnected.store(true, Ordering::Relaxed);
                self.deactivate(message);
            }
            Action::Settle { received } => {
                let lost = self.peer.outbox.reconcile(received);
                self.report_lost(Reason::LinkLost, lost);
            }
            Action::Incarnation { previous, current } => {
                self.reset_for_new_incarnation(Reason::NewIncarnation);
                self.core.directory.services().notify_turnover(Turnover::PeerReplaced(&previous));
                self.core.observers.event(NodeEvent::NewIncarnation { previous, current });
            }
            Action::Renewed => {
                self.reset_for_new_incarnation(Reason::LinkLost);
                let rejoining = Turnover::Rejoining(&self.peer.address);
                self.core.directory.services().notify_turnover(rejoining);
            }
            Action::GiveUp { reason, why: message } => self.give_up(reason, message),
            Action::Flush { link } => {
                if let Some(handle) = self.links.get(&link) {
                    handle.flush();
                }
            }
            Action::Close { link, why: reason } => self.close(link, reason),
            Action::Refused { uid: Some(uid), why: error } => {
                self.reporter().refused_peer(uid, &error)
            }
            Action::Refused { uid: None, why: error } => self.reporter().refused_by_peer(&error),
            Action::Stopped => self.has_stopped = true,
        }
    }

    fn close(&mut self, link: LinkId, reason: &str) {
        let Some(handle) = self.links.remove(&link) else { return };
        tracing::debug!(peer = %self.peer.address, reason, "link closed");
        let written = handle.close();
        if self.goodbye == Some(link) {
            self.goodbye_written = Some(written);
        }
    }

    /// Resets the receive state of both sides, because one side has a new incarnation.
    fn reset_for_new_incarnation(&self, reason: Reason) {
        self.peer.negotiation.reset();
        self.peer.reset_inbound();
        self.peer.save_queued_refusals();
        self.peer.fail_written_asks(reason);
        let reset = self.peer.outbox.new_incarnation();
        self.peer.asks.clear_positions(&reset.asks);
        self.peer.asks.clear_unresponsive();
        self.report_lost(reason, reset.lost);
    }

    fn dial(&self, link: LinkId, timeout: Duration) {
        let core = Arc::clone(&self.core);
        let peer = Arc::clone(&self.peer);
        self.core.tasks.spawn(async move {
            let result = dial(&core, &peer.address, timeout).await;
            let Some(inputs) = &peer.inputs else { return };
            if inputs.send(Input::Dialled { link, result }).await.is_err() {
                tracing::trace!(peer = %peer.address, "dial finished after the driver stopped");
            }
        });
    }

    fn transmit(&mut self, link: LinkId, mut pdu: ControlPdu) {
        if let ControlPdu::Ping { nonce, received } = &mut pdu {
            *received = self.peer.take_ack();
            self.peer.view().link.last_ping = Some((*nonce, now()));
            self.peer.outbox.shrink();
        }
        if matches!(pdu, ControlPdu::Goodbye) {
            // No frame may follow the `Goodbye`. The peer stops reading there, so later frames
            // would wrongly count as received.
            self.peer.outbox.deactivate();
            self.goodbye = Some(link);
            let final_frames =
                self.peer.final_frames(!self.core.directory.is_closed_to(&self.peer));
            self.push(link, |out| {
                out.extend_from_slice(&final_frames);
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
                log_invalid_own_frame(&fault);
            }
        });
    }

    /// Makes `link` the active link: opens the gate for its frames, sends `Activate` with the
    /// number of frames received so far, and connects its writer to the outbox.
    fn activate(&self, link: LinkId, peer: UniqueAddress, terms: Terms, generation: u64) {
        let is_first = if generation == 1 { IsFirstLink::Yes } else { IsFirstLink::No };
        let handle = self.links.get(&link);
        self.reporter().activated(&peer, handle);
        let (received, credit_state) = self.peer.open_gate(link, peer.clone(), is_first);
        let owed = self.peer.take_carried_refusals();
        for pdu in &owed {
            self.push_control(link, pdu);
        }
        self.push_control(link, &ControlPdu::Activate { generation, received });
        for pdu in &credit_state {
            self.push_control(link, pdu);
        }
        self.announce_capabilities(link, terms);
        self.peer.decide_forms();
        if let Some(handle) = handle {
            self.peer.outbox.activate(link, handle.writer(), is_first);
        }
        self.core.peers.claim_uid(&peer);
        self.reporter().up(peer);
    }

    /// Announces this node's capabilities before any tell: compression, the bulk stream and the
    /// accepted codecs.
    fn announce_capabilities(&self, link: LinkId, terms: Terms) {
        #[cfg(feature = "lz4")]
        if self.core.compression {
            self.push(link, frame::encode_packs);
        }
        if self.links.get(&link).is_some_and(|handle| handle.has_bulk_stream) {
            self.push(link, |out| frame::encode_bulk(0, out));
        }
        if self.peer.negotiation.compare_fingerprints(self.core.identity.registry, terms.registry) {
            self.list_codecs(link);
        }
    }

    /// Sends the list of codecs that this node accepts.
    fn list_codecs(&self, link: LinkId) {
        let (parts, is_complete) = self.core.registry.parts(CODEC_LIST_PART_BYTES);
        let end = if is_complete && !self.core.replaces_directory() {
            Rest::Nothing
        } else {
            Rest::Unlisted
        };
        let last = parts.len() - 1;
        for (number, lines) in parts.into_iter().enumerate() {
            let rest = if number == last { end } else { Rest::More };
            self.push_control(link, &ControlPdu::Codecs { lines, rest });
        }
    }

    fn deactivate(&self, message: String) {
        self.peer.gate().active = None;
        self.peer.negotiation.on_link_closed();
        self.forget_uid();
        let has_final_count = self.peer.view().link.has_final_count;
        let reason = if has_final_count { Reason::PeerStopped } else { Reason::LinkLost };
        self.peer.fail_written_asks(reason);
        self.core.losses.restart_large_message(&self.peer);
        let error = self
            .link_error
            .clone()
            .unwrap_or_else(|| LinkError::new(LinkErrorKind::Closed, &message));
        self.reporter().down(error.with_message(message));
    }

    /// Removes the peer's UID from the set of live UIDs, because the association is no longer up.
    fn forget_uid(&self) {
        if let Some(peer) = &self.peer.view().peer {
            self.core.peers.release_uid(peer);
        }
    }

    fn give_up(&self, reason: Reason, mut message: String) {
        let auth_failed =
            reason == Reason::HandshakeRefused && self.peer.view().failure.auth_failed;
        if let Some(hint) = auth_failed.then(|| self.core.auth_hint(&self.peer.address)).flatten() {
            message = format!("{message}; {hint}");
        }
        self.core.losses.discard(&self.peer, reason, &message);
        // Frames written to a stopping peer are settled in `settle_after_goodbye`, once the writer
        // has ended.
        if reason != Reason::PeerStopped {
            let lost = self.peer.outbox.mark_unacked_lost();
            self.report_lost(Reason::LinkLost, lost);
        }
        self.reporter().gave_up(reason, message);
    }

    fn report_lost(&self, reason: Reason, count: u64) {
        self.reporter().lost(reason, count);
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter { core: &self.core, peer: &self.peer }
    }

    /// Closes the links and the outbox, and fails the remaining asks.
    fn end(&mut self) {
        self.peer.gate().active = None;
        self.forget_uid();
        self.peer.fail_written_asks(Reason::LinkLost);
        self.peer.outbox.close();
        for (_, handle) in std::mem::take(&mut self.links) {
            drop(handle.close());
        }
        let dial_error = self.peer.view().current_dial_error();
        self.core.losses.discard(&self.peer, Reason::NodeStopped, &dial_error.unwrap_or_default());
        self.settle(self.machine.has_drained());
        let mut view = self.peer.view();
        view.state = AssociationState::Idle;
        view.link.up_since = None;
    }
}

/// Returns the socket address of a dialled link, if the peer's address has a host name rather than
/// an IP address.
fn resolved_address(address: &Address, dialled: &Link) -> Option<String> {
    let socket = dialled.remote().parse::<SocketAddr>().ok();
    socket.filter(|_| address.host().parse::<IpAddr>().is_err()).map(|socket| socket.to_string())
}

/// How long a client without a link stays in the peer table. A client's address is never reused.
const CLIENT_RETENTION: Duration = Duration::from_secs(5);
/// How long a node without a link stays in the peer table. A node that returns within this time is
/// recognized, and an operator can still see why its link has ended.
const NODE_RETENTION: Duration = Duration::from_secs(10 * 60);
/// The size, in bytes, of one part of the codec list. A part must fit into a PDU.
const CODEC_LIST_PART_BYTES: usize = 7 * 1024;
