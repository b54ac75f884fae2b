//! The public names of `tellwire::admin`.

/// `tellwire::admin`.
mod itself {
    use tellwire::admin::{
        Admin, AdminError, AdminErrorKind, AsideReport, Counts, Direction, DowningReport,
        EntitiesReport, FindError, GroupReport, LinkReport, ListedRow, ListedState, MemberReport,
        MessageKind, NodeReport, ParkedReport, PendingReport, Recent, RecentEntry, RecordedMessage,
        Recording, RecordingHead, RowFilter, RowListing, StateFilter, StateListing, StateReport,
        StateText, StoredCounts, Way, cause_of, entity_at, find_system, lacks_entity_key,
        merge_alike, probe_system, say_once,
    };

    associated! { Admin:
        address, associations, counts, dead_letters, delete_state, diagnostics, discard_message,
        down, down_with_warnings, entities, erase_state, events, explain, forget, groups, home,
        ignored_keys, leave, link_error, location, messages, new, next_state, node, of,
        of_no_service, oldest_messages, other_clusters, parked, parked_messages, pending_messages,
        ping, problems, reindex, replace_state, replace_state_ignoring_unknown_fields, retry,
        retry_message, rows, set_aside, state, states, try_again,
    }
    importable! { AdminError: Off, NotAllowed, Refused, Ask, Unknown, Unreadable }
    associated! { AdminError: kind, reason }
    importable! { AdminErrorKind:
        NotAllowed, Unreached, Stopping, UnknownQuery, Repeated, Indeterminate, Other,
    }
    fields! { AsideReport: journal, follower, number, time_ms, why, .. }
    fields! { Counts:
        running_for, tells_sent, tells_received, delivered, replies_sent, replies_received,
        bytes_sent, bytes_received, queued, waiting_asks, slowest_round_trip_ms, dead_letters,
        unanswered_asks, handshakes_refused, ..,
    }
    fields! { DowningReport: due_in_ms, nodes, .. }
    fields! { EntitiesReport:
        kind, here, shards, all_shards, moving, waiting, unknown_outcomes, observed_keys, stored,
        ..,
    }
    importable! { FindError: Start, Address, Resolve, Ask }
    fields! { GroupReport: name, size, members, .. }
    fields! { LinkReport:
        peer, state, round_trip_ms, sent, received, refused, lost, queued, queued_bytes,
        waiting_asks, last_failure, ..,
    }
    fields! { ListedRow: id, wire_name, value, .. }
    fields! { ListedState: key, value, wire_name, bytes, .. }
    fields! { MemberReport:
        node, status, is_reachable, unreachable_by, is_oldest, roles, app_version, data_centre, ..,
    }
    associated! { MemberReport: address, takes_questions }
    importable! { MessageKind: Tell, Ask, Reply, Failure, Gap }
    fields! { NodeReport:
        node, tellwire, phase, is_ready, cluster, leader, members, problems, diagnostics, downing,
        missed, ..,
    }
    associated! { NodeReport: address, members_up }
    fields! { PendingReport: id, key, origin, name, due_ms, attempts, error, wire_name, sender, .. }
    fields! { Recent: entries, missed, last, .. }
    fields! { RecentEntry: number, time_ms, kind, text, count, target, manifest, peer, cause, .. }
    fields! { RecordedMessage:
        time_ms, way, kind, ask, target, entity, sender, wire_name, size, missed, text, hex, ..,
    }
    associated! { RecordedMessage: gap, payload }
    fields! { Recording: messages, missed, last, .. }
    fields! { RecordingHead: recording, node, with, .. }
    associated! { RecordingHead: address }
    fields! { RowFilter: is_reversed, limit, after, .. }
    fields! { RowListing: rows, next, .. }
    fields! { StateFilter: index, equals, prefix, from, before, is_reversed, limit, cursor, .. }
    fields! { StateListing: states, next, indexes, .. }
    fields! { StateReport: version, wire_name, bytes, state, error, collections, .. }
    importable! { StateText: Json, Hex }
    fields! { StoredCounts:
        delivered, lateness_ms, retried, exhausted, parked, given_up, repeated, running_tasks, ..,
    }
    importable! { Way: Received, Sent }
}
