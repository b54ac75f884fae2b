//! The public names of `tellwire-proto`.

/// `tellwire_proto`.
mod root {
    use tellwire_proto::{__remote_message, __words, debug_in_words, remote_messages};
}

/// `tellwire_proto::__private`.
mod private {
    use tellwire_proto::__private::{
        Evolution, Linked, PartlyHashed, Said, Upgrade, Wordless, assert_manifest, concat, count,
        inventory, ranked,
    };
}

/// `tellwire_proto::address`.
mod address {
    use tellwire_proto::address::{
        Address, AddressError, Endpoint, Excerpt, NOWHERE, Uid, UniqueAddress, deserialize_text,
        tidy, with_scheme,
    };
}

/// `tellwire_proto::association`.
mod association {
    use tellwire_proto::association::{Action, Association, AssociationState, LinkId};

    importable! { Action:
        Dial, Greet, Transmit, Activate, Deactivate, Settle, Incarnation, Renewed, GiveUp, Flush,
        Close, Refused, Stopped,
    }
    associated! { Association:
        handle_control, handle_demand, handle_dial_error, handle_dial_failed, handle_dialled,
        handle_flushed, handle_heard, handle_hello, handle_link_error, handle_link_lost,
        handle_quarantine, handle_renewal, handle_settled, handle_settling, handle_stop,
        handle_timeout, handle_urge, has_drained, last_error, last_why, linked, new, new_link,
        poll_action, poll_timeout, state,
    }
}

/// `tellwire_proto::association::control`.
mod association_control {
    use tellwire_proto::association::control::{
        ASKING, Amount, ControlPdu, ControlPduError, Grant, Hello, Identity, Limits,
        MAX_ACCOUNTS_TOLD, MAX_PDU, Refusal, Rest, SeenActivation, Standing, Terms, VERSION,
        Welcome, decode_pdu, encode_pdu,
    };

    fields! { Amount: messages, bytes, .. }
    associated! { Amount: is_below, max, min, minus, one, over, plus }
    importable! { ControlPdu:
        Welcome, Refuse, Activate, Ping, Pong, Received, Goodbye, AskFailed, Refused, Codecs,
        Credit, Standing,
    }
    importable! { ControlPduError: Encode, TooLarge, Malformed, Trailing }
    fields! { Grant: account, granted, .. }
    fields! { Hello: from, to, limits, registry, seen, .. }
    associated! { Hello: terms }
    fields! { Identity: local, limits, registry, .. }
    associated! { Identity: check, hello, welcome }
    fields! { Limits: max_message, .. }
    importable! { Refusal:
        Version, System, WrongTarget, OwnAddress, StaleIncarnation, Quarantined, Stopping,
        TooManyPeers, UidTaken, Certificate, NoSecret, OtherSecret,
    }
    associated! { Refusal: as_answer, error, error_kind, is_about_proof, of_peer, to_error }
    importable! { Rest: More, Nothing, Unlisted }
    fields! { SeenActivation: uid, generation, .. }
    fields! { Standing: received, grant, .. }
    fields! { Terms: limits, registry, .. }
    fields! { Welcome: version, from, limits, registry, .. }
    associated! { Welcome: terms }
}

/// `tellwire_proto::association::handshake`.
mod association_handshake {
    use tellwire_proto::association::handshake::{
        PROOF_NONCE, QUARANTINED, STAYS_OUT, quarantined_peer,
    };
}

/// `tellwire_proto::association::quarantine`.
mod association_quarantine {
    use tellwire_proto::association::quarantine::{FenceCause, Quarantine};

    importable! { FenceCause: Removed, Replaced, Final }
    associated! { Quarantine: contains, fence, keep_final }
}

/// `tellwire_proto::backoff`.
mod backoff {
    use tellwire_proto::backoff::Backoff;

    associated! { Backoff: delay_after, has_failed, new, next_delay, next_jittered, reset }
}

/// `tellwire_proto::codec`.
mod codec {
    use tellwire_proto::codec::{
        ANY_FORMAT, ANY_FRAMED, ANY_JSON, ANY_REPLY, ANYTHING, Accepted, AreTaken, Bincode, Bytes,
        Codec, CodecEntry, CodecError, CodecFault, CodecRegistry, Decode, DecodeError, Encoding,
        FRAMED, FRAMED_PARTS, LAYOUTS, ListFault, MADE, MADE_IN_JSON, MadeOf, Mismatch, Origin,
        PLAIN, Part, RegistryError, RemoteMessage, RemoteReply, catch_panic, decode_reply,
        decode_stored, describe_parts, encode, encode_checked, encode_stored, is_wire_name,
        may_support_layouts, spelled, stored_format,
    };
}

/// `tellwire_proto::codec::format`.
mod codec_format {
    use tellwire_proto::codec::format::{
        Conversion, Converted, Descriptor, Evolution, KeptFields, LocalTypes, MAX_LAYOUT_BYTES,
        Traceable, Traced, Usage, Written, add_layout_texts, fit_format, layout_hash, parse,
        remove_layout_texts, stored_format, without_layouts,
    };
}

/// `tellwire_proto::codec::guard`.
mod codec_guard {
    use tellwire_proto::codec::guard::{
        Budget, Guard, deserialize, deserialize_within, watch_ignored,
    };
}

/// `tellwire_proto::codec::macros`.
mod codec_macros {
    use tellwire_proto::codec::macros::{Linked, Said, Upgrade, Wordless, concat, count, ranked};
}

/// `tellwire_proto::codec::macros::private`.
mod codec_macros_private {
    use tellwire_proto::codec::macros::private::{
        Evolution, Linked, PartlyHashed, Said, Upgrade, Wordless, assert_manifest, concat, count,
        inventory, ranked,
    };
}

/// `tellwire_proto::codec::schema`.
mod codec_schema {
    use tellwire_proto::codec::schema::{Change, SchemaTable, TableError};
}

/// `tellwire_proto::compat`.
mod compat {
    use tellwire_proto::compat::{CALLED_FROM, CHECKED_AT, cause};
}

/// `tellwire_proto::compat::phrase`.
mod compat_phrase {
    use tellwire_proto::compat::phrase::{
        ABOUT_TO_MERGE, CANNOT_UNPACK, FORMS_NO_CLUSTER, KEPT_APART, MAY_BE_COMMITTED,
        MAY_BE_REMOVED, MAY_BE_STORED, MAY_BE_TAKEN, NO_ENTITY_KEY, NODE_STOPPED, NOT_REACHED,
        OTHER_CLUSTER, RECORDS_ARE_COMPRESSED, REPEATED_JOIN, STAYS_OUT, TAKES_NO_QUESTIONS,
        UNKNOWN_QUERY, says_outcome_is_unknown,
    };
}

/// `tellwire_proto::config`.
mod config {
    use tellwire_proto::config::{
        Nested, Plain, Read, SettingsGroup, Size, Time, TimeOrNever, ValueFormat, Written,
        distance, unknown,
    };
}

/// `tellwire_proto::config::time_within`.
mod config_time_within {
    use tellwire_proto::config::time_within::{deserialize, serialize};
}

/// `tellwire_proto::diagnostic`.
mod diagnostic {
    use tellwire_proto::diagnostic::{
        Code, Diagnostic, Group, Subject, SubjectKind, deduplicate, group, lines,
    };

    importable! { Code:
        Unknown, NodeNotJoined, NodeNotReady, NodeStaysOut, NodePaused, NodeExiting, NodeNoAnswer,
        NodeQueryRefused, NodeAddressConflict, NodeAcceptFailed, NodeMembersFileFailed,
        NodeCertificate, SeedUnreachable, SeedFileFailed, SeedLookupFailed, MemberUnreachable,
        MemberRemoteUnreachable, MemberIsolated, MemberDowned, MemberMissing, MemberJoinRefused,
        MemberNotUp, MemberNotDialable, MemberProbation, DataCentreUnreachable, ClusterSeparate,
        ClusterKeptApart, ClusterFormationBlocked, ClusterBelowMinimum, ClusterUnexpectedSize,
        ClusterFragile, ClusterLeaseUnavailable, ClusterLeaseConflict, ClusterTieUnresolved,
        FailoverNoLease, HandshakeRefused, MessageSchemaMismatch, ActorPanicked, ActorUnresponsive,
        ActorBusy, SingletonNotRunning, SingletonWaiting, SingletonNoHost, SingletonHostUnreachable,
        SingletonSuspended, SingletonStartFailed, SingletonStoppedEarly, SingletonLeaseFailed,
        EntityShardsUnassigned, EntityShardsWaiting, EntityShardsUnreachable, EntitySuspended,
        EntityNoHost, EntityHostMismatch, EntityStoreConflict, EntityStoreUnreachable,
        EntityStateFailed, EntityPanicked, EntityRestarting, EntityUnresponsive,
        EntityMessagesParked, EntityMessagesOverdue, EntityClockSkew, StoreWriteFailed,
        JournalFollowerStalled, JournalMemberFailing, JournalRecordsParked, JournalSyncFailed,
        LinkDns, LinkConnect, LinkTimeout, LinkClosed, LinkRefused, LinkQuarantined,
        LinkNoTransport, LinkFailed, TlsMismatch, TlsPeerCertificate, TlsOwnCertificate,
        TlsCertificateExpired, TlsNameMismatch, AuthFailed, AuthSecretMismatch, Truncated,
        MessageUndecodable, MessageUnguarded, EntityMessagesFailing, EntitySchedulesDiffer,
        EntityOtherSystem, JournalSyncUnprotected, EntityTasksSaturated, EntityIndexIncomplete,
        EntityStateLarge, MessageUnreadable, EntityOutcomeDiscarded, EntityIndexStale,
        MessageFieldsDropped,
    }
    associated! { Code: ALL, as_str, is_absence, is_authentication, title }
    fields! { Diagnostic: code, subject, node, cause, message, detail, .. }
    associated! { Diagnostic: is_about, on_node, with_link_error }
    fields! { Group: code, text, first, .. }
    fields! { Subject: kind, name, .. }
    associated! { Subject: cluster, entities, journal, singleton }
    importable! { SubjectKind:
        Cluster, DataCentre, Node, Host, Client, Actor, Singleton, Entities, Journal, Message,
        Unknown,
    }
}

/// `tellwire_proto::entity`.
mod entity {
    use tellwire_proto::entity::{Ask, Coordinator, Duty, Host, HostStep, Offer, Standing, View};

    fields! { Ask: to, order, .. }
    associated! { Coordinator:
        answered, look, new, next_release, note_homeless, query_number, restrict, taking_over_after,
        waits_for,
    }
    importable! { Duty: None, Host, Leaving }
    associated! { Host:
        cannot_go, carried, finished, give_unasked, gives_way, heard_from, is_host, last,
        last_epoch, leave, look, new, next_owner, offer, open_shards, ordered, overtaken, paused,
        pausing_first, receive, refused, release, served_shards, stays, take_pause_requests,
        withdraw,
    }
    importable! { HostStep: Open, End, Finish, Carry, Hold }
    fields! { Offer: of, store, .. }
    fields! { Standing: age, is_reachable, duty, version, .. }
    fields! { View: members, newcomers, removed_at, overtaken, former_highest, .. }
}

/// `tellwire_proto::entity::pdu`.
mod entity_pdu {
    use tellwire_proto::entity::pdu::{
        Body, Cargo, EntityAnswer, EntityPdu, Holdings, Order, Shards,
    };

    importable! { Body: Order, Cargo, Hold, Last, Watch, Member }
    fields! { Cargo: shards, part, parts, states, .. }
    importable! { EntityAnswer: Has, Done, Refused }
    fields! { EntityPdu: kind, body, .. }
    fields! { Holdings: shards, active, giving, staying, leaving, of, store, .. }
    associated! { Holdings: BUSY }
    importable! { Order: Report, Take, Give }
}

/// `tellwire_proto::event`.
mod event {
    use tellwire_proto::event::{
        CALLED_FROM, CHECKED_AT, DeadLetter, NodeEvent, OneLine, Reason, RegistryDifference,
        SchemaMismatch, Words, brief, cause,
    };
}

/// `tellwire_proto::frame`.
mod frame {
    use tellwire_proto::frame::{
        ChunkFault, ClusterFrame, Describe, FrameFault, LONGEST_REPLY_FORMATS,
        MAX_REPLY_FORMATS_BYTES, append_key, append_reply_formats, append_trace, cancelled_ask,
        deadline, deadline_record, encode_bulk, encode_cancel, encode_control, encode_define,
        encode_failure, encode_gossip, encode_hello, encode_last, encode_packs, encode_proof,
        encode_roster, encode_succession, key, may_overtake, reply_formats, roster_pdu, trace,
        versions,
    };

    importable! { ChunkFault: Nested, Unbegun, Kind, TooLarge, Empty, Total }
    importable! { ClusterFrame:
        Hello, Control, Gossip, Tell, Reply, Define, Chunk, Failure, Last, Proof, Packs, Packed,
        Bulk, Unknown,
    }
    associated! { ClusterFrame: parse }
    fields! { Describe: id, format, .. }
    associated! { Describe: MAX_FORMAT_BYTES, MAX_TOTAL_COST, cost, encode, parse }
    importable! { FrameFault: Frame, Pdu, List, OutOfTurn, Chunk }
}

/// `tellwire_proto::hash`.
mod hash {
    use tellwire_proto::hash::{EMPTY, add, fnv1a, fnv1a_32, spread};
}

/// `tellwire_proto::knob`.
mod knob {
    use tellwire_proto::knob::{
        Knobs, Nested, Plain, Read, Size, Spelling, Time, TimeOrNever, Written, distance, unknown,
    };

    associated! { Read<String, String>: new }
    associated! { Written<String, String>: new }
}

/// `tellwire_proto::knob::time_within`.
mod knob_time_within {
    use tellwire_proto::knob::time_within::{deserialize, serialize};
}

/// `tellwire_proto::lane`.
mod lane {
    use tellwire_proto::lane::Lane;
}

/// `tellwire_proto::link_error`.
mod link_error {
    use tellwire_proto::link_error::{LinkError, LinkErrorKind};

    associated! { LinkError: code, detail, kind, message, reason, summary, with_code }
    importable! { LinkErrorKind:
        Dns, Connect, Timeout, TlsMismatch, TlsInterrupted, PeerCertificate, OwnCertificate,
        Authentication, Refused, Closed, Other,
    }
    associated! { LinkErrorKind: is_authentication }
}

/// `tellwire_proto::membership`.
mod membership {
    use tellwire_proto::membership::{
        ClusterEvent, ClusterId, ClusterSettings, ClusterState, JoinError, JoinRefusal, Member,
        MemberStatus, Membership, Phase, RequestError, Setup, StopCause, Transmit,
    };
}

/// `tellwire_proto::membership::card`.
mod membership_card {
    use tellwire_proto::membership::card::{Card, Stance};
}

/// `tellwire_proto::membership::centres`.
mod membership_centres {
    use tellwire_proto::membership::centres::{LostCentres, unreachable};
}

/// `tellwire_proto::membership::cluster_id`.
mod membership_cluster_id {
    use tellwire_proto::membership::cluster_id::ClusterId;
}

/// `tellwire_proto::membership::convergence`.
mod membership_convergence {
    use tellwire_proto::membership::convergence::{Obstacles, Perspective};
}

/// `tellwire_proto::membership::detector`.
mod membership_detector {
    use tellwire_proto::membership::detector::{
        Deadline, FailureDetector, PhiAccrual, PhiSettings,
    };
}

/// `tellwire_proto::membership::downing`.
mod membership_downing {
    use tellwire_proto::membership::downing::{
        Alone, ByLease, Cause, Decision, DownAll, Downing, DowningSettings, DowningStrategy,
        Halves, KeepMajority, KeepOldest, Marks, StableAfter, StaticQuorum, Unreachability,
        Unstable, Verdict, View, ViewMember, ViewStatus,
    };
}

/// `tellwire_proto::membership::event`.
mod membership_event {
    use tellwire_proto::membership::event::{ClusterEvent, JoinRefusal, StopCause};
}

/// `tellwire_proto::membership::exchange`.
mod membership_exchange {
    use tellwire_proto::membership::exchange::{
        Envelope, Exchange, Outcome, Received, Receiver, Refusal, Status, Version, decide,
    };
}

/// `tellwire_proto::membership::explain`.
mod membership_explain {
    use tellwire_proto::membership::explain::{
        Accusation, AccusationEffect, Explanation, Forecast, Island, IslandOutlook, JoinProgress,
        LONGEST_LINE, LostDataCentre, Met, Missing, ReachabilityStatus, Refusals, RefusedPdu,
        SilentSeed, WaitReason, Waiting, Wrong, left_out, list, out_of_reach,
    };
}

/// `tellwire_proto::membership::failover`.
mod membership_failover {
    use tellwire_proto::membership::failover::{FailoverSettings, FailoverStatus};

    fields! { FailoverSettings: enabled, lease, silence, exclusive, .. }
    importable! { FailoverStatus: Unused, Unavailable, Opening, Active, Suspended }
    associated! { FailoverStatus: active, is_active, unavailable }
}

/// `tellwire_proto::membership::gossip`.
mod membership_gossip {
    use tellwire_proto::membership::gossip::{
        AddError, ChangeError, FormError, Gossip, GossipForm, MAX_KNOWN_MEMBERS, MAX_MEMBERS,
        MAX_TOMBSTONES, MemberForm, ObserverForm, OwnMark, RemovalTime, RowForm, SeenDigest,
    };
}

/// `tellwire_proto::membership::heartbeat`.
mod membership_heartbeat {
    use tellwire_proto::membership::heartbeat::{
        Elsewhere, Finding, HeartbeatSettings, Heartbeats, Signal, monitored_by,
    };
}

/// `tellwire_proto::membership::leader`.
mod membership_leader {
    use tellwire_proto::membership::leader::{
        Minimum, Plan, decider, leader, plan, plan_without_convergence, role_leader,
    };
}

/// `tellwire_proto::membership::machine`.
mod membership_machine {
    use tellwire_proto::membership::machine::{
        JoinError, MAX_SEEDS, Membership, Phase, RequestError, Setup, Transmit,
    };
}

/// `tellwire_proto::membership::member`.
mod membership_member {
    use tellwire_proto::membership::member::{Member, MemberError, MemberStatus, UpNumber};
}

/// `tellwire_proto::membership::pdu`.
mod membership_pdu {
    use tellwire_proto::membership::pdu::{
        Admission, Beat, MAX_PDU, MembershipPdu, PduError, SharedSettings, TooManySettings, decode,
        encode, says_no_member,
    };
}

/// `tellwire_proto::membership::profile`.
mod membership_profile {
    use tellwire_proto::membership::profile::{Label, Profile, ProfileError};
}

/// `tellwire_proto::membership::reachability`.
mod membership_reachability {
    use tellwire_proto::membership::reachability::{Reachability, ReachabilityStatus, Record};
}

/// `tellwire_proto::membership::refusals`.
mod membership_refusals {
    use tellwire_proto::membership::refusals::{Refusals, RefusedPdu};
}

/// `tellwire_proto::membership::seed_list`.
mod membership_seed_list {
    use tellwire_proto::membership::seed_list::SeedList;
}

/// `tellwire_proto::membership::settings`.
mod membership_settings {
    use tellwire_proto::membership::settings::{
        ClusterSettings, ClusterSettingsError, DetectorSettings, FailoverSettings,
        HeartbeatSettings, Islands, JoinSettings, Minimum, PhiSettings,
    };
}

/// `tellwire_proto::membership::state`.
mod membership_state {
    use tellwire_proto::membership::state::{ClusterState, Convergence};
}

/// `tellwire_proto::membership::succession_pdu`.
mod membership_succession_pdu {
    use tellwire_proto::membership::succession_pdu::{LossPdu, MAX_BYTES, SuccessionPdu};
}

/// `tellwire_proto::membership::summary`.
mod membership_summary {
    use tellwire_proto::membership::summary::{ClusterSummary, Stance};
}

/// `tellwire_proto::membership::vector_clock`.
mod membership_vector_clock {
    use tellwire_proto::membership::vector_clock::{ClockError, ClockOrder, NodeKey, VectorClock};
}

/// `tellwire_proto::pack`.
mod pack {
    use tellwire_proto::pack::{pack, unpack};
}

/// `tellwire_proto::path`.
mod path {
    use tellwire_proto::path::{ActorPath, IntoActorPath, PathError};
}

/// `tellwire_proto::roster`.
mod roster {
    use tellwire_proto::roster::{
        ANCHOR_TTL, Cause, Change, ClusterLease, Config, End, Failover, Member, Members, Mode,
        Output, ProbeResult, Refused, Roster, Seat, Standing, Terms, TieRequest,
    };

    importable! { Cause: Resigned, Down, Refusing, Silent, Superseded }
    fields! { Change: terms, removed, seated, .. }
    fields! { ClusterLease: until, is_needed, .. }
    fields! { Config: lease, silence, has_tie_lease, is_exclusive, .. }
    importable! { End: Evicted, NoQuorum }
    associated! { Failover:
        advance, handle_anchor, handle_cluster_lease, handle_demand, handle_link_loss,
        handle_members, handle_membership_end, handle_pdu, handle_probe, handle_resign,
        handle_suspend, handle_tie, handle_token, has_departed, is_barred, is_seated, lease_until,
        new, poll_output, poll_timeout, roster, silent_seats, standing,
    }
    fields! { Member: node, vote, is_leaving, .. }
    fields! { Members: alive, gone, is_eligible, is_converged, margin_until, .. }
    importable! { Mode: Shadow, Active, Closed }
    importable! { Output: Send, Probe, RequestTie, RenewAnchor, Evicted, Ended }
    importable! { ProbeResult: Accepted, Refused, Unreachable }
    importable! { Refused: Misaddressed }
    associated! { Roster: apply, contains, epoch, id, is_quorum, seat, seats, terms, voters }
    fields! { Seat: node, vote, .. }
    fields! { Standing: roster, is_barred, is_overdue, hold_until, long_hold_until, .. }
    associated! { Standing: is_active }
    fields! { Terms: mode, lease, hold, long_hold, token_floor, token_limit, anchor, .. }
    fields! { TieRequest: roster, epoch, half, .. }
}

/// `tellwire_proto::roster::pdu`.
mod roster_pdu {
    use tellwire_proto::roster::pdu::{
        Ballot, Body, Echo, Grant, MAX_PDU_BYTES, Malformed, Pdu, Pulse,
    };

    fields! { Ballot: number, proposer, .. }
    importable! { Body:
        Pulse, Echo, Grant, Prepare, Promise, Accept, Accepted, Decided, Fetch, Snapshot, Open,
    }
    fields! { Echo: round, clock, confirms, needs_lease, is_ready, is_resigning, token, hears, .. }
    fields! { Grant: since, duration, .. }
    fields! { Pdu: from, to, roster, epoch, body, .. }
    associated! { Pdu: decode, encode }
    fields! { Pulse: round, grant, has_quorum, missed, .. }
}

/// `tellwire_proto::secret`.
mod secret {
    use tellwire_proto::secret::{
        Code, Greeting, Number, ProofPdu, SharedSecret, Side, VERSION_WITH_PROOFS,
    };

    fields! { Greeting: dialler, acceptor, versions, numbers, .. }
    importable! { ProofPdu: Challenge, Answer, Proof }
    importable! { Side: Dialler, Acceptor }
}

/// `tellwire_proto::settings`.
mod settings {
    use tellwire_proto::settings::{
        AssociationSettings, ClusterTaskSettings, EntitySettings, InboundSettings, ObserveSettings,
        OutboxSettings, Preset, PushTo, Settings, SettingsError, StateSettings, WhenDowned,
    };
}

/// `tellwire_proto::trace`.
mod trace {
    use tellwire_proto::trace::{Trace, TraceBytes, TraceParent};

    associated! { Trace: bytes, current, parent, read, span, state }
}

/// `tellwire_proto::wire`.
mod wire {
    use tellwire_proto::wire::{
        ChunkHeader, ChunkStart, DEFAULT_LIMIT, DICTIONARY_BYTES, DICTIONARY_ENTRIES, Define,
        Definitions, Dictionary, EXTENSIONS_LIMIT, Extensions, FAILURE_TEXT_LIMIT, Failure,
        FrameDecoder, FrameError, FrameKind, FrameMark, HelloPrefix, MAGIC, PROTOCOL_VERSION,
        PlainTells, RawFrame, ReplyHeader, TEXT_LIMIT, TellHeader, TextId, TextRef, abandon, begin,
        finish, other_protocol, split_frame,
    };
}
