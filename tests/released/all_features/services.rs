//! The public names of the services, under `tellwire::service` and at their short paths.

/// `tellwire::database`.
mod database {
    use tellwire::database::{Location, NoStore, running_nodes};

    importable! { Location: Postgres, File }
    associated! { Location: parse }
}

/// `tellwire::entity`.
mod entity {
    use tellwire::entity::{
        AskOnceError, Collection, Cursor, EditError, EncodedEntity, EncodedRequest, EncodedRows,
        EncodedState, Entities, EntitiesBuilder, EntitiesError, Entity, EntityId, EntityRef, Found,
        GaveUp, LeaseGate, MessageOrigin, Page, ParseCursorError, PendingError, PendingMessage,
        PersistentEntity, PostTarget, Query, ReadError, RouteAskError, RouteError, Row, RowId,
        RowPage, Rows, Span, StateStream, StoredMessage, StoredRole, Task, TaskId, TaskIds,
        TypeCount, TypedEntityRef, Verdict, VerifyBuilder, VerifyError, VerifyFailure, VerifyFault,
        VerifyReport,
    };

    importable! { AskOnceError:
        Failed, NotHandled, Unsupported, InvalidId, Reply, Unknown, FingerprintMismatch,
    }
    associated! { Collection<u64, String>: name, new }
    importable! { EditError:
        NotHost, NotFound, Conflict, Decode, Unsupported, Failed, Route, Unknown, NotEditable,
    }
    fields! { EncodedRequest: message, then, accepted }
    associated! { EncodedRows: stage }
    fields! { EncodedState: encoded, index_values }
    fields! { Found<String>: key, state, .. }
    fields! { GaveUp: attempts, error, is_cancelled, .. }
    associated! { LeaseGate: is_open, opened }
    importable! { MessageOrigin: Reminder, Post, Schedule, Request, Task, Cancellation, Outcome }
    fields! { Page<String>: entries, next, .. }
    importable! { PendingError: NotPersistent, OtherStore, NotParked, Store, Stopped }
    fields! { PendingMessage: id, key, origin, due, attempts, error, wire_name, .. }
    associated! { Query: all, equals, index, limit, prefix, reverse }
    importable! { ReadError:
        NotReadable, Unsupported, UnknownIndex, IndexBuilding, NeedsIndex, TooMany, Store, Decode,
        Route, CursorMismatch, UnknownCollection, RowIdType,
    }
    fields! { Row<u64, String>: id, value, .. }
    fields! { RowPage<u64, String>: entries, next, .. }
    associated! { Rows<u64, String>: get, list, put, remove }
    associated! { Span<String>: all, limit, prefix, reverse }
    associated! { StateStream<String>: next }
    fields! { StoredMessage: name, scheduled, missed, attempt, token, .. }
    importable! { StoredRole: State, Message, Continuation, Outcome, Row }
    associated! { TaskId: parse, token }
    associated! { TaskIds: nth }
    fields! { TypeCount:
        role, wire_name, decoded, failed, unchecked, without_layout, earlier, dropped_fields, ..,
    }
    associated! { TypedEntityRef<String>: location, repeat_lost_asks, untyped, via }
    importable! { Verdict: Unchecked, Decoded, Indexed, Failed }
    associated! { VerifyBuilder: registry }
    importable! { VerifyError: Store, Registry, Index }
    fields! { VerifyFailure: key, message_id, role, wire_name, fault, row, cause, .. }
    importable! { VerifyFault: UnknownType, SchemaMismatch, Undecodable, Schedule, Unindexable }
    fields! { VerifyReport: kind, types, failures, other_kinds, .. }
    associated! { VerifyReport: decoded, failed, is_ok }
}

/// `tellwire::group`.
mod group {
    use tellwire::group::{
        AnyError, AskAnyError, BroadcastError, Group, GroupChange, GroupChanges, GroupError,
        NotAllTold, RouteAskError, RouteError, TypedGroup,
    };
}

/// `tellwire::journal`.
mod journal {
    use tellwire::journal::{
        Committed, CopyBuilder, CopyError, CopyPhase, CopyProgress, CopyReport, Fold, Follow,
        FollowError, Follower, FollowerBuilder, Journal, JournalError, Keep, ParkedRecord, Record,
        Records, Retention, SetAside, Store, StoreError, StoredState, SyncBuilder, SyncError,
        SyncReport, Synced, Syncing, Tail, Transaction,
    };

    importable! { CopyError: NotEmpty, InUse, Mismatch, Store }
    importable! { CopyPhase: Copying, Verifying }
    fields! { CopyProgress: phase, rows, total, .. }
    associated! { CopyReport: counts, rows, warnings }
    associated! { Fold<String, String, String>: follower }
    associated! { FollowerBuilder: max_attempts, named }
    associated! { StoredState: bytes, delete, wire_name }
    associated! { Tail<String>: next }
}

/// `tellwire::service::database`.
mod service_database {
    use tellwire::service::database::{Location, NoStore, running_nodes};
}

/// `tellwire::service::entity`.
mod service_entity {
    use tellwire::service::entity::{
        AskOnceError, Collection, Cursor, EditError, EncodedEntity, EncodedRequest, EncodedRows,
        EncodedState, Entities, EntitiesBuilder, EntitiesError, Entity, EntityId, EntityRef, Found,
        GaveUp, LeaseGate, MessageOrigin, Page, ParseCursorError, PendingError, PendingMessage,
        PersistentEntity, PostTarget, Query, ReadError, RouteAskError, RouteError, Row, RowId,
        RowPage, Rows, Span, StateStream, StoredMessage, StoredRole, Task, TaskId, TaskIds,
        TypeCount, TypedEntityRef, Verdict, VerifyBuilder, VerifyError, VerifyFailure, VerifyFault,
        VerifyReport,
    };

    associated! { Entities:
        discard, erase, here, local_count, parked, pending, purge, reindex, retry, shards, stop,
    }
    importable! { EntitiesError:
        Taken, Name, Shards, NotKept, Register, Stopped, OtherStore, Schedule, Index, ReadOnlyStore,
        Collection,
    }
    associated! { EntityRef:
        ask_encoded, ask_once_encoded, ask_once_encoded_with_fingerprint, ask_stream_encoded,
        begin_update_encoded, erase, finish_update_encoded, home, key, kind, location,
        observe_encoded, purge, read_encoded, repeat_lost_asks, send_encoded, sent_by, tell_encoded,
        via, wait_for_location, watch, when_home,
    }
}

/// `tellwire::service::group`.
mod service_group {
    use tellwire::service::group::{
        AnyError, AskAnyError, BroadcastError, Group, GroupChange, GroupChanges, GroupError,
        NotAllTold, RouteAskError, RouteError, TypedGroup,
    };

    importable! { AnyError: Empty, NoHost, Key, Tell, NoContact }
    importable! { AskAnyError: Empty, RunsNowhere, NoHost, Key, NoHome, Ask, NoContact }
    associated! { AskAnyError: may_have_run, may_have_succeeded }
    associated! { Group:
        ask_any_encoded, ask_stream_encoded, changes, member_for, members, name, repeat_lost_asks,
        send_any_encoded, sent_by, tell_all_encoded, tell_any_encoded, when_members,
    }
    importable! { GroupChange: Joined, Left }
    associated! { GroupChanges: next }
    importable! { GroupError: Name, NotLocal, Singleton, NotRegistered, Path, State, Stopped }
    fields! { NotAllTold: told, refused, .. }
    associated! { TypedGroup<String>: member_for, untyped }
}

/// `tellwire::service::journal`.
mod service_journal {
    use tellwire::service::journal::{
        Committed, CopyBuilder, CopyError, CopyPhase, CopyProgress, CopyReport, Fold, Follow,
        FollowError, Follower, FollowerBuilder, Journal, JournalError, Keep, ParkedRecord, Record,
        Records, Retention, SetAside, Store, StoreError, StoredState, SyncBuilder, SyncError,
        SyncReport, Synced, Syncing, Tail, Transaction,
    };

    importable! { Committed: Now, Before }
    associated! { Follow: start, tries }
    importable! { FollowError: Twice, Store, Stopped, Name, Unnamed }
    associated! { Follower: confirmed, last_error, name, stop, trouble, when_confirmed }
    associated! { Journal<String>:
        append, append_at, delete, follow, forget, keep, last, newest, open_to, parked, records,
        remove_follower, set_aside, set_retention, share, sync, tail,
    }
    importable! { JournalError:
        Name, OtherType, OtherStore, Message, TooLarge, Unreadable, Gone, Snapshot, Store,
        SnapshotSchema, Stopped, OtherState,
    }
    importable! { Keep: All, UntilConfirmed, For, Bytes }
    fields! { Record<String>: number, time, message, .. }
    associated! { Records<String>: next }
    fields! { SetAside<String>: follower, number, time, why, message, .. }
    associated! { Store:
        connect, connect_for_copy, connect_read_only, copy_to, entity_state, in_memory, leases,
        transaction,
    }
    importable! { StoreError:
        InUse, Newer, Damaged, Full, File, Away, Refused, Deleted, UnfinishedCopy, NotFound,
        ReadOnly,
    }
    importable! { SyncError: Closed, OtherType, Budget, Failed, Store }
    fields! { Synced: sent, received, bytes_sent, bytes_received, took, is_exhausted, .. }
    associated! { Syncing: max_bytes }
    associated! { Transaction: commit, handled }
}

/// `tellwire::service::singleton`.
mod service_singleton {
    use tellwire::service::singleton::{
        Run, Singleton, SingletonActor, SingletonBuilder, SingletonError,
    };

    fields! { Run: number, path, .. }
    associated! { Singleton: local_run, runs_here, stop }
    associated! { SingletonBuilder:
        leased, only_from, start, takes_over_quickly, takes_over_slowly,
    }
    importable! { SingletonError: Taken, Name, NoLease, Stopped }
}

/// `tellwire::service::state`.
mod service_state {
    use tellwire::service::state::{
        Change, Changes, Members, NotReached, Reached, State, StateError, Unreadable, Write,
    };

    fields! { Change<String>: key, value, .. }
    associated! { Changes<String>: next }
    importable! { Members: All, Majority, Number }
    fields! { NotReached: has, lacks, needed, .. }
    fields! { Reached: members, took, .. }
    associated! { State<String>: changes, entries, get, remove, set, set_at, version, when_ready }
    importable! { StateError: Name, Reserved, TooLarge, Full, Outdated, Value, Stopped }
    fields! { Unreadable: state, key, why, .. }
    associated! { Write: reached, version }
}

/// `tellwire::service::stream`.
mod service_stream {
    use tellwire::service::stream::{
        EncodedStreamSender, ReplyStream, StreamError, StreamSendError, StreamSender,
    };
}

/// `tellwire::service::watch`.
mod service_watch {
    use tellwire::service::watch::{Cause, Terminated, Watch, WatchError};

    importable! { Cause:
        Stopped, NodeLeft, NodeDowned, NodeRestarted, Unreachable, Unknown, Unwatchable, Panicked,
    }
    fields! { Terminated: path, key, cause, .. }
    associated! { Watch: unreachable_after }
    importable! { WatchError: Unwatchable, TooMany, NotAccepted, Stopped, Via }
}

/// `tellwire::singleton`.
mod singleton {
    use tellwire::singleton::{Run, Singleton, SingletonActor, SingletonBuilder, SingletonError};
}

/// `tellwire::state`.
mod state {
    use tellwire::state::{
        Change, Changes, Members, NotReached, Reached, State, StateError, Unreadable, Write,
    };
}

/// `tellwire::stream`.
mod stream {
    use tellwire::stream::{
        EncodedStreamSender, ReplyStream, StreamError, StreamSendError, StreamSender,
    };

    associated! { EncodedStreamSender: accepts, closed, finish, is_closed, ready, takes, try_send }
    associated! { ReplyStream<String>: next }
    importable! { StreamError: Failed, Aborted, Expired, Lost, Item }
    importable! { StreamSendError: Closed, Full, Item }
    associated! { StreamSender<String>: closed, finish, is_closed, send }
}

/// `tellwire::watch`.
mod watch {
    use tellwire::watch::{Cause, Terminated, Watch, WatchError};
}
