//! The methods of public traits.

/// Checks that a trait has the given methods.
macro_rules! methods {
    ($trait:path: $($name:ident),+ $(,)?) => {
        const _: () = {
            fn check<T: $trait>() {
                $(crate::exists(T::$name);)+
            }
        };
    };
}

methods! { tellwire::codec::Codec<String>: encode, decode, encode_checked }
methods! { tellwire::codec::RemoteReply<String>: remote }
methods! { tellwire::entity::EncodedEntity:
    handle, state_names, index_names, convert_states, convert_rows,
}
methods! { tellwire::entity::PersistentEntity: handle, refusal, on_activate, on_deactivate }
methods! { tellwire::entity::PostTarget<String>: entity_ref }
methods! { tellwire::entity::RowId: as_arg }
methods! { tellwire::entity::Task: run }
methods! { tellwire::lease::Lease: take, give_back, id, instance_id, take_unless_expired }
methods! { tellwire::membership::detector::FailureDetector:
    fresh, heartbeat, traffic, is_monitoring, is_available, suspicion,
}
methods! { tellwire::membership::downing::DowningStrategy:
    decide, identity, counted_role, counted_between, keeps_one_side, has_lease, lease_id,
    keeps_majority,
}
methods! { tellwire::node::Actor<String>: receive, on_start, on_stop }
methods! { tellwire::node::GossipSink:
    receive, is_member, has_member_at, generation, receive_roster, receive_succession,
}
methods! { tellwire::node::Mailbox<String>: try_deliver, try_deliver_batch, is_gone, is_idle, room }
methods! { tellwire::node::Outcome: failure }
methods! { tellwire::node::RemoteMessageSink: deliver }
methods! { tellwire::node::TryActor<String>: try_receive, on_start, on_stop }
methods! { tellwire::path::IntoActorPath: into_actor_path }
methods! { tellwire::seeds::Seeds: find, describe }
methods! { tellwire::singleton::SingletonActor: into_local }
methods! { tellwire::testkit::cluster::invariants::Invariant: name, check }
methods! { tellwire::testkit::mailbox::Subject<String>: mailbox, take, close }
methods! { tellwire::testkit::network::invariants::Invariant: name, check, check_end }
methods! { tellwire::transport::Listener: endpoint, accept }
methods! { tellwire::transport::Transport:
    scheme, privacy, listen, dial, places, concerns, diagnostics, why_no_member,
}
methods! { tellwire_proto::__private::Upgrade<String>: upgrade }
methods! { tellwire_proto::__private::Wordless: words }
methods! { tellwire_proto::config::SettingsGroup: add_names }
methods! { tellwire_proto::config::ValueFormat<String>: add_names }
