//! The public names of `tellwire::admin`.

/// `tellwire::admin`.
mod itself {
    use tellwire::admin::{
        Admin, AdminError, AsideReport, Counts, EntitiesReport, FindError, GroupReport, LinkReport,
        MemberReport, MessageKind, NodeReport, Recent, RecentEntry, RecordedMessage, Recording,
        RecordingHead, Way, cause_of, entity_at, find_system, merge_alike, say_once,
    };

    associated! { Admin:
        address, associations, counts, dead_letters, down, down_with_warnings, entities, events,
        explain, forget, groups, home, leave, messages, new, node, of, of_no_service, ping,
        problems, set_aside, try_again,
    }
    importable! { AdminError: Off, NotAllowed, Refused, Ask, Unknown, Unreadable }
    fields! { AsideReport: journal, follower, number, time_ms, why, .. }
    fields! { Counts:
        running_for, tells_sent, tells_received, delivered, replies_sent, replies_received,
        bytes_sent, bytes_received, queued, waiting_asks, slowest_round_trip_ms, dead_letters,
        unanswered_asks, handshakes_refused, ..,
    }
    fields! { EntitiesReport: kind, here, shards, all_shards, moving, waiting, .. }
    importable! { FindError: Start, Address, Resolve, Ask }
    fields! { GroupReport: name, size, members, .. }
    fields! { LinkReport:
        peer, state, round_trip_ms, sent, received, refused, lost, queued, queued_bytes,
        waiting_asks, last_failure, ..,
    }
    fields! { MemberReport:
        node, status, is_reachable, unreachable_by, is_oldest, roles, app_version, data_centre, ..,
    }
    associated! { MemberReport: address, takes_questions }
    importable! { MessageKind: Tell, Ask, Reply, Failure, Gap }
    fields! { NodeReport: node, tellwire, phase, is_ready, cluster, leader, members, problems, .. }
    associated! { NodeReport: address, members_up }
    fields! { Recent: entries, missed, last, .. }
    fields! { RecentEntry: number, time_ms, kind, text, count, target, manifest, peer, .. }
    fields! { RecordedMessage:
        time_ms, way, kind, ask, target, entity, sender, wire_name, size, missed, text, hex, ..,
    }
    associated! { RecordedMessage: gap, payload }
    fields! { Recording: messages, missed, last, .. }
    fields! { RecordingHead: recording, node, with, .. }
    associated! { RecordingHead: address }
    importable! { Way: Received, Sent }
}
