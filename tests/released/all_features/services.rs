//! The public names of `tellwire::service`.

/// `tellwire::service::entity`.
mod service_entity {
    use tellwire::service::entity::{Entities, EntitiesBuilder, EntitiesError, Entity, EntityRef};

    associated! { Entities: here, shards, stop }
    importable! { EntitiesError: Taken, Name, Shards, NotKept, Register, Stopped }
    associated! { EntityRef:
        ask_encoded, home, key, kind, repeat_lost_asks, send_encoded, sent_by, tell_encoded, via,
        watch, when_home,
    }
}

/// `tellwire::service::group`.
mod service_group {
    use tellwire::service::group::{
        AnyError, AskAnyError, Group, GroupChange, GroupChanges, GroupError, NotAllTold, TypedGroup,
    };

    importable! { AnyError: Empty, NoHost, Key, Tell }
    importable! { AskAnyError: Empty, RunsNowhere, NoHost, Key, NoHome, Ask }
    associated! { AskAnyError: may_have_run }
    associated! { Group:
        ask_any_encoded, changes, member_for, members, name, repeat_lost_asks, send_any_encoded,
        sent_by, tell_all_encoded, tell_any_encoded, when_members,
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
        Committed, Fold, Follow, FollowError, Follower, Journal, JournalError, Keep, Record,
        Records, SetAside, Store, StoreError, SyncError, Synced, Syncing, Transaction,
    };

    importable! { Committed: Now, Before }
    associated! { Follow: start, tries }
    importable! { FollowError: Twice, Store, Stopped }
    associated! { Follower: confirmed, name, stop, trouble, when_confirmed }
    associated! { Journal<String>:
        append, append_at, follow, forget, keep, last, newest, open_to, records, set_aside, share,
        sync,
    }
    importable! { JournalError:
        Name, OtherType, OtherStore, Message, TooLarge, Unreadable, Gone, Snapshot, Store,
    }
    importable! { Keep: All, UntilConfirmed, For, Bytes }
    fields! { Record<String>: number, time, message, .. }
    associated! { Records<String>: next }
    fields! { SetAside<String>: follower, number, time, why, message, .. }
    associated! { Store: connect, in_memory, leases, transaction }
    importable! { StoreError: InUse, Newer, Damaged, Full, File, Away, Refused }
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
    associated! { Singleton: runs_here, stop }
    associated! { SingletonBuilder: leased, only_from, start }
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
