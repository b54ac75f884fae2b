//! The public names of the modules that `tellwire` re-exports from `tellwire-proto`.

/// `tellwire::__private`.
mod private {
    use tellwire::__private::{
        Evolution, Linked, PartlyHashed, Said, Upgrade, Wordless, assert_manifest, concat, count,
        inventory, ranked,
    };

    associated! { Said<String>: words }
}

/// `tellwire::address`.
mod address {
    use tellwire::address::{
        Address, AddressError, Endpoint, Excerpt, NOWHERE, Uid, UniqueAddress, deserialize_text,
        tidy, with_scheme,
    };

    associated! { Address: as_str, endpoint, host, is_nowhere, new, port, scheme, system }
    importable! { AddressError:
        TooLong, SchemeMissing, SchemeInvalid, SystemMissing, SystemUnexpected, SystemInvalid,
        HostInvalid, PortMissing, PortInvalid, PortZero, UidMissing, UidInvalid,
    }
    associated! { Endpoint: as_str, host, new, port, scheme, with_port, with_system }
    associated! { Excerpt: as_str, before_secrets, of }
    associated! { Uid: get, new }
    associated! { UniqueAddress: address, new, uid }
}

/// `tellwire::codec`.
mod codec {
    use tellwire::codec::{
        ANY_FORMAT, ANY_FRAMED, ANY_JSON, ANY_REPLY, ANYTHING, Accepted, AreTaken, Bincode, Bytes,
        Codec, CodecEntry, CodecError, CodecFault, CodecRegistry, Decode, DecodeError, Encoding,
        FRAMED, FRAMED_PARTS, LAYOUTS, ListFault, MADE, MADE_IN_JSON, MadeOf, Mismatch, Origin,
        PLAIN, Part, RegistryError, RemoteMessage, RemoteReply, catch_panic, decode_reply,
        decode_stored, describe_parts, encode, encode_checked, encode_stored, is_wire_name,
        may_support_layouts, spelled, stored_format,
    };

    associated! { Accepted: add, bytes, find, iter, may_evolve, supports_layouts }
    associated! { Bincode: MAX_BYTES }
    associated! { CodecEntry:
        codec, descriptor, error, evolving, is_alike, manifest, origin, rank, reencode_json, schema,
        type_name, wire_name, with_rank, with_schema,
    }
    associated! { CodecError: codec, fault, manifest }
    importable! { CodecFault:
        Encode, Decode, Trailing, TooDeep, TooManyElements, TooMuchMemory, TooLarge, Panicked,
        WrongType,
    }
    associated! { CodecFault: at_byte }
    associated! { CodecRegistry:
        find, find_parts, fingerprint, from_tables, is_empty, iter, len, linked, mismatches, parts,
        require, with_tables,
    }
    importable! { DecodeError: Unknown, OtherReply, Codec, SchemaMismatch, TooLarge }
    associated! { Encoding<String>:
        are_taken, codec, descriptor, encode, evolving, manifest, schema,
    }
    importable! { ListFault: Malformed, OutOfOrder, TooLong }
    fields! { MadeOf<String>: in_json, .. }
    fields! { Mismatch: codec, manifest, here, there, .. }
    associated! { Origin: crate_name, file, line, module, new }
    associated! { Part<String>: of_serde }
    importable! { RegistryError: Duplicate, Missing, WireName, TooManyNames }
}

/// `tellwire::codec::format`.
mod codec_format {
    use tellwire::codec::format::{
        Conversion, Converted, Descriptor, Evolution, KeptFields, LocalTypes, MAX_LAYOUT_BYTES,
        Traceable, Traced, Usage, Written, add_layout_texts, fit_format, layout_hash, parse,
        remove_layout_texts, stored_format, without_layouts,
    };

    associated! { Conversion: apply }
    fields! { Converted: bytes, kept, has_dropped, .. }
    fields! { Descriptor: codec, manifest, schema, evolution, .. }
    associated! { Descriptor:
        can_evolve, error, format, marked_if, part_descriptors, parts_accepted, traced, untyped,
        with_schema,
    }
    fields! { Evolution: is_marked, ignored, earlier, .. }
    associated! { Evolution: NONE, earlier, evolve, ignore }
    fields! { KeptFields: format, bytes, .. }
    fields! { LocalTypes: registry, own, .. }
    associated! { LocalTypes: is_evolving, plan, registered, types_of, undescribed }
    associated! { Traced: hash, opaque_part, text }
    importable! { Usage: Message, Stored, Shared, State, Snapshot }
    fields! { Written: codec, manifest, schema, layout_hash, layout_text, is_marked, .. }
}

/// `tellwire::codec::guard`.
mod codec_guard {
    use tellwire::codec::guard::{Budget, Guard, deserialize, deserialize_within, watch_ignored};

    fields! { Budget: depth, elements, memory, reserved, reserved_each, .. }
    associated! { Budget: for_input }
    associated! { Guard: new }
}

/// `tellwire::codec::macros`.
mod codec_macros {
    use tellwire::codec::macros::{Linked, Said, Upgrade, Wordless, concat, count, ranked};
}

/// `tellwire::codec::macros::private`.
mod codec_macros_private {
    use tellwire::codec::macros::private::{
        Evolution, Linked, PartlyHashed, Said, Upgrade, Wordless, assert_manifest, concat, count,
        inventory, ranked,
    };
}

/// `tellwire::codec::schema`.
mod codec_schema {
    use tellwire::codec::schema::{Change, SchemaTable, TableError};

    importable! { Change:
        Added, Gone, Schema, SchemaAdded, FirstCodec, CodecAdded, CodecGone, Evolved,
    }
    associated! { Change: is_incompatible, manifest }
    associated! { SchemaTable: changes_to, of }
    fields! { TableError: line, text, .. }
}

/// `tellwire::diagnostic`.
mod diagnostic {
    use tellwire::diagnostic::{
        Code, Diagnostic, Group, Subject, SubjectKind, deduplicate, group, lines,
    };
}

/// `tellwire::event`.
mod event {
    use tellwire::event::{
        CALLED_FROM, CHECKED_AT, DeadLetter, NodeEvent, OneLine, Reason, RegistryDifference,
        SchemaMismatch, Words, brief, cause,
    };

    fields! { DeadLetter: reason, target, manifest, peer, count, detail, refused_by, .. }
    associated! { DeadLetter: new }
    importable! { NodeEvent:
        AssociationUp, AssociationDown, NewIncarnation, PossiblyLost, GaveUp, Quarantined,
        QuarantinedBy, HandshakeRefused, Introduced, ActorPanicked, MembershipEnded, Certificate,
        RegistryDiffers,
    }
    importable! { Reason:
        UnknownPath, UnknownManifest, NotAccepted, Undecodable, MailboxFull, MailboxGone, Panicked,
        SinkRefused, NoReply, ActorStopped, Unreachable, HandshakeRefused, LinkLost, NewIncarnation,
        PeerStopped, NodeStopped, Malformed, OutboxFull, Quarantined, TooLarge, SchemaMismatch,
        Expired, Cancelled,
    }
    associated! { Reason: ALL, for_peer, may_have_run, remedy, text }
    fields! { RegistryDifference: unknown_here, unknown_there, mismatches, more, .. }
    associated! { RegistryDifference: MAX_LISTED }
    fields! { SchemaMismatch: wire_name, here, there, .. }
    associated! { SchemaMismatch: new }
}

/// `tellwire::lane`.
mod lane {
    use tellwire::lane::Lane;

    importable! { Lane: Control, Ordinary, Bulk }
    associated! { Lane: ALL }
}

/// `tellwire::membership`.
mod membership {
    use tellwire::membership::{
        ClusterEvent, ClusterId, ClusterSettings, ClusterState, JoinError, JoinRefusal, Member,
        MemberStatus, Membership, Phase, RequestError, Setup, StopCause, Transmit,
    };

    importable! { ClusterEvent:
        Joined, WeaklyUp, Up, Leaving, Exited, Downed, Removed, Unreachable, Reachable,
        DataCentreUnreachable, DataCentreReachable, LeaderChanged, JoinRefused, Island, Starved,
        Stopped, Renewed,
    }
    associated! { ClusterEvent: member }
    associated! { ClusterId: get, new }
    fields! { ClusterSettings:
        gossip_interval, leader_interval, heartbeat, detector, downing, minimum, weakly_up_after,
        join, islands, tombstone_age, max_queued, failover, ..,
    }
    associated! { ClusterSettings: check, eviction_silence, lan, local, shared, wan }
    associated! { ClusterState:
        cluster, convergence, has_lost, leader, member, members, own, seen, self_member,
        unreachable, unreachable_data_centres,
    }
    importable! { JoinError:
        AlreadyJoining, AlreadyMember, Stopped, SeedCount, OtherSystem, BeginsAnew,
    }
    importable! { JoinRefusal: Settings, WasRemoved, Full }
    associated! { Member:
        advance, age_order, is_older_than, node, profile, promote, status, up_number,
    }
    importable! { MemberStatus: Joining, WeaklyUp, Up, Leaving, Exiting, Down, Removed }
    associated! { MemberStatus: ALL, is_ending, is_entering, may_become, successors, takes_part }
    associated! { Membership:
        ask_first, asks_first, cluster, detection_time, dropped, explain, form_by_lease_alone,
        gives_way_at, gossip, handle_await_seeds, handle_dismiss, handle_down,
        handle_down_with_warnings, handle_evicted, handle_exit_done, handle_fenced, handle_goodbye,
        handle_halves, handle_join, handle_join_as_member, handle_join_by_order, handle_leave,
        handle_loss_pdu, handle_may_form, handle_moved, handle_open, handle_order_lapsed,
        handle_pdu, handle_quarantined_by, handle_remembered, handle_remembered_in, handle_renewal,
        handle_replaced, handle_roster_end, handle_seats, handle_seeds, handle_shut_out,
        handle_sole_centre, handle_succeeded, handle_timeout, handle_traffic, handle_unproven,
        handle_wake, has_heard, has_left_last, has_met_other_cluster, is_exit_known, is_losing,
        is_order_held_up, is_succeeding, joined_at, known_elsewhere, last_stray_formed,
        last_unwarned, may_be_removed, may_be_succeeded, missed_since, new, offer_failover, own,
        phase, poll_decided, poll_event, poll_forming, poll_futile_order, poll_halves,
        poll_loss_pdu, poll_renewal, poll_timeout, poll_transmit, poll_whole, refusals,
        seeds_elsewhere, set_lease_instance, stable_after, state, unwarned_until, vote_of,
        waits_for_proof, would_keep,
    }
    importable! { Phase: Idle, Joining, Member, Exiting, Stopped }
    importable! { RequestError: NoMember, NotAMember, HasLeft }
    fields! { Setup: own, profile, settings, strategy, seed, started, .. }
    importable! { StopCause: Left, Downed, Removed, Merged }
    fields! { Transmit: to, pdu, .. }
}

/// `tellwire::membership::card`.
mod membership_card {
    use tellwire::membership::card::{Card, Stance};

    fields! { Card: cluster, speaker, size, contacts, stance, .. }
    associated! { Card: yields_to }
    importable! { Stance: Ready, Unsettled, Fixed, Apart }
}

/// `tellwire::membership::centres`.
mod membership_centres {
    use tellwire::membership::centres::{LostCentres, unreachable};
}

/// `tellwire::membership::cluster_id`.
mod membership_cluster_id {
    use tellwire::membership::cluster_id::ClusterId;
}

/// `tellwire::membership::convergence`.
mod membership_convergence {
    use tellwire::membership::convergence::{Obstacles, Perspective};

    fields! { Obstacles: not_seen, unreachable, .. }
    associated! { Obstacles: is_empty }
    fields! { Perspective: gossip, own, data_centre, exiting_confirmed, .. }
    associated! { Perspective: is_converged, is_seen_by_all, neighbours, obstacles, unreachable }
}

/// `tellwire::membership::detector`.
mod membership_detector {
    use tellwire::membership::detector::{Deadline, FailureDetector, PhiAccrual, PhiSettings};

    associated! { Deadline: new }
    associated! { PhiAccrual: new, phi }
    fields! { PhiSettings:
        threshold, max_samples, min_deviation, acceptable_pause, first_estimate, ..,
    }
    associated! { PhiSettings: detection_time, first_detection_time }
}

/// `tellwire::membership::downing`.
mod membership_downing {
    use tellwire::membership::downing::{
        Alone, ByLease, Cause, Decision, DownAll, Downing, DowningSettings, DowningStrategy,
        Halves, KeepMajority, KeepOldest, Marks, StableAfter, StaticQuorum, Unreachability,
        Unstable, Verdict, View, ViewMember, ViewStatus,
    };

    importable! { Alone: Down, Keep }
    importable! { Cause: Stable, Unstable, Quarantined }
    importable! { Decision:
        DownUnreachable, DownReachable, DownAll, DownIndirectlyConnected, DownSelf,
    }
    associated! { Decision: nodes }
    associated! { Downing:
        forecast, forecast_with, gives_way_at, handle_quarantined, handle_stall, handle_view, new,
        poll_decision, poll_timeout,
    }
    fields! { DowningSettings: stable_after, unstable, .. }
    fields! { Halves: names, side, .. }
    associated! { KeepMajority: new }
    associated! { KeepOldest: new }
    fields! { Marks: marked, monitored, .. }
    importable! { StableAfter: Scaled, Fixed }
    associated! { StableAfter: for_members }
    associated! { StaticQuorum: new }
    fields! { Unreachability: observer, subject, .. }
    importable! { Unstable: DownAll, Wait }
    fields! { Verdict: decision, cause, nodes, .. }
    associated! { View:
        awaits_decision, between_rules, contested, counted, downable, indirectly_connected,
        is_reachable, is_responsible, members, own, status, troubled, unreachable, with_agreed,
        with_marks, without_indirect_rows,
    }
    fields! { ViewMember: address, status, roles, up_number, .. }
    associated! { ViewMember: has_role }
    importable! { ViewStatus: Joining, WeaklyUp, Up, Leaving, Exiting, Down }
    associated! { ViewStatus: is_arriving, is_counted, is_downable }
}

/// `tellwire::membership::event`.
mod membership_event {
    use tellwire::membership::event::{ClusterEvent, JoinRefusal, StopCause};
}

/// `tellwire::membership::exchange`.
mod membership_exchange {
    use tellwire::membership::exchange::{
        Envelope, Exchange, Outcome, Received, Receiver, Refusal, Status, Version, decide,
    };

    fields! { Envelope: from, to, cluster, gossip, .. }
    importable! { Exchange: Nothing, SendStatus, SendState }
    importable! { Outcome: Same, Kept, Taken, Merged, Corrected }
    fields! { Received: gossip, outcome, reply, .. }
    fields! { Receiver: own, local, mark, .. }
    associated! { Receiver: compare, receive }
    importable! { Refusal:
        NotForMe, UnknownSender, UnreachableSender, WithoutMe, BuriesMe, Form, ForgedChanges,
        ForgedStatements, TooManyMembers,
    }
    fields! { Status: from, cluster, version, .. }
    fields! { Version: clock, seen, .. }
    associated! { Version: of }
}

/// `tellwire::membership::explain`.
mod membership_explain {
    use tellwire::membership::explain::{
        Accusation, AccusationEffect, Explanation, Forecast, Island, IslandOutlook, JoinProgress,
        LONGEST_LINE, LostDataCentre, Met, Missing, ReachabilityStatus, Refusals, RefusedPdu,
        SilentSeed, WaitReason, Waiting, Wrong, left_out, list, out_of_reach,
    };

    fields! { Accusation: subject, status, observers, effect, .. }
    importable! { AccusationEffect: Blocks, Harmless }
    fields! { Explanation:
        own, phase, cluster, leader, members, joining, silent, unheard, unproven, refused, islands,
        not_seen, unreachable_data_centres, accusations, turned_away, missing, waiting, downing,
        refusals, remarks, detection_time, link_errors, failover, missed, cannot_heal, ..,
    }
    associated! { Explanation:
        causes, diagnostics, has_left, is_elsewhere, is_outside, is_turned_away, problems, report,
        solitude, was_back,
    }
    fields! { Forecast: due_in, decision, cause, nodes, by, .. }
    fields! { Island:
        cluster, member, members, outlook, known_for, contacts, is_sought, speakers, ..,
    }
    associated! { Island: diagnostic }
    importable! { IslandOutlook:
        Reuniting, Unsettled, OtherUnsettled, Settings, KeptApart, FirstVersion, Unsought,
    }
    importable! { JoinProgress: Asking, Returning, Barred, Requested }
    fields! { LostDataCentre: name, members, observers, addresses, .. }
    fields! { Met: why, since, .. }
    fields! { Missing: node, over_in, .. }
    importable! { ReachabilityStatus: Reachable, Unreachable, Terminated }
    associated! { Refusals: count, iter }
    importable! { RefusedPdu:
        Impostor, OtherSystem, OtherCluster, UnknownSender, UnreachableSender, NotForMe, Unasked,
        NoMember, WithoutMe, BuriesMe, Malformed, Forged, TooManyMembers, Client,
    }
    fields! { SilentSeed: address, why, .. }
    importable! { WaitReason: NotConverged, TooFewMembers, OtherDataCentre, Leader }
    fields! { Waiting: node, status, reason, .. }
    associated! { Wrong: is_about }
}

/// `tellwire::membership::failover`.
mod membership_failover {
    use tellwire::membership::failover::{FailoverSettings, FailoverStatus};
}

/// `tellwire::membership::gossip`.
mod membership_gossip {
    use tellwire::membership::gossip::{
        AddError, ChangeError, FormError, Gossip, GossipForm, MAX_KNOWN_MEMBERS, MAX_MEMBERS,
        MAX_TOMBSTONES, MemberForm, ObserverForm, OwnMark, RemovalTime, RowForm, SeenDigest,
    };

    importable! { AddError: WasRemoved, Taken, Full }
    importable! { ChangeError: NotAMember, Member }
    importable! { FormError:
        TooMany, NotAscending, NoSuchPlace, Member, MemberWasRemoved, RowVersion, VersionOfStranger,
    }
    associated! { Gossip:
        add, advance, agrees_with, clock, contains, has_say, has_seen, has_tombstone, mark_seen,
        member, member_count, members, members_at, merge, merge_seen, observe, promote,
        prune_tombstones, reachability, remove, seen, seen_digest, stamp, tombstones,
    }
    fields! { GossipForm: profiles, members, seen, observers, clock, tombstones, .. }
    fields! { MemberForm: node, status, up_number, profile, .. }
    fields! { ObserverForm: observer, version, rows, .. }
    importable! { OwnMark: Give, Withhold }
    associated! { RemovalTime: minus, plus, since_1970 }
    fields! { RowForm: subject, status, version, .. }
}

/// `tellwire::membership::heartbeat`.
mod membership_heartbeat {
    use tellwire::membership::heartbeat::{
        Elsewhere, Finding, HeartbeatSettings, Heartbeats, Signal, monitored_by,
    };

    fields! { Elsewhere: members, monitored, .. }
    importable! { Finding: Unreachable, Reachable, Starved }
    fields! { HeartbeatSettings: interval, monitored, first_answer_within, .. }
    associated! { Heartbeats:
        handle_answer, handle_beat, handle_data_centres, handle_members, handle_timeout,
        handle_traffic, heard, new, poll_finding, poll_signal, poll_timeout, suspicions,
    }
    importable! { Signal: Beat, Answer }
}

/// `tellwire::membership::leader`.
mod membership_leader {
    use tellwire::membership::leader::{
        Minimum, Plan, decider, leader, plan, plan_without_convergence, role_leader,
    };

    fields! { Minimum: members, of_role, .. }
    associated! { Minimum: is_met }
    fields! { Plan: remove, promote, exit, weakly_up, .. }
    associated! { Plan: apply, is_empty }
}

/// `tellwire::membership::machine`.
mod membership_machine {
    use tellwire::membership::machine::{
        JoinError, MAX_SEEDS, Membership, Phase, RequestError, Setup, Transmit,
    };
}

/// `tellwire::membership::member`.
mod membership_member {
    use tellwire::membership::member::{Member, MemberError, MemberStatus, UpNumber};

    importable! { MemberError: Forbidden, Inconsistent }
    associated! { UpNumber: FIRST, get, new, next }
}

/// `tellwire::membership::pdu`.
mod membership_pdu {
    use tellwire::membership::pdu::{
        Admission, Beat, MAX_PDU, MembershipPdu, PduError, SharedSettings, TooManySettings, decode,
        encode, says_no_member,
    };

    importable! { Admission: Granted, Incompatible, WasRemoved, Full }
    fields! { Beat: from, cluster, sequence, .. }
    associated! { Beat: is_proof }
    importable! { MembershipPdu:
        InitJoin, InitJoinAck, InitJoinNack, Join, Welcome, Status, Gossip, Heartbeat,
        HeartbeatReply, Leave, ExitingConfirmed, Card, Returning, Offer, Promise, Move,
    }
    associated! { MembershipPdu: fence, sender }
    importable! { PduError: TooLong, Unsendable, Malformed }
    associated! { SharedSettings: check, mismatches }
    fields! { TooManySettings: count, .. }
}

/// `tellwire::membership::profile`.
mod membership_profile {
    use tellwire::membership::profile::{Label, Profile, ProfileError};

    associated! { Label: as_str }
    associated! { Profile:
        app_version, data_centre, has_role, roles, shares_losses, supports_failover,
        supports_succession, with_app_version, with_data_centre,
    }
    importable! { ProfileError: LabelInvalid, TooManyRoles }
}

/// `tellwire::membership::reachability`.
mod membership_reachability {
    use tellwire::membership::reachability::{Reachability, ReachabilityStatus, Record};

    associated! { Reachability:
        aggregate, all_unreachable, change, is_reachable, is_reachable_from, observers_of, records,
        remove, status, unreachable_from, version_of, versions,
    }
    fields! { Record: observer, subject, status, version, .. }
}

/// `tellwire::membership::refusals`.
mod membership_refusals {
    use tellwire::membership::refusals::{Refusals, RefusedPdu};
}

/// `tellwire::membership::seed_list`.
mod membership_seed_list {
    use tellwire::membership::seed_list::SeedList;

    fields! { SeedList: begun, told, .. }
    associated! { SeedList: all }
}

/// `tellwire::membership::settings`.
mod membership_settings {
    use tellwire::membership::settings::{
        ClusterSettings, ClusterSettingsError, DetectorSettings, FailoverSettings,
        HeartbeatSettings, Islands, JoinSettings, Minimum, PhiSettings,
    };

    importable! { ClusterSettingsError: OutOfRange, QueueTooShort }
    importable! { DetectorSettings: Phi, Deadline }
    associated! { DetectorSettings: detection_time, detector }
    importable! { Islands: Reunite, KeepApart }
    fields! { JoinSettings: seed_timeout, ask_interval, retry_after, probe_interval, .. }
}

/// `tellwire::membership::state`.
mod membership_state {
    use tellwire::membership::state::{ClusterState, Convergence};

    importable! { Convergence: Reached, Pending }
}

/// `tellwire::membership::succession_pdu`.
mod membership_succession_pdu {
    use tellwire::membership::succession_pdu::{LossPdu, MAX_BYTES, SuccessionPdu};

    importable! { LossPdu: Request, Report, Dismiss }
    importable! { SuccessionPdu: Losses, BreakTie, TieResult }
    associated! { SuccessionPdu: decode, encode }
}

/// `tellwire::membership::summary`.
mod membership_summary {
    use tellwire::membership::summary::{ClusterSummary, Stance};
}

/// `tellwire::membership::vector_clock`.
mod membership_vector_clock {
    use tellwire::membership::vector_clock::{ClockError, ClockOrder, NodeKey, VectorClock};

    importable! { ClockError: TooManyNodes, CountOutOfRange, NotAscending }
    importable! { ClockOrder: Same, Before, After, Concurrent }
    associated! { NodeKey: get, of }
    associated! { VectorClock: compare, count, increment, merge, nodes, prune }
}

/// `tellwire::path`.
mod path {
    use tellwire::path::{ActorPath, IntoActorPath, PathError};

    associated! { ActorPath:
        address, at, check_local, child, is_local, local, name, parent, segments, shared_local,
        without_address,
    }
    importable! { PathError:
        TooLong, TooManySegments, SegmentTooLong, NoSegments, NotRooted, SegmentEmpty, SegmentDots,
        SegmentCharacter, Address,
    }
}

/// `tellwire::settings`.
mod settings {
    use tellwire::settings::{
        AssociationSettings, ClusterTaskSettings, EntitySettings, InboundSettings, ObserveSettings,
        OutboxSettings, Preset, PushTo, Settings, SettingsError, StateSettings, WhenDowned,
    };

    fields! { AssociationSettings:
        connect_timeout, handshake_timeout, backoff_min, backoff_max, give_up_after, ping_interval,
        liveness_timeout, drain_timeout, max_link_age, ..,
    }
    fields! { ClusterTaskSettings:
        max_pdus, max_pdus_of_peer, max_bytes, leave_timeout, quarantine_left_after, when_downed,
        ..,
    }
    fields! { EntitySettings: max_waiting, .. }
    fields! { InboundSettings:
        max_message, max_handshakes, max_peers, mailbox_capacity, max_window, mailbox_bytes,
        max_held_bytes, ..,
    }
    fields! { ObserveSettings: stream_capacity, log_lines_per_second, .. }
    fields! { OutboxSettings:
        max_bytes, max_bulk_bytes, max_frames, max_control_bytes, max_asks, max_watches,
        max_held_bytes, max_held_frames, max_reply_bytes, ..,
    }
    importable! { Preset: Local, Lan, Wan }
    importable! { PushTo: Root, Members, All }
    associated! { PushTo: count }
    fields! { Settings: association, outbox, inbound, observe, cluster, state, entity, .. }
    associated! { Settings: check, lan, local, wan }
    fields! { SettingsError: knob, .. }
    fields! { StateSettings:
        max_entries, max_bytes, max_value, gossip_interval, push_to, remember_removals, ..,
    }
    importable! { WhenDowned: Rejoin, ShutDown, GoOn }
}

/// `tellwire::wire`.
mod wire {
    use tellwire::wire::{
        ChunkHeader, ChunkStart, DEFAULT_LIMIT, DICTIONARY_BYTES, DICTIONARY_ENTRIES, Define,
        Definitions, Dictionary, EXTENSIONS_LIMIT, Extensions, FAILURE_TEXT_LIMIT, Failure,
        FrameDecoder, FrameError, FrameKind, FrameMark, HelloPrefix, MAGIC, PROTOCOL_VERSION,
        PlainTells, RawFrame, ReplyHeader, TEXT_LIMIT, TellHeader, TextId, TextRef, abandon, begin,
        finish, other_protocol, split_frame,
    };

    fields! { ChunkHeader: message, start, is_last, .. }
    associated! { ChunkHeader: encode, parse }
    fields! { ChunkStart: total, kind, .. }
    fields! { Define: id, text, .. }
    associated! { Define: encode, parse }
    associated! { Definitions: clear, define_separately, find, intern, is_empty, len, new, since }
    associated! { Dictionary: clear, define, get, new, resolve }
    associated! { Extensions: NONE, append, get, parse, records }
    fields! { Failure: correlation, text, .. }
    associated! { Failure: encode, parse }
    associated! { FrameDecoder:
        buffered, capacity, filled, is_mid_frame, new, next_frame, next_plain_tells, of, push,
        set_limit, shrink, space, unread,
    }
    importable! { FrameError:
        ZeroLength, TooLarge, Truncated, ReservedFlags, NotUtf8, TextLength, IdOutOfRange,
        UnknownId, Redefined, DictionaryFull, BadMagic, VersionRange, ExtensionsLength,
    }
    associated! { FrameKind:
        BULK, CANCEL, CHUNK, CONTROL, DEFINE, DESCRIBE, FAILURE, GOSSIP, HELLO, LAST, PACKED, PACKS,
        PROOF, REPLY, ROSTER, SUCCESSION, TELL,
    }
    fields! { HelloPrefix: min_version, max_version, .. }
    associated! { HelloPrefix: encode, parse }
    fields! { PlainTells: target, manifest, count, frames, .. }
    associated! { PlainTells: FRONT, append_nameless, payload, payload_bytes, payloads }
    fields! { RawFrame: kind, body, .. }
    fields! { ReplyHeader: correlation, manifest, extensions, .. }
    associated! { ReplyHeader: encode, encode_plain, new, parse }
    fields! { TellHeader: target, manifest, sender, correlation, extensions, .. }
    associated! { TellHeader: encode, encode_plain, encode_plain_ask, new, parse, parse_plain }
    associated! { TextId: get, index, new }
    importable! { TextRef: Literal, Id }
    associated! { TextRef: encode }
}
