//! Handshake refusal: notifies the dialler, and attributes the failure to a peer or a host in local
//! reports.

use std::net::IpAddr;

use tokio::io::AsyncWriteExt;

use super::hello::HelloError;
use super::outdated;
use crate::address::{Address, UniqueAddress};
use crate::association::control::{ASKING, ControlPdu, Hello, Refusal};
use crate::diagnostic::Code;
use crate::frame;
use crate::node::core::Core;
use crate::node::diagnostics::{Caller, HandshakeFailure};
use crate::node::link::dial::resolve;
use crate::node::link::identity_check::IdentityConflict;
use crate::node::observers::log_invalid_own_frame;
use crate::node::peer::Peer;
use crate::node::peer::input::LinkWriter;
use crate::transport::{LinkError, LinkErrorKind};

/// Refuses a handshake: sends the refusal to the dialler, and reports `error` as a local event.
pub(super) async fn refuse(
    core: &Core,
    writer: &mut LinkWriter,
    hello: &Hello,
    remote: &str,
    refusal: Refusal,
    error: LinkError,
) {
    let is_probe = match &refusal {
        Refusal::System { .. } => hello.from.address().system() == ASKING,
        // A client has reached this node under another name.
        Refusal::WrongTarget { .. } => hello.from.address().is_nowhere(),
        _ => false,
    };
    if is_probe {
        // The refusal carries the information that the dialler wanted, so there is no failure to
        // report.
        return send_refusal(core, writer, refusal).await;
    }
    let host = host_of(remote);
    let mut failure = handshake_failure(core, hello, host, error);
    if refusal.is_about_proof() && is_spoofed(core, &hello.from, host).await {
        // The peer is not authenticated, so do not attribute the failure to the claimed address.
        failure.caller = Caller::Anonymous(host.to_owned());
        if failure.error.detail().is_none() {
            let claim = format!("the peer claims to be {}", hello.from.address());
            let reason = failure.error.message().to_owned();
            failure.error = LinkError::new(refusal.error_kind(), format!("{reason}; {claim}"))
                .with_summary(reason, Some(claim));
        }
    }
    // If the peer's address has a host name, only the span shows where the connection came from.
    tracing::warn_span!("dialled", from = host).in_scope(|| report(core, &refusal, failure));
    send_refusal(core, writer, refusal).await;
}

/// Refuses a dialler that has failed an identity check. A dialler that uses another node's address
/// is identified by its host in the report.
pub(super) async fn refuse_identity(
    core: &Core,
    writer: &mut LinkWriter,
    hello: &Hello,
    remote: &str,
    conflict: IdentityConflict,
) {
    if matches!(conflict, IdentityConflict::UidTaken | IdentityConflict::AddressTaken) {
        let refusal = conflict.refusal();
        let error = refusal.error(refusal.to_string());
        return refuse(core, writer, hello, remote, refusal, error).await;
    }
    report_address_conflict(core, hello, remote, &conflict);
    send_refusal(core, writer, conflict.refusal()).await;
}

/// Refuses a dialler whose version is too old.
pub(super) async fn refuse_outdated(
    core: &Core,
    writer: &mut LinkWriter,
    hello: &Hello,
    remote: &str,
) {
    let failure = handshake_failure(core, hello, host_of(remote), outdated::error());
    core.observers.handshake_alarm(failure);
    send_refusal(core, writer, outdated::REFUSAL).await;
}

pub(super) async fn send_refusal(core: &Core, writer: &mut LinkWriter, refusal: Refusal) {
    let mut out = Vec::new();
    if let Err(fault) = frame::encode_control(&ControlPdu::Refuse(refusal), &mut out) {
        log_invalid_own_frame(&fault);
    }
    let send = async {
        writer.write_all(&out).await?;
        writer.shutdown().await
    };
    let limit = core.settings.association.handshake_timeout;
    if !matches!(tokio::time::timeout(limit, send).await, Ok(Ok(()))) {
        tracing::trace!("failed to send the refusal to the peer");
    }
}

pub(super) fn report(core: &Core, refusal: &Refusal, failure: HandshakeFailure) {
    if refusal.is_about_proof() || *refusal == Refusal::TooManyPeers {
        core.observers.handshake_alarm(failure);
    } else {
        core.observers.handshake_notice(failure);
    }
}

/// Returns the handshake failure for a peer that has connected from `host` and has sent its
/// address.
pub(super) fn handshake_failure(
    core: &Core,
    hello: &Hello,
    host: &str,
    error: LinkError,
) -> HandshakeFailure {
    let caller = match hello.from.address() {
        client if client.is_nowhere() => Caller::Client(host.to_owned()),
        node if core.peers.get(node).is_none() => Caller::Unknown(host.to_owned()),
        _ => Caller::Known,
    };
    let failure = HandshakeFailure::of_peer(hello.from.address(), Some(hello.from.uid()), error);
    HandshakeFailure { caller, ..failure }
}

/// Reports a connection that has failed before the peer has sent its address.
pub(super) fn report_anonymous_failure(core: &Core, remote: &str, error: HelloError) {
    let host = host_of(remote);
    let is_alarm = error.is_peer_fault();
    let protocol = error.other_protocol();
    let mut error = LinkError::from(error);
    if let Some(protocol) = protocol {
        error = LinkError::new(error.kind(), protocol);
    }
    if is_alarm {
        return core.observers.handshake_alarm(HandshakeFailure::of_host(host, error));
    }
    if let Some(held_back) = core.log.admit_once((host, error.summary())) {
        let reason = error.message();
        tracing::warn!(
            remote,
            reason,
            held_back,
            "connection ended before the peer identified itself"
        );
    }
    core.observers.publish_handshake(HandshakeFailure::of_host(host, error));
}

/// Warns of a peer that is admitted only because the secret is optional, once a minute per host.
pub(super) fn warn_secret_mismatch(core: &Core, hello: &Hello, remote: &str) {
    let code = Code::AuthSecretMismatch;
    let from = host_of(remote);
    if let Some(held_back) = core.log.admit_once((code, from)) {
        tracing::warn!(
            %code,
            peer = %hello.from,
            from,
            held_back,
            "the peer has a different shared secret"
        );
    }
}

/// Reports a peer whose advertised address leads to another node or to no node, unless the peer is
/// this node itself.
pub(super) fn report_address_conflict(
    core: &Core,
    hello: &Hello,
    remote: &str,
    conflict: &IdentityConflict,
) {
    if hello.from != core.local() {
        let claimed = hello.from.address();
        let is_silent = matches!(conflict, IdentityConflict::NoAnswer);
        let outcome = if is_silent {
            "but does not answer at that address"
        } else {
            "but another node answers at that address"
        };
        let message = format!("the peer advertises {}, {outcome}", claimed.endpoint());
        let error = LinkError::new(LinkErrorKind::Refused, message);
        let failure = HandshakeFailure::of_host(host_of(remote), error);
        let disputed = is_silent.then(|| claimed.clone());
        core.observers.handshake_alarm(HandshakeFailure { disputed, ..failure });
    }
}

/// Returns the host of a remote address, without the port or the process id of a Unix socket peer.
///
/// A dialler that keeps retrying is therefore logged only once a minute.
pub(super) fn host_of(remote: &str) -> &str {
    if remote.starts_with("process ") {
        return "a process";
    }
    remote.rsplit_once(':').map_or(remote, |(host, _)| host)
}

/// Returns whether a node that has dialled from `host` is known not to be at the address that it
/// claims.
///
/// The claimed host name is resolved only if the address is already in the peer table, because a
/// dialler can claim any name.
async fn is_spoofed(core: &Core, node: &UniqueAddress, host: &str) -> bool {
    let address = node.address();
    if core.live_incarnation(address).is_some_and(|live| live != *node) {
        return true;
    }
    // Whether this node's own dial has already failed to resolve the name.
    let has_dns_error = |peer: &Peer| peer.view().last_error_kind() == Some(LinkErrorKind::Dns);
    let resolved = match core.transports.get(address.scheme()) {
        Some(transport) if core.peers.get(address).is_some() => {
            resolve(&**transport, address).await
        }
        _ => Vec::new(),
    };
    let is_unresolvable = || core.peers.view(address, has_dns_error) == Some(true);
    is_elsewhere(address, host)
        || resolved.iter().all(|candidate| is_elsewhere(candidate, host))
            && (!resolved.is_empty() || is_unresolvable())
}

/// Returns whether `address` is known to be on a different machine than `host`.
fn is_elsewhere(address: &Address, host: &str) -> bool {
    let ip =
        |host: &str| Some(host.trim_matches(['[', ']']).parse::<IpAddr>().ok()?.to_canonical());
    let both = ip(address.host()).zip(ip(host));
    both.is_some_and(|(one, other)| one != other && !(one.is_loopback() && other.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn host_of_strips_port_and_process_id() {
        assert_eq!(host_of("process 359"), host_of("process 366"));
        assert_eq!(["10.0.0.1:7", "[::1]:7"].map(host_of), ["10.0.0.1", "[::1]"]);
    }
}
