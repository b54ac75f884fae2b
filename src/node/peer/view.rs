//! The observable state of an association: its link, the peer's identity and the last failure.

use std::time::{Duration, Instant};

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::AssociationState;
use crate::transport::{LinkError, LinkErrorKind, PeerNames};

/// The state of the association as last reported by the driver and the links, used for snapshots.
#[derive(Debug, Clone)]
pub(crate) struct AssociationView {
    pub(crate) state: AssociationState,
    pub(crate) peer: Option<UniqueAddress>,
    pub(crate) link: LinkStatus,
    pub(crate) identity: PeerIdentity,
    pub(crate) failure: LastFailure,
}

/// The state and history of the link to a peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct LinkStatus {
    pub(crate) up_since: Option<Instant>,
    /// The incarnation that has a link, even if the link is still in its handshake.
    pub(crate) linked: Option<Uid>,
    /// When the most recent link was established, whether or not the link is still up.
    pub(crate) linked_at: Option<Instant>,
    /// When the most recent link broke.
    pub(crate) down_since: Option<Instant>,
    pub(crate) activations: u64,
    /// The number of consecutive links to this incarnation that closed shortly after being
    /// established.
    pub(crate) short_lived_links: u8,
    pub(crate) round_trip: Option<Duration>,
    /// The nonce and send time of the most recent `Ping`.
    pub(crate) last_ping: Option<(u64, Instant)>,
    /// When this node last contacted the address during cluster discovery.
    pub(crate) last_discovery_at: Option<Instant>,
    /// The IP address from which the peer dialed, if the link is inbound.
    pub(crate) remote_host: Option<String>,
    /// Whether this node dialed the peer in plaintext but has no plaintext listener that admits the
    /// peer, so that the peer could not have opened such a link itself.
    pub(crate) is_outbound_plaintext: bool,
    /// Whether the stopping peer has sent its final receive count. The peer has then answered every
    /// counted ask, and refused all uncounted messages.
    pub(crate) has_final_count: bool,
    /// Whether the most recent link ended because the peer is stopping.
    pub(crate) has_sent_goodbye: bool,
}

/// What this node has verified about the peer at an address.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerIdentity {
    /// The incarnation that answered when this node dialed the address.
    pub(crate) dial_answered_by: Option<UniqueAddress>,
    /// Another incarnation that claimed the address while the known incarnation still answered, and
    /// is therefore not a restart.
    pub(crate) conflicting_uid: Option<Uid>,
    /// The incarnation whose list of codecs was outdated, and the end of its refusal.
    pub(crate) outdated_until: Option<(Uid, Instant)>,
    /// Whether a member at this address has been downed or removed.
    pub(crate) has_had_member: bool,
    /// When the peer last reported that another node has this node's address.
    pub(crate) address_conflict_at: Option<Instant>,
    /// The peer's authenticated names on its most recent link.
    pub(crate) peer_names: Option<PeerNames>,
    /// The incarnation that dialed this node with a client-only certificate.
    pub(crate) client: Option<UniqueAddress>,
    /// Whether this node had a client-only certificate when this node last dialed the peer.
    pub(crate) dialled_as_client: bool,
    /// Whether the peer has presented a certificate or proved knowledge of the shared secret.
    pub(crate) is_authenticated: bool,
    /// Whether the peer is known to be on this machine.
    pub(crate) is_local: bool,
    /// Whether the peer's shared secret differs from this node's secret, with both secrets being
    /// optional.
    pub(crate) has_secret_mismatch: bool,
    /// Whether a link to this address turned out to lead to this node itself.
    pub(crate) is_this_node: bool,
}

/// The most recent failure to link to a peer, and its known causes.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastFailure {
    /// The most recent failure of a dial or a link.
    pub(crate) last_error: Option<LinkError>,
    /// The service to which this incarnation of the peer was most recently denied access.
    pub(crate) denied_service: Option<String>,
    /// The reason why the two nodes are incompatible as currently built and configured. `None` if
    /// no incompatibility is known.
    pub(crate) incompatibility: Option<String>,
    /// Whether authentication between the two nodes failed on the most recent attempt. Only an
    /// operator can resolve such a failure.
    pub(crate) auth_failed: bool,
    /// The peer's system name, if the peer refused this node because the names differ.
    pub(crate) other_system: Option<String>,
    /// The address of the node that answered instead of the peer on the most recent attempt.
    pub(crate) replaced_by: Option<Address>,
}

impl AssociationView {
    /// Returns the message of the last error, for display.
    pub(crate) fn last_error_message(&self) -> Option<String> {
        self.failure.last_error.as_ref().map(LinkError::to_string)
    }

    /// Returns the message of the last error, if there is no link.
    pub(crate) fn current_dial_error(&self) -> Option<String> {
        self.last_error_message().filter(|_| self.link.up_since.is_none())
    }

    /// Returns the kind of the last error.
    pub(crate) fn last_error_kind(&self) -> Option<LinkErrorKind> {
        self.failure.last_error.as_ref().map(LinkError::kind)
    }
}

impl Default for AssociationView {
    fn default() -> Self {
        Self {
            state: AssociationState::Idle,
            peer: None,
            link: LinkStatus::default(),
            identity: PeerIdentity::default(),
            failure: LastFailure::default(),
        }
    }
}
