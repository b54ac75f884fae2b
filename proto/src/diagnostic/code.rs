//! Stable diagnostic codes. The troubleshooting page lists a cause and a remedy for each code.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! codes {
    ($($variant:ident $name:literal $title:literal,)+) => {
        /// Identifies a kind of problem. The name and meaning of a code are stable across releases.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Code {
            /// `unknown`: a problem that a node of another version has reported.
            #[default]
            Unknown,
            $(#[doc = concat!("`", $name, "`: ", $title, ".")] $variant,)+
        }

        impl Code {
            /// All codes, except [`Unknown`](Self::Unknown).
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the code's name as used in logs, JSON and metrics, such as
            /// `member.unreachable`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    Self::Unknown => "unknown",
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns a short description, which logs use as their message.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self {
                    Self::Unknown => "problem reported by another version",
                    $(Self::$variant => $title,)+
                }
            }
        }
    };
}

codes! {
    NodeNotJoined "node.not_joined" "node has not joined a cluster",
    NodeNotReady "node.not_ready" "node is not ready",
    NodeStaysOut "node.stays_out" "node stays out of the cluster until it is restarted",
    NodePaused "node.paused" "process was paused, and its membership is unconfirmed",
    NodeExiting "node.exiting" "node is handing over its work while members are unreachable",
    NodeNoAnswer "node.no_answer" "node does not answer queries",
    NodeQueryRefused "node.query_refused" "node cannot be queried from here",
    NodeAddressConflict "node.address_conflict" "another node answers at the advertised address",
    NodeAcceptFailed "node.accept_failed" "node cannot accept connections",
    NodeMembersFileFailed "node.members_file_failed" "members file cannot be written",
    NodeCertificate "node.certificate" "certificate of this node needs attention",
    SeedUnreachable "seed.unreachable" "seed is unreachable and is not a member",
    SeedFileFailed "seed.file_failed" "seeds file cannot be read",
    SeedLookupFailed "seed.lookup_failed" "seed lookup failed",
    MemberUnreachable "member.unreachable" "member is unreachable",
    MemberRemoteUnreachable "member.remote_unreachable" "member of another data centre is unreachable",
    MemberIsolated "member.isolated" "member cannot reach members that the others reach",
    MemberDowned "member.downed" "member was downed and has not returned",
    MemberMissing "member.missing" "former member has not returned",
    MemberJoinRefused "member.join_refused" "node is not allowed to join",
    MemberNotUp "member.not_up" "member is not up yet",
    MemberNotDialable "member.not_dialable" "member does not answer at its advertised address",
    MemberProbation "member.probation" "nodes of a host crash soon after joining",
    DataCentreUnreachable "data_centre.unreachable" "data centre is unreachable",
    ClusterSeparate "cluster.separate" "another cluster of this system exists",
    ClusterKeptApart "cluster.kept_apart" "clusters are configured not to merge",
    ClusterFormationBlocked "cluster.formation_blocked" "node cannot form a cluster",
    ClusterBelowMinimum "cluster.below_minimum" "cluster has fewer members than its minimum",
    ClusterUnexpectedSize "cluster.unexpected_size" "number of members differs from the expected number",
    ClusterFragile "cluster.fragile" "losing one member would down the whole cluster",
    ClusterLeaseUnavailable "cluster.lease_unavailable" "cluster lease cannot be renewed",
    ClusterLeaseConflict "cluster.lease_conflict" "another cluster holds the cluster lease",
    ClusterTieUnresolved "cluster.tie_unresolved" "cluster is split evenly, and the lease is unavailable",
    FailoverNoLease "failover.no_lease" "singletons and entities are suspended, because this node has no lease",
    HandshakeRefused "handshake.refused" "handshake was refused",
    MessageSchemaMismatch "message.schema_mismatch" "message has different fields on different nodes",
    ActorPanicked "actor.panicked" "actor panicked and was not replaced",
    ActorUnresponsive "actor.unresponsive" "actor does not answer",
    ActorBusy "actor.busy" "message handler has not returned",
    SingletonNotRunning "singleton.not_running" "singleton is not running",
    SingletonWaiting "singleton.waiting" "singleton is waiting to start",
    SingletonNoHost "singleton.no_host" "no member can host the singleton",
    SingletonHostUnreachable "singleton.host_unreachable" "host of the singleton is unreachable",
    SingletonSuspended "singleton.suspended" "singleton is suspended on this node",
    SingletonStartFailed "singleton.start_failed" "singleton failed to start",
    SingletonStoppedEarly "singleton.stopped_early" "singleton stopped right after starting",
    SingletonLeaseFailed "singleton.lease_failed" "singleton cannot get or renew its lease",
    EntityShardsUnassigned "entity.shards_unassigned" "entity shards have no owner",
    EntityShardsWaiting "entity.shards_waiting" "entity shards are waiting to be assigned",
    EntityShardsUnreachable "entity.shards_unreachable" "entity shards are on unreachable members",
    EntitySuspended "entity.suspended" "entities are suspended on this node",
    EntityNoHost "entity.no_host" "no member hosts this kind of entities",
    EntityHostMismatch "entity.host_mismatch" "entity host is configured differently from the others",
    EntityStoreConflict "entity.store_conflict" "another cluster uses the entity store",
    EntityStoreUnreachable "entity.store_unreachable" "entity store is unreachable",
    EntityStateFailed "entity.state_failed" "entity state cannot be encoded or decoded",
    EntityPanicked "entity.panicked" "entities are panicking",
    EntityRestarting "entity.restarting" "remembered entities are being restarted",
    EntityUnresponsive "entity.unresponsive" "entity does not answer",
    EntityMessagesParked "entity.messages_parked" "stored messages are parked",
    EntityMessagesOverdue "entity.messages_overdue" "stored messages are overdue",
    EntityClockSkew "entity.clock_skew" "timed messages are suspended because of clock skew",
    StoreWriteFailed "store.write_failed" "store cannot be written",
    JournalFollowerStalled "journal.follower_stalled" "journal follower is stalled",
    JournalMemberFailing "journal.member_failing" "group member fails every journal record",
    JournalRecordsParked "journal.records_parked" "journal records are parked",
    JournalSyncFailed "journal.sync_failed" "journal sync failed",
    LinkDns "link.dns" "host name cannot be resolved",
    LinkConnect "link.connect" "connection cannot be established",
    LinkTimeout "link.timeout" "connection timed out",
    LinkClosed "link.closed" "connection was closed",
    LinkRefused "link.refused" "peer refused the connection",
    LinkQuarantined "link.quarantined" "peer is running but quarantined",
    LinkOutdatedPeer "link.outdated_peer" "peer runs a version that is too old",
    LinkNoTransport "link.no_transport" "no transport is configured for the scheme",
    LinkFailed "link.failed" "connection failed",
    TlsMismatch "tls.mismatch" "only one side uses TLS",
    TlsPeerCertificate "tls.peer_certificate" "certificate of the peer is rejected",
    TlsOwnCertificate "tls.own_certificate" "peer rejects the certificate of this node",
    TlsCertificateExpired "tls.certificate_expired" "certificate has expired or is not valid yet",
    TlsNameMismatch "tls.name_mismatch" "certificate does not name the host of its node",
    AuthFailed "auth.failed" "authentication failed",
    AuthSecretMismatch "auth.secret_mismatch" "nodes have different optional shared secrets",
    Truncated "truncated" "further diagnostics were omitted",
    MessageUndecodable "message.undecodable" "replies cannot be decoded",
    EntityMessagesFailing "entity.messages_failing" "stored messages cannot be delivered",
    EntitySchedulesDiffer "entity.schedules_differ" "entity hosts declare different schedules",
    EntityOtherSystem "entity.other_system" "entity store belongs to another system",
    EntityTasksSaturated "entity.tasks_saturated" "tasks are waiting for capacity",
    EntityIndexIncomplete "entity.index_incomplete" "entity index is incomplete",
    EntityStateLarge "entity.state_large" "entity state is large",
    MessageUnreadable "message.unreadable" "snapshot is not stored, because its own type cannot decode it",
    EntityIndexStale "entity.index_stale" "entity index is unavailable until it is rebuilt",
    MessageFieldsDropped "message.fields_dropped" "fold stores no snapshots, because records have fields that this build does not know",
    EntityRebalanceDelayed "entity.rebalance_delayed" "rebalancing of entity shards is delayed",
    MessageInternalTooLarge "message.internal_too_large" "internal message exceeds the limit of a peer",
    StoreUpkeepFailed "store.upkeep_failed" "background maintenance of the store failed",
    ActorRestarting "actor.restarting" "actor restarts repeatedly",
    ActorOverloaded "actor.overloaded" "actor is overloaded, and refuses asks",
    EntityOverloaded "entity.overloaded" "entity receives more messages than it can handle",
}

impl Code {
    /// Returns whether one side of a link has rejected the other side's credentials.
    #[must_use]
    pub fn is_authentication(self) -> bool {
        matches!(
            self,
            Self::NodeCertificate
                | Self::TlsPeerCertificate
                | Self::TlsOwnCertificate
                | Self::TlsCertificateExpired
                | Self::TlsNameMismatch
                | Self::AuthFailed
        )
    }

    /// Returns whether the code reports an absent node. For a while after a crash, different
    /// members can report the same node with different absence codes.
    #[must_use]
    pub fn is_absence(self) -> bool {
        matches!(
            self,
            Self::MemberUnreachable
                | Self::MemberRemoteUnreachable
                | Self::MemberIsolated
                | Self::MemberDowned
                | Self::MemberMissing
                | Self::NodeNoAnswer
                | Self::SeedUnreachable
        )
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// A code that only a newer version knows becomes [`Code::Unknown`].
impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Ok(Self::ALL.iter().copied().find(|code| code.as_str() == name).unwrap_or_default())
    }
}
