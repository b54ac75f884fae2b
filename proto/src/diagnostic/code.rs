//! Stable diagnostic codes.
//!
//! The tables of `docs/operations/troubleshooting.md` are generated from this file. The doc comment
//! of a code has two paragraphs: the cause, and the remedy. A comment that starts with `Section:`
//! starts a table. A quoted heading, followed by "in" and the path of its page, becomes a link.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! codes {
    ($($(#[$docs:meta])+ $variant:ident $name:literal $title:literal,)+) => {
        /// Identifies a kind of problem. The name and meaning of a code are stable across releases.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Code {
            /// `unknown`: a problem that a node of another version has reported.
            ///
            /// A node with a newer version of tellwire reports a problem whose code this version
            /// does not know. Such a line may repeat the cause of another line.
            ///
            /// Remedy: Read the message.
            #[default]
            Unknown,
            $(
                #[doc = concat!(" `", $name, "`: ", $title, ".")]
                #[doc = ""]
                $(#[$docs])+
                $variant,
            )+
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
    // Section: Joining

    /// The first seed is not running, the seed lists differ in order, a seed is `standalone()`, or
    /// the node reaches only some members.
    ///
    /// Remedy: Start the first seed, repair the network, or form the cluster manually. See "The
    /// cluster does not form after an outage" in `docs/operations/troubleshooting.md`.
    NodeNotJoined "node.not_joined" "node has not joined a cluster",

    /// The node is not open yet, is not `Up` yet, or is rejoining.
    ///
    /// Remedy: Call `open()`, or wait.
    NodeNotReady "node.not_ready" "node is not ready",

    /// The node was told to leave, or was downed and `cluster.when_downed` keeps it out.
    ///
    /// Remedy: Restart the node.
    NodeStaysOut "node.stays_out" "node stays out of the cluster until it is restarted",

    /// Settings that must match differ, this incarnation was removed, or the cluster has 4,096
    /// members.
    ///
    /// Remedy: Correct the setting, which `explain` on a member shows, and restart. See "Settings
    /// that must match" in `docs/reference/cluster.md`.
    MemberJoinRefused "member.join_refused" "node is not allowed to join",

    /// The member has just joined, the cluster is below `minimum.members`, or the leader of another
    /// data centre has to promote the member.
    ///
    /// Remedy: Wait a few seconds, or start more nodes.
    MemberNotUp "member.not_up" "member is not up yet",

    /// Nodes of this host crash soon after joining.
    ///
    /// Remedy: Fix the crash; the next node is admitted once it has run for a while.
    MemberProbation "member.probation" "nodes of a host crash soon after joining",

    /// A member runs, but cannot be dialled at its advertised address; or the named node cannot
    /// dial several members.
    ///
    /// Remedy: Correct `advertise`, or the firewall.
    MemberNotDialable "member.not_dialable" "member does not answer at its advertised address",

    /// Another node answers at this node's advertised address.
    ///
    /// Remedy: Give each node its own address.
    NodeAddressConflict "node.address_conflict" "another node answers at the advertised address",

    /// A node that would form a cluster cannot get the lease, shares its address, is refused by the
    /// other seeds, or has an outdated seed; or a cluster waits for its earlier voters.
    ///
    /// Remedy: Fix the named cause. After a crash of all members, wait for the lease to expire.
    ClusterFormationBlocked "cluster.formation_blocked" "node cannot form a cluster",

    /// The seeds file is unreadable or invalid; the previous seeds stay in use.
    ///
    /// Remedy: Correct the file.
    SeedFileFailed "seed.file_failed" "seeds file cannot be read",

    /// The source of seeds failed, or found none.
    ///
    /// Remedy: Check DNS, the pod selector and its permission, or the custom source. See "Errors
    /// from the API server" in `docs/reference/cluster.md`.
    SeedLookupFailed "seed.lookup_failed" "seed lookup failed",

    /// A write of the members file has failed or has not ended after 3 s, so the node does not
    /// vote, and singletons and entities may wait.
    ///
    /// Remedy: Check the disk and the permissions.
    NodeMembersFileFailed "node.members_file_failed" "members file cannot be written",

    /// The node cannot accept connections, usually for lack of file descriptors.
    ///
    /// Remedy: Raise `ulimit -n`.
    NodeAcceptFailed "node.accept_failed" "node cannot accept connections",

    // Section: Connections
    // The `link.…` and `tls.…` codes and `auth.failed` are the `cause` of `handshake.refused`, and
    // of an unreachable member or seed.

    /// This node or its peer has refused a handshake, for a reason that needs action.
    ///
    /// Remedy: Look up the code in the `cause`.
    HandshakeRefused "handshake.refused" "handshake was refused",

    /// The host name has no address.
    ///
    /// Remedy: Correct the name, or the DNS record.
    LinkDns "link.dns" "host name cannot be resolved",

    /// Nothing listens at the address, or there is no route.
    ///
    /// Remedy: Start the node, or check the port and the firewall.
    LinkConnect "link.connect" "connection cannot be established",

    /// Packets are dropped, or the peer is paused. A handshake that starts and then times out
    /// suggests an MTU problem.
    ///
    /// Remedy: Check the firewall. Lower the interface MTU, or allow ICMP.
    LinkTimeout "link.timeout" "connection timed out",

    /// The peer closed the connection.
    ///
    /// Remedy: See the peer's log.
    LinkClosed "link.closed" "connection was closed",

    /// The nodes have different system names or protocol versions, an address is used twice, or the
    /// peer has too many peers.
    ///
    /// Remedy: The message says which. Use the same name in `Node::builder`, give each node its own
    /// address, or raise `inbound.max_peers` and `ulimit -n`.
    LinkRefused "link.refused" "peer refused the connection",

    /// The peer was downed, and is still running.
    ///
    /// Remedy: Run `explain` on the peer.
    LinkQuarantined "link.quarantined" "peer is running but quarantined",

    /// The peer runs a version older than `06f4296f`. The peer itself reports "no common protocol
    /// version".
    ///
    /// Remedy: Upgrade all nodes to `06f4296f` first, or stop all nodes. See "Upgrading tellwire"
    /// in `docs/operations/upgrading.md`.
    LinkOutdatedPeer "link.outdated_peer" "peer runs a version that is too old",

    /// This node has no transport for the peer's scheme.
    ///
    /// Remedy: Add the transport; a client uses its first.
    LinkNoTransport "link.no_transport" "no transport is configured for the scheme",

    /// The peer speaks another protocol, or plaintext is not allowed.
    ///
    /// Remedy: Use the peer's `tls://` address, or call `allow_plaintext()`. Ignore port scanners.
    LinkFailed "link.failed" "connection failed",

    /// The shared secrets differ, only one node has a secret, or a node on loopback belongs to
    /// another user.
    ///
    /// Remedy: Compare the files. A single node missed in a rotation can keep out all updated
    /// nodes. See "The user's secret" in `docs/guides/security.md`.
    AuthFailed "auth.failed" "authentication failed",

    /// Only one side uses TLS.
    ///
    /// Remedy: Use the scheme on which the peer listens.
    TlsMismatch "tls.mismatch" "only one side uses TLS",

    /// The peer's certificate has an unknown CA, a weak key or signature, or the wrong extended key
    /// usage.
    ///
    /// Remedy: Distribute the same `ca.pem`. Sign nodes for `serverAuth` and `clientAuth`, and
    /// clients for `clientAuth` only.
    TlsPeerCertificate "tls.peer_certificate" "certificate of the peer is rejected",

    /// The peer rejects this node's certificate.
    ///
    /// Remedy: Read the peer's log, and apply the remedy of `tls.peer_certificate`.
    TlsOwnCertificate "tls.own_certificate" "peer rejects the certificate of this node",

    /// A certificate has expired or is not valid yet, or a clock is wrong.
    ///
    /// Remedy: Renew the certificate, or set the clock.
    TlsCertificateExpired "tls.certificate_expired" "certificate has expired or is not valid yet",

    /// The certificate does not name the advertised host, or a client claims another node's
    /// address.
    ///
    /// Remedy: Advertise a listed name, reissue the certificate, or stop the client.
    TlsNameMismatch "tls.name_mismatch" "certificate does not name the host of its node",

    // Section: Certificates, secrets and message types

    /// This node's certificate expires soon or would be refused, or its changed files are unusable.
    ///
    /// Remedy: Renew the certificate.
    NodeCertificate "node.certificate" "certificate of this node needs attention",

    /// Two nodes have different secrets, and are linked only because the secrets are optional.
    ///
    /// Remedy: Finish the rotation before you require the secret. See "Introducing or rotating a
    /// shared secret" in `docs/operations/upgrading.md`.
    AuthSecretMismatch "auth.secret_mismatch" "nodes have different optional shared secrets",

    /// Two nodes define a message type differently.
    ///
    /// Remedy: Declare `evolve`, or add a version. See "Changing a type" in
    /// `docs/guides/messages.md`.
    MessageSchemaMismatch "message.schema_mismatch" "message has different fields on different nodes",

    /// An entry of a group, of shared state or of another service is larger than a peer's
    /// `inbound.max_message`.
    ///
    /// Remedy: Raise `inbound.max_message` on both named nodes, or give the kind fewer shards.
    MessageInternalTooLarge "message.internal_too_large" "internal message exceeds the limit of a peer",

    /// This node cannot decode the replies of a peer.
    ///
    /// Remedy: Check the reply type of the ask, and how the type has changed. See "Changing a type"
    /// in `docs/guides/messages.md`.
    MessageUndecodable "message.undecodable" "replies cannot be decoded",

    /// A fold stores no new snapshot, because its state cannot be decoded.
    ///
    /// Remedy: Fix the type or the value that the detail names. See "Values that cannot be decoded"
    /// in `docs/reference/entities.md`.
    MessageUnreadable "message.unreadable" "snapshot is not stored, because its own type cannot decode it",

    /// A fold stores no snapshots, because it has read records with unknown fields or variants.
    ///
    /// Remedy: Deploy the build that knows the fields, or list removed fields in `ignore`. See
    /// "Changing a type" in `docs/guides/messages.md`.
    MessageFieldsDropped "message.fields_dropped" "fold stores no snapshots, because records have fields that this build does not know",

    // Section: Members

    /// A member has crashed or is cut off. A flapping network or a crash loop postpones the downing
    /// decision, and meanwhile no member can leave.
    ///
    /// Remedy: Wait for downing. If the problem persists, repair the link or stop the affected
    /// nodes.
    MemberUnreachable "member.unreachable" "member is unreachable",

    /// One member cannot reach members that all others reach.
    ///
    /// Remedy: Check that member's network and CPU.
    MemberIsolated "member.isolated" "member cannot reach members that the others reach",

    /// A member was downed and has not returned.
    ///
    /// Remedy: Restart the member.
    MemberDowned "member.downed" "member was downed and has not returned",

    /// A former member has not returned since the cluster formed again.
    ///
    /// Remedy: Start the member, or wait until the report ends.
    MemberMissing "member.missing" "former member has not returned",

    /// A member of another data centre is unreachable; this data centre does not down it.
    ///
    /// Remedy: Repair the network.
    MemberRemoteUnreachable "member.remote_unreachable" "member of another data centre is unreachable",

    /// A data centre is lost, and is never downed automatically.
    ///
    /// Remedy: Repair the network, or down its members. See "Data centres" in
    /// `docs/reference/cluster.md`.
    DataCentreUnreachable "data_centre.unreachable" "data centre is unreachable",

    /// A node has not answered `explain` or the dashboard.
    ///
    /// Remedy: Check the process; a crashed member becomes `member.unreachable` within seconds.
    NodeNoAnswer "node.no_answer" "node does not answer queries",

    /// The node does not accept queries from this command, or the command does not trust its
    /// certificate.
    ///
    /// Remedy: Check `.admin(…)`, `--ca` and `--allow`.
    NodeQueryRefused "node.query_refused" "node cannot be queried from here",

    /// The process was suspended or starved of CPU.
    ///
    /// Remedy: Allocate more CPU, and do not block the runtime.
    NodePaused "node.paused" "process was paused, and its membership is unconfirmed",

    /// The node is handing over its work while members are unreachable.
    ///
    /// Remedy: Wait for up to `cluster.leave_timeout`.
    NodeExiting "node.exiting" "node is handing over its work while members are unreachable",

    /// The number of members that are up differs from `--expect`.
    ///
    /// Remedy: Run `explain` on the missing node.
    ClusterUnexpectedSize "cluster.unexpected_size" "number of members differs from the expected number",

    /// A restarted member would not come up, because the cluster is below `minimum.members`.
    ///
    /// Remedy: Start more nodes.
    ClusterBelowMinimum "cluster.below_minimum" "cluster has fewer members than its minimum",

    /// With the current members, the downing strategy would down all members if one is lost.
    ///
    /// Remedy: Change the number of members, or choose another strategy. See "Downing strategies"
    /// in `docs/reference/cluster.md`.
    ClusterFragile "cluster.fragile" "losing one member would down the whole cluster",

    /// A member cannot renew the cluster's lease.
    ///
    /// Remedy: Restore the lease backend.
    ClusterLeaseUnavailable "cluster.lease_unavailable" "cluster lease cannot be renewed",

    /// The cluster is split evenly, and the lease that breaks the tie is unavailable.
    ///
    /// Remedy: Restore the lease backend, or repair the network.
    ClusterTieUnresolved "cluster.tie_unresolved" "cluster is split evenly, and the lease is unavailable",

    /// The node's singletons and entities are suspended, because the node reaches no majority of
    /// the roster, or the cluster cannot renew its leases in the database or other lease backend.
    ///
    /// Remedy: Repair the network, restart the missing members, or restore the database or other
    /// lease backend. See "How it works" in `docs/guides/failover.md`, and "The cluster's lease" in
    /// `docs/reference/cluster.md`.
    FailoverNoLease "failover.no_lease" "singletons and entities are suspended, because this node has no lease",

    // Section: Separate clusters

    /// Neither cluster has a seed or former member in the other, or their settings differ.
    ///
    /// Remedy: Run `tellwire join` on a member, with an address in the other cluster. If the
    /// settings differ, stop all nodes of the unwanted cluster and correct them first.
    ClusterSeparate "cluster.separate" "another cluster of this system exists",

    /// `Islands::KeepApart` is set.
    ///
    /// Remedy: Stop all nodes of the unwanted cluster, then restart them.
    ClusterKeptApart "cluster.kept_apart" "clusters are configured not to merge",

    /// A seed that never was a member does not answer or refuses the handshake, and may be in
    /// another cluster.
    ///
    /// Remedy: Fix the named cause, such as a different secret; or remove the seed from the list.
    SeedUnreachable "seed.unreachable" "seed is unreachable and is not a member",

    /// Another cluster holds the lease.
    ///
    /// Remedy: Stop one of the clusters.
    ClusterLeaseConflict "cluster.lease_conflict" "another cluster holds the cluster lease",

    // Section: Actors and singletons

    /// Asks to an actor time out, or its queue has not moved for 30 s.
    ///
    /// Remedy: Look for a handler that blocks or awaits indefinitely.
    ActorUnresponsive "actor.unresponsive" "actor does not answer",

    /// The actor's own node has seen the stalled queue. This code is the `cause` of
    /// `actor.unresponsive` or `entity.unresponsive`.
    ///
    /// Remedy: Look for a handler that blocks or awaits indefinitely.
    ActorBusy "actor.busy" "message handler has not returned",

    /// An actor panicked and did not restart, and no actor has taken its path.
    ///
    /// Remedy: Fix the handler; the log has the panic. Consider letting the actor restart. See
    /// "Restarts" in `docs/guides/actors.md`.
    ActorPanicked "actor.panicked" "actor panicked and was not replaced",

    /// An actor has shed asks within the last minute.
    ///
    /// Remedy: Make the handler faster, or slow the senders down. See "Overload" in
    /// `docs/guides/actors.md`.
    ActorOverloaded "actor.overloaded" "actor is overloaded, and refuses asks",

    /// An actor has restarted repeatedly, most recently within the last minute, and loses its state
    /// each time.
    ///
    /// Remedy: Fix the handler, the factory or `on_start`; the log has the panic or the error. See
    /// "Restarts" in `docs/guides/actors.md`.
    ActorRestarting "actor.restarting" "actor restarts repeatedly",

    /// This node does not know where the singleton runs.
    ///
    /// Remedy: Wait; `tellwire explain` also asks the hosts.
    SingletonNotRunning "singleton.not_running" "singleton is not running",

    /// The singleton is starting or moving, a former or unreachable member may still run it, or the
    /// cluster's first roster waits for a member.
    ///
    /// Remedy: Wait for the handover or for downing, or run `explain` on the named member.
    SingletonWaiting "singleton.waiting" "singleton is waiting to start",

    /// The singleton runs on a member that this node cannot reach.
    ///
    /// Remedy: Repair the network.
    SingletonHostUnreachable "singleton.host_unreachable" "host of the singleton is unreachable",

    /// No member has the required role.
    ///
    /// Remedy: Start such a member.
    SingletonNoHost "singleton.no_host" "no member can host the singleton",

    /// This node may be downed, is leaving, or lacks the lease; or the cluster was formed without a
    /// members file.
    ///
    /// Remedy: Wait for downing, restore the lease backend, or restart the named node with a
    /// members file. See "Forming a cluster" in `docs/reference/cluster.md`.
    SingletonSuspended "singleton.suspended" "singleton is suspended on this node",

    /// The factory failed; the node retries every second.
    ///
    /// Remedy: Fix the error in the log.
    SingletonStartFailed "singleton.start_failed" "singleton failed to start",

    /// The actor stopped within a second; the node retries every second.
    ///
    /// Remedy: Fix the error in the log.
    SingletonStoppedEarly "singleton.stopped_early" "singleton stopped right after starting",

    /// The lease is unavailable, or another cluster holds it.
    ///
    /// Remedy: Restore the lease backend, or stop the other cluster.
    SingletonLeaseFailed "singleton.lease_failed" "singleton cannot get or renew its lease",

    // Section: Entities

    /// Asks to an entity time out, or its queue has not moved for 30 s.
    ///
    /// Remedy: Look for a handler that blocks or awaits indefinitely.
    EntityUnresponsive "entity.unresponsive" "entity does not answer",

    /// The named entity has shed asks within the last minute, or its queue is full or has grown for
    /// 30 s. Each node names up to five keys per kind.
    ///
    /// Remedy: Make the handler faster, use group commit, split the key, or slow the senders down.
    /// See "Overload" in `docs/guides/actors.md`, and "Group commit" in `docs/guides/entities.md`.
    EntityOverloaded "entity.overloaded" "entity receives more messages than it can handle",

    /// The entities do not run, for one of the causes of `singleton.suspended`.
    ///
    /// Remedy: Apply the remedy of `singleton.suspended`.
    EntitySuspended "entity.suspended" "entities are suspended on this node",

    /// Shards are on unreachable members, and their messages wait.
    ///
    /// Remedy: Wait for downing. A lost data centre is never downed automatically.
    EntityShardsUnreachable "entity.shards_unreachable" "entity shards are on unreachable members",

    /// The shards wait for a safety margin, for an unreachable member that may still own them, for
    /// a host to come up, or for their coordinator.
    ///
    /// Remedy: Wait; the detail says for what.
    EntityShardsWaiting "entity.shards_waiting" "entity shards are waiting to be assigned",

    /// The shards are moving, or this node does not know the reason.
    ///
    /// Remedy: Wait; `tellwire explain` also asks the hosts.
    EntityShardsUnassigned "entity.shards_unassigned" "entity shards have no owner",

    /// No member has started the kind, or none has the required role.
    ///
    /// Remedy: Start a host.
    EntityNoHost "entity.no_host" "no member hosts this kind of entities",

    /// A host has another number of shards or another store, or has a file and lacks `only_host`.
    /// The host runs no entities, and its store stays intact.
    ///
    /// Remedy: Use the same `shards` and the same database everywhere. To return to a refused
    /// store, stop the hosts of both stores, and run `tellwire store reclaim STORE KIND`. If a
    /// store is missing, mount its disk, correct its URL or restore it, or reclaim the new store to
    /// start empty.
    EntityHostMismatch "entity.host_mismatch" "entity host is configured differently from the others",

    /// Another cluster uses the store.
    ///
    /// Remedy: Stop the other cluster, or give each cluster its own database.
    EntityStoreConflict "entity.store_conflict" "another cluster uses the entity store",

    /// This host has lost its database connection, or the node with the file store is down or lacks
    /// the file.
    ///
    /// Remedy: Repair the connection, or start that node with its file.
    EntityStoreUnreachable "entity.store_unreachable" "entity store is unreachable",

    /// A state cannot be encoded or decoded, because its type changed incompatibly, or because a
    /// turn produced a value that does not decode or exceeds a limit.
    ///
    /// Remedy: Add the alias, default or option that the error names; roll back, and add a version;
    /// or fix the handler. See "Values that cannot be decoded" in `docs/reference/entities.md`,
    /// "Limits" in `docs/reference/entities.md`, and "Adding a version" in
    /// `docs/reference/messages.md`.
    EntityStateFailed "entity.state_failed" "entity state cannot be encoded or decoded",

    /// A handler or a factory has panicked within the last minute.
    ///
    /// Remedy: Fix the handler; the detail names the most recent key.
    EntityPanicked "entity.panicked" "entities are panicking",

    /// Remembered entities keep stopping, most recently within the last minute.
    ///
    /// Remedy: Fix the handler; the detail names the most recent key.
    EntityRestarting "entity.restarting" "remembered entities are being restarted",

    /// A reminder or a post has used up its attempts, or four hosts in a row have crashed while
    /// handling it.
    ///
    /// Remedy: Fix the handler, then retry or discard the message. See "Reminders and posts" in
    /// `docs/operations/troubleshooting.md`.
    EntityMessagesParked "entity.messages_parked" "stored messages are parked",

    /// A stored message cannot be decoded, or a recurring reminder waits for its entity to start or
    /// is paused after crashes.
    ///
    /// Remedy: Deploy a build that reads the stored version, or fix the handler. See "Deploying a
    /// new version of a stored type" in `docs/reference/messages.md`.
    EntityMessagesFailing "entity.messages_failing" "stored messages cannot be delivered",

    /// The hosts of a kind declare different schedules.
    ///
    /// Remedy: Finish the rollout, or declare the same schedules on every host.
    EntitySchedulesDiffer "entity.schedules_differ" "entity hosts declare different schedules",

    /// The database holds this kind for an actor system with another name.
    ///
    /// Remedy: Use another database or kind. To rename the system, stop it and run the statement in
    /// the message.
    EntityOtherSystem "entity.other_system" "entity store belongs to another system",

    /// A host is running `max_in_flight` tasks of a kind, and the oldest task has been due for more
    /// than a minute.
    ///
    /// Remedy: Check the system that the tasks call, raise `max_in_flight`, or add hosts. If one
    /// sender's backlog delays the others, set a limit per key. See "Limits per key" in
    /// `docs/guides/tasks.md`.
    EntityTasksSaturated "entity.tasks_saturated" "tasks are waiting for capacity",

    /// An index is being built, states were written by a host that lacks the index, or a state
    /// cannot be indexed.
    ///
    /// Remedy: Wait for the build, finish the deploy, or replace or delete the named state.
    EntityIndexIncomplete "entity.index_incomplete" "entity index is incomplete",

    /// Queries on the index fail, because its function has changed without a new name or is not
    /// pure.
    ///
    /// Remedy: Finish the deploy, after which the hosts rebuild the index. If it is stale again,
    /// make the function pure, and run `tellwire reindex KIND`.
    EntityIndexStale "entity.index_stale" "entity index is unavailable until it is rebuilt",

    /// A turn has written a state of more than 256 KiB.
    ///
    /// Remedy: Move what grows into a collection. See "Collections" in `docs/guides/entities.md`.
    EntityStateLarge "entity.state_large" "entity state is large",

    /// A member keeps joining or leaving, is unreachable or cannot drain, or the hosts run
    /// different versions.
    ///
    /// Remedy: Repair the named host, or finish the deploy.
    EntityRebalanceDelayed "entity.rebalance_delayed" "rebalancing of entity shards is delayed",

    /// A member has not confirmed that it has recorded the store of a kind, so the first commit in
    /// that store waits.
    ///
    /// Remedy: Restore the named member's connection, repair its members file, or down the member.
    EntityCommitDelayed "entity.commit_delayed" "first commit in an entity store waits for members",

    /// A reminder or a post has been due for more than 30 s. No member hosts the kind, its shard is
    /// unavailable, or its entity is stuck or overloaded.
    ///
    /// Remedy: Start a host, or resolve the other problems of the kind.
    EntityMessagesOverdue "entity.messages_overdue" "stored messages are overdue",

    /// The clocks of a host and of the database server differ by more than a minute. The host
    /// delivers new posts, but no timed messages.
    ///
    /// Remedy: Correct the wrong clock; delivery resumes within 5 s. See "Clocks" in
    /// `docs/guides/time.md`.
    EntityClockSkew "entity.clock_skew" "timed messages are suspended because of clock skew",

    // Section: Journals and stores

    /// The handler keeps failing or has not returned for 10 s (five minutes, if no further record
    /// waits), the follower is unreachable, or no node feeds it.
    ///
    /// Remedy: Fix the handler, or `forget` a follower that is permanently gone. See "tellwire
    /// forget" in `docs/reference/command-line.md`.
    JournalFollowerStalled "journal.follower_stalled" "journal follower is stalled",

    /// One worker of a group fails every record.
    ///
    /// Remedy: Fix or stop that worker.
    JournalMemberFailing "journal.member_failing" "group member fails every journal record",

    /// A follower has failed with records too often.
    ///
    /// Remedy: Fix the handler, then retry the parked records. See "Parked records" in
    /// `docs/guides/journals.md`.
    JournalRecordsParked "journal.records_parked" "journal records are parked",

    /// The last sync with a node has failed.
    ///
    /// Remedy: Sync again once the node is reachable.
    JournalSyncFailed "journal.sync_failed" "journal sync failed",

    /// The disk is full or failing, the file was moved, or the database is unavailable.
    ///
    /// Remedy: Free space or repair the disk, put the file back, or restore the database. See "Disk
    /// failures" in `docs/operations/deployment.md`, and "PostgreSQL" in
    /// `docs/reference/postgresql.md`.
    StoreWriteFailed "store.write_failed" "store cannot be written",

    /// A host cannot delete expired receipts, the rows of forgotten entities or unused indexes, or
    /// cannot look up the stored messages.
    ///
    /// Remedy: Resolve the error in the detail, such as a missing privilege; the host keeps
    /// retrying.
    StoreUpkeepFailed "store.upkeep_failed" "background maintenance of the store failed",

    // Section: Other codes

    /// A node has more than 256 problems with one code, or more than 16 lines would be shown for
    /// one code.
    ///
    /// Remedy: Resolve the listed problems first.
    Truncated "truncated" "further diagnostics were omitted",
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
