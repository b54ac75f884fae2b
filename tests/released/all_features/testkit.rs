//! The public names of `tellwire::testkit` and `tellwire::fuzzing`.

/// `tellwire::fuzzing`.
mod fuzzing {
    use tellwire::fuzzing::read;
}

/// `tellwire::testkit`.
mod itself {
    use tellwire::testkit::{
        Controller, DatabaseConnection, DeadLetters, FaultProxy, Faults, Leases, Members, Network,
        NetworkError, Overdue, Postgres, Probe, Process, RecordedTell, RecordingSink,
        SimulatedDatabase, Simulation, Spread, TestClock, TooFew, World, eventually,
        report_skipped,
    };

    associated! { Controller: address, command, get, joined, present, put, remove, shutdown, wait }
    associated! { DatabaseConnection: cut, restore, store }
    associated! { DeadLetters: expect, expect_none, of }
    associated! { FaultProxy: address, bind, bind_udp, handle, to }
    associated! { Faults:
        ALL, CLOCK_SKEW, CLOCK_STEPS, CRASHES, CRASH_LOOPS, DATABASE, DATABASE_FAILOVERS,
        DATABASE_OUTAGES, DATA_LOSS, DEGRADATION, DEPLOYS, EARLY_FAULTS, EXPIRED_GRACE_PERIODS,
        FAILED_COMMITS, FAILURES, FULL_RESTARTS, GROUP_OUTAGES, LASTING_FAULTS, LONG_OUTAGES, NONE,
        ORDINARY, OUTSIDERS, PARTITIONS, PASSIVATION, PAUSES, REFUSED_JOINERS, RESTARTS, RESTORES,
        SCALING, SECOND_DEPLOYMENTS, SEVERE, SLOW_DATABASE, SLOW_HOSTS, SLOW_NETWORK, STRAYS,
        contains, without,
    }
    associated! { Leases: another_way, holder, names, new, set_away }
    associated! { Members: all_up, leader_is, reachable, removed, unreachable, watch, within }
    associated! { Network:
        address, builder, clock, crash, cut, cut_one_way, ignore, is_live, isolate, members, mesh,
        node, nodes, number_of, pair, reconnect, recover, reset, restart, set_conditions, settle,
        size, split, trace, transport, verify,
    }
    importable! { NetworkError:
        NoSuchNode, UnknownAddress, Crashed, SameNode, InTwoGroups, Size, OutOfRange, Start,
    }
    associated! { Postgres: crash, database, run, socket, start, start_again, start_with, url }
    associated! { Probe<String>: expect, expect_none, expect_within, path, receive, receive_within }
    associated! { Process: ended, kill, name, output, pause, resume, say }
    fields! { RecordedTell: target, wire_name, payload, sender, .. }
    associated! { RecordingSink: is_empty, len, new, take, wait_for }
    associated! { SimulatedDatabase: connect, latency, new }
    associated! { Simulation:
        allow_panics, faults, hosts, settle_timeout, through_database, time_limit,
        without_lease_backend, without_operator,
    }
    associated! { Spread:
        agree, bytes, cut, elapsed, kept, new, reach, read, remove, run_for, skew, skew_back,
        version, with_settings, write,
    }
    associated! { TestClock: advance, drift, new, set, step_ahead, step_back, time }
    fields! { TooFew: wanted, recorded, deadline, .. }
    associated! { World:
        advance, client, crash, endure, host, hosts, is_upgraded, node, now, outsiders,
        reaches_database, restart, roll_back, scenario, seed, settle, store, trace, upgrade,
    }
}

/// `tellwire::testkit::barrier`.
mod testkit_barrier {
    use tellwire::testkit::barrier::{
        Arrivals, BarrierError, Command, Commands, Controller, ControllerSettings, Participant,
    };

    fields! { Arrivals: round, arrived, missing, .. }
    importable! { BarrierError:
        ControllerDown, ControllerSilent, TimedOut, BadText, Refused, Malformed, NotUnderstood,
        Unexpected, NotThere, Nodes, Io,
    }
    importable! { Command: Blackhole, Pass, Exit }
    associated! { Commands: next, obey }
    fields! { ControllerSettings:
        listen, max_nodes, max_links, max_line, max_labels, max_values, max_waiting, join_timeout,
        ..,
    }
    associated! { Participant: barrier, commands, get, join, leave, put }
}

/// `tellwire::testkit::cluster`.
mod testkit_cluster {
    use tellwire::testkit::cluster::{
        AfterEnd, Failure, Farewell, Fault, NetworkSettings, Seeds, SimCluster, SimSettings, Start,
        Tamper, Trace, Traffic, Wire, address,
    };

    importable! { AfterEnd: Stop, BeginAnew }
    fields! { Failure: seed, at, fault, trace, .. }
    importable! { Farewell: Silent, Quarantine }
    importable! { Fault: Broken, Missed, Spinning }
    fields! { NetworkSettings: latency, jitter, loss, duplication, .. }
    associated! { NetworkSettings: with_delay, with_duplication, with_loss }
    associated! { Seeds: from_environment, range }
    associated! { SimCluster:
        agrees, carries, crash, cut, cut_one_way, data_centre, down, elapsed, end_faults, events,
        gossip, inject, inject_bytes, is_paused, isolate, join, leave, membership, mend, name_seeds,
        new, now, own, pause, recover, require, restart, resume, rng, run_for, running, seed,
        set_network, settle, split, standing, start, stop_cause, tamper, trace, traffic, try_join,
        undisturbed_for, was_ordered_down, with_invariants,
    }
    fields! { SimSettings:
        seed, network, wire, farewell, after_end, answers_after_end, timer_lag, exit_tasks,
        trace_lines, ..,
    }
    associated! { SimSettings:
        seeded, with_after_end, with_answers_after_end, with_farewell, with_network,
        with_trace_lines, with_wire,
    }
    fields! { Start: profile, settings, strategy, wall_clock, .. }
    associated! { Start: with_profile, with_settings, with_wall_clock }
    associated! { Trace: digest, lines }
    fields! { Traffic: pdus, bytes, heartbeat_bytes, .. }
    importable! { Wire: Passed, Counted, Spelt }
}

/// `tellwire::testkit::cluster::invariants`.
mod testkit_cluster_invariants {
    use tellwire::testkit::cluster::invariants::{
        DistinctAges, Forward, HonestMajority, Invariant, Look, NoReturn, OneLeader, standard, that,
    };

    fields! { Look: cluster, node, own, membership, .. }
}

/// `tellwire::testkit::cluster::invariants::agreement`.
mod testkit_cluster_invariants_agreement {
    use tellwire::testkit::cluster::invariants::agreement::{describe, obstacle};
}

/// `tellwire::testkit::codec`.
mod testkit_codec {
    use tellwire::testkit::codec::{
        Gap, Meter, SerdeCodec, conforms, conforms_within, message_conforms,
        message_conforms_within,
    };

    importable! { Gap: NonFinite, NestedOptions, StructuredKeys, SelfDescription, Framing }
}

/// `tellwire::testkit::codec::odd`.
mod testkit_codec_odd {
    use tellwire::testkit::codec::odd::{
        Claim, NestedFields, NestedLists, NestedMaps, NestedOptions, NestedVariants, Panics,
        Refuses,
    };

    importable! { NestedVariants: Leaf, Deep }
}

/// `tellwire::testkit::codec::zoo`.
mod testkit_codec_zoo {
    use tellwire::testkit::codec::zoo::{
        Blob, Choices, Floats, Less, Loose, Maps, Marker, More, NestedChoices, Numbers, Pair,
        SelfDescribed, SerdeCodec, Shape, Shapes, StructuredKeys, Tagged, Texts, Wrapped,
    };

    importable! { Loose: Number, Text, Many, Named }
    importable! { Shape: Unit, Newtype, Tuple, Struct, Boxed, Named, Empty }
    importable! { Tagged: Gift, Item }
}

/// `tellwire::testkit::downing`.
mod testkit_downing {
    use tellwire::testkit::downing::{Gap, conforms};

    importable! { Gap: BothSides, UnevenNews, IndirectlyConnected }
}

/// `tellwire::testkit::mailbox`.
mod testkit_mailbox {
    use tellwire::testkit::mailbox::{Subject, conforms};
}

/// `tellwire::testkit::network`.
mod testkit_network {
    use tellwire::testkit::network::{
        Conditions, MAX_NODES, Network, NetworkBuilder, NetworkError,
    };

    fields! { Conditions: latency, jitter, bandwidth, frame_loss, link_loss, corruption, .. }
    associated! { NetworkBuilder:
        bandwidth, conditions, corruption, frame_loss, invariants, jitter, latency, link_loss, seed,
        start, trace_lines,
    }
}

/// `tellwire::testkit::network::invariants`.
mod testkit_network_invariants {
    use tellwire::testkit::network::invariants::{
        Accounted, BoundedQueues, Broken, Fenced, HeldLink, InOrder, Invariant, Look, OneLink,
        Step, standard, that,
    };

    fields! { Broken: seed, at, invariant, why, trace, .. }
    fields! { HeldLink: node, peer, link, age, .. }
    associated! { InOrder: new }
    associated! { Look: elapsed, links, nodes, step, touched }
    fields! { OneLink: patience, .. }
    importable! { Step: Carried, Fault }
}

/// `tellwire::testkit::processes`.
mod testkit_processes {
    use tellwire::testkit::processes::{
        CONTROLLER, NODE, Process, ProcessBuilder, ProcessError, end_with_parent, orders,
        participant,
    };

    associated! { ProcessBuilder: controller, max_output, start }
    importable! { ProcessError: NotBuilt, Start, EndedEarly, Late, System }
}

/// `tellwire::testkit::proxy`.
mod testkit_proxy {
    use tellwire::testkit::proxy::{
        Cut, DetourError, Detours, Direction, Drip, FaultProxy, Flow, MAX_LINKS, Mesh, ProxyHandle,
    };

    importable! { Cut: Silent, Reset }
    fields! { DetourError: text, .. }
    associated! { Detours: lead }
    importable! { Direction: ToTarget, FromTarget }
    fields! { Drip: bytes, every, .. }
    fields! { Flow: latency, jitter, bandwidth, drip, corruption, .. }
    associated! { Mesh:
        cut, deafen, detours, endpoint, heal, set_target, split, start, start_udp, way,
    }
    associated! { ProxyHandle:
        address, blackhole, half_close, links, pass, refuse, reset, seed, set_flow, set_target,
        stall,
    }
}

/// `tellwire::testkit::raw`.
mod testkit_raw {
    use tellwire::testkit::raw::{RawPeer, RawTell};

    associated! { RawPeer:
        expect_end, expect_frame, expect_tell, join, next_frame, over, send, send_frame, send_hello,
        tell,
    }
    fields! { RawTell: target, wire_name, correlation, payload, .. }
}

/// `tellwire::testkit::simulation`.
mod simulation {
    use tellwire::testkit::simulation::{
        BoxError, Failure, FailureKind, Faults, Scenario, Simulation, World,
    };

    associated! { Failure: is_reproducible, kind, scenario, seed }
    importable! { FailureKind: Error, Panic, Start, NotHealed, Parked, Overdue, TimeLimit }
    associated! { Scenario: faults, hosts, seed }
}

/// `tellwire::testkit::transport`.
mod testkit_transport {
    use tellwire::testkit::transport::{Subject, conforms};

    fields! { Subject: transport, anywhere, nobody, .. }
}
