//! The public names of the crate root, nodes, transports and adapters.

/// `tellwire`.
mod root {
    use tellwire::{
        ActorPath, Address, AssociationState, BoxError, Endpoint, Node, NodeBuilder, RemoteMessage,
        RemoteRef, Settings, SharedSecret, Store, StoreError, Terminated, Uid, UniqueAddress,
        async_trait, remote_messages,
    };

    importable! { AssociationState: Idle, Dialing, Handshaking, Up, Draining, Backoff, Quarantined }
    fields! { SharedSecret: is_optional, .. }
    associated! { SharedSecret: codes, fault, optional, proved }
}

/// `tellwire::adapter`.
mod adapter {
    use tellwire::adapter::{EntitiesOf, Passed, Resident, actix, entities, kameo, ractor, tower};
}

/// `tellwire::adapter::actix`.
mod adapter_actix {
    use tellwire::adapter::actix::{ActixActor, actix, watch};
}

/// `tellwire::adapter::kameo`.
mod adapter_kameo {
    use tellwire::adapter::kameo::{KameoActor, RemoteReply, kameo, link};
}

/// `tellwire::adapter::ractor`.
mod adapter_ractor {
    use tellwire::adapter::ractor::{RactorActor, Received, ractor, supervise};

    associated! { Received<String>: into_inner }
}

/// `tellwire::adapter::tower`.
mod adapter_tower {
    use tellwire::adapter::tower::{TowerActor, tower};
}

/// `tellwire::kubernetes`.
mod kubernetes {
    use tellwire::kubernetes::{Api, ConfigError, Pods};

    associated! { Api: in_cluster, leases, pods, protect_oldest }
    importable! { ConfigError: NotInPod, NoServiceAccount, Url, Namespace, File }
    associated! { Pods: scheme }
}

/// `tellwire::lease`.
mod lease {
    use tellwire::lease::{Attempt, Lease, LeaseError, Taken};

    importable! { Attempt: Decided, Expired }
    importable! { Taken: Yours, Others }
}

/// `tellwire::node`.
mod node {
    use tellwire::node::{
        Actor, ActorBuilder, ActorEnd, ActorFn, AskError, AssociationSnapshot, Cluster, Context,
        DeadLetterStream, DeliverError, Delivery, Directory, EffectError, Encoded, Entity,
        EntityId, Envelope, EventStream, Fallible, GossipError, GossipSink, Handles, InboundTell,
        Inbox, LocalActor, Mailbox, MailboxSender, Node, NodeBuilder, Observed, Outcome, Peers,
        Queued, Received, Refused, RegisterError, Registration, RemoteMessageSink, RemoteRef,
        ReplyError, ReplyTo, ResolveError, Room, RoundTrips, SeedError, SettingError,
        ShutdownReport, StartError, StatefulFn, Stats, Takes, TellError, TraceParent, TryActor,
        TypedRef, UnansweredAsks, VariableError, WeakNode, WhenFull, bounded,
    };

    fields! { ActorEnd: path, has_panicked, .. }
    importable! { AskError:
        Tell, TooManyAsks, Timeout, Failed, Unreached, ActorFailed, Reply, SelfAsk,
    }
    associated! { AskError: may_have_run, may_have_succeeded }
    fields! { AssociationSnapshot:
        address, peer, peer_names, state, up_since, activations, sent, received, refused, lost,
        queued_frames, queued_bytes, held, waiting_asks, round_trip, last_failure, reply_overflow,
        ..,
    }
    associated! { AssociationSnapshot: queued }
    associated! { Cluster:
        down, down_with_warnings, explain, leader, leave, members, phase, self_member, state,
        subscribe, when_stopped, when_up,
    }
    associated! { Context:
        cancel_reminder, cancel_task, cancel_timer, cancelled, entity, forget, group, is_ask,
        is_cancelled, lease_gate, now, outcome_encoded, path, post_encoded, request_encoded,
        resolve_entity, rows_encoded, sender, set_index_values, set_reminder_encoded,
        start_task_encoded, stop, stored, take_reply, task_ids, trace_parent, unwatch,
        unwatch_entity,
    }
    associated! { DeadLetterStream: next }
    fields! { DeliverError: reason, detail, .. }
    associated! { DeliverError: new }
    fields! { Delivery<String>: message, envelope, .. }
    associated! { Delivery<String>: new }
    associated! { Directory: contains, is_empty, len }
    importable! { EffectError:
        NotPersistent, NoJournal, JournalDeleted, NotAccepted, OtherStore, Kind, Key, Name,
        TooLarge, TooMany, Encode, NoOutcome, Decode, Undecodable, UnknownCollection, RowId,
        RowIdType, RowDecode, RowRead,
    }
    fields! { Encoded: wire_name, payload, .. }
    associated! { Encoded: to_json }
    fields! { Entity: kind, key, number, .. }
    fields! { Envelope: sender, reply, .. }
    associated! { Envelope: trace_parent }
    associated! { EventStream: next }
    importable! { GossipError: Resolve, Full, TooLarge, Own }
    fields! { InboundTell:
        target, wire_name, payload, sender, reply, trace_parent, peer, peer_names, ..,
    }
    associated! { Inbox<String>: recv }
    associated! { LocalActor: path, stop, stopped }
    associated! { Node:
        address, also_listens_on, associations, cluster, dead_letters, directory, downgrade, entity,
        events, find_encoded, gossip, group, groups, listens_on, open, page_address, quarantine,
        registry, reply_stream_encoded, run_until_signal, shutdown, stats, store, unique_address,
    }
    associated! { NodeBuilder:
        admin, allow_plaintext, client, closed, cluster_settings, codecs, compress,
        dashboard_states, encrypted_only, from_env, metrics, offset_store, positions, preset,
        profile, registry, replies_in_any_format, replies_in_json, require, setting, settings,
        single_node, standalone, start, start_in, wall_clock,
    }
    importable! { Observed: Item, Missed }
    importable! { Peers: Any, Members, Authenticated, Local, Trusted, Named, Nobody }
    fields! { Queued: bytes, frames, .. }
    fields! { Received: codec, manifest, payload, .. }
    associated! { Received: wire_name }
    importable! { Refused: Full, Gone, Overflow }
    associated! { Refused<String>: into_parts }
    importable! { RegisterError:
        Path, NotLocal, Taken, Ended, AcceptsNothing, AcceptedTwice, Sink, Stopped,
    }
    associated! { Registration: only_from, register, when_full }
    associated! { RemoteRef:
        ask_encoded, ask_stream_encoded, path, send_encoded, sent_by, tell_encoded, watch,
    }
    importable! { ReplyError: Nobody, Resolve, Tell, TooManyStreams }
    associated! { ReplyTo:
        accepts, cancelled, confirm, fail, is_cancelled, is_expired, is_journal_delivery,
        is_of_record, reply_encoded, takes, wait,
    }
    importable! { ResolveError: Path, UnknownScheme, OtherSystem, TooManyPeers, Own, Stopped }
    fields! { RoundTrips: within, count, total, .. }
    importable! { SeedError: Address, OtherSystem, UnknownScheme, TooMany, File, Source }
    fields! { SettingError: path, why, .. }
    fields! { ShutdownReport: unhandled, unflushed, in_time, has_left, .. }
    associated! { ShutdownReport: is_clean, is_whole }
    importable! { StartError:
        NoEndpoint, ClientListens, Address, UnknownScheme, DuplicateScheme, NotDialable, Plaintext,
        Unencrypted, Settings, Secret, Lease, Cluster, Profile, Seed, Join, NoMembership, Registry,
        Register, Transport, Page, NoRuntime, Exclusive, Database,
    }
    fields! { Stats:
        tells_sent, replies_sent, tells_received, replies_received, delivered, gossip_received,
        gossip_dropped, possibly_lost, dead_letters, refused_by_peers, unanswered_asks,
        handshakes_refused, unknown_frames, fenced_links, bytes_received, bytes_sent, round_trips,
        roster_refused, evictions, suspended, ..,
    }
    associated! { Stats: dead_letters_for, dead_letters_total }
    importable! { TellError:
        Full, TooLarge, Codec, UnknownToPeer, SchemaMismatch, OtherFormats, WireName, TooManyNames,
        Stopped,
    }
    associated! { TraceParent: make_parent_of, parse, state }
    associated! { TypedRef<String>: path, untyped }
    fields! { UnansweredAsks: late, given_up, actor_failed, failed, .. }
    fields! { VariableError: name, why, .. }
    associated! { WeakNode: upgrade }
    importable! { WhenFull: HoldBack, Refuse }
}

/// `tellwire::node::cluster`.
mod node_cluster {
    use tellwire::node::cluster::{
        ChangeRefused, Cluster, ClusterUpdate, ClusterUpdates, JoinError, NoMembership, UpError,
    };

    importable! { ChangeRefused: Request, NoMembership }
    importable! { ClusterUpdate: Snapshot, Event }
    associated! { ClusterUpdates: next }
    importable! { JoinError: Seed, Refused, NoMembership }
    importable! { UpError: Refused, Misfit, Ended, NoMembership }
}

/// `tellwire::prelude`.
mod prelude {
    use tellwire::prelude::{
        Actor, ActorPath, Address, AskError, Bincode, BoxError, Cluster, ClusterEvent,
        ClusterUpdate, Context, Journal, Mailbox, MemberStatus, Node, PersistentEntity,
        RemoteMessage, RemoteRef, RouteAskError, Schedule, ShutdownReport, Store, TellError,
        remote_messages,
    };
}

/// `tellwire::seeds`.
mod seeds {
    use tellwire::seeds::{Seeds, SeedsError, Srv};

    associated! { Srv: at }
}

/// `tellwire::time`.
mod time {
    use tellwire::time::{Schedule, ScheduleError};

    associated! { Schedule: after, at, cron, every, occurrences }
    importable! { ScheduleError: Syntax, Zone, Never }
}

/// `tellwire::transport`.
mod transport {
    use tellwire::transport::{
        Identity, IdentityError, InProcessNetwork, InProcessSettings, Link, LinkError,
        LinkErrorKind, Listener, MayBe, PeerNames, Privacy, Quic, TcpSettings, TcpTransport, Tls,
        Transport, TransportError, UnixSockets,
    };

    associated! { Identity: reload }
    importable! { IdentityError:
        Unreadable, Missing, Encrypted, UselessKey, UselessCertificate, Damaged, Useless, Unfitting,
    }
    associated! { InProcessNetwork: new, with_settings }
    fields! { InProcessSettings: pipe_capacity, accept_backlog, .. }
    associated! { Link:
        at_host, is_local, peer_names, remote, split, take_bulk_stream, with_peer_names,
    }
    importable! { MayBe: Named, Anybody }
    associated! { PeerNames: cover, list, prove }
    importable! { Privacy: Local, Encrypted, Plaintext }
    associated! { Quic: new }
    fields! { TcpSettings:
        send_buffer, unsent, receive_buffer, keepalive, user_timeout, accept_backlog,
        connect_timeout, ..,
    }
    associated! { TcpTransport: new, with_settings }
    associated! { Tls: allow_anonymous_clients, allow_tls_1_2, new, tcp_settings }
    importable! { TransportError:
        AddressInUse, Bind, Unresolvable, Unreachable, Accept, Closed, WrongScheme,
    }
    associated! { TransportError: check_scheme }
    associated! { UnixSockets: mode }
}

/// `tellwire::transport::in_process`.
mod transport_in_process {
    use tellwire::transport::in_process::{InProcessNetwork, InProcessSettings};
}

/// `tellwire::transport::quic`.
mod transport_quic {
    use tellwire::transport::quic::Quic;
}

/// `tellwire::transport::tcp`.
mod transport_tcp {
    use tellwire::transport::tcp::{TcpSettings, TcpTransport};
}

/// `tellwire::transport::tls`.
mod transport_tls {
    use tellwire::transport::tls::{Identity, IdentityError, Tls};
}

/// `tellwire::transport::unix`.
mod transport_unix {
    use tellwire::transport::unix::UnixSockets;
}
