//! End-to-end test of the `gateway` example, as three processes.

use std::io::Write;
use std::net::TcpStream;

use tellwire::testkit::reserve_endpoint;

use crate::{Example, Lines};

#[test]
fn device_is_served_through_other_nodes_and_after_a_crash() {
    let endpoints = [(); 3].map(|()| reserve_endpoint("tcp"));
    let seeds = endpoints[..2].join(",");
    let mut nodes = endpoints.each_ref().map(|endpoint| {
        let variables = [("GATEWAY_LISTEN", endpoint.as_str()), ("GATEWAY_SEEDS", &seeds)];
        Example::start_with("gateway", &["127.0.0.1:0"], &variables)
    });
    let fronts = nodes.each_mut().map(|node| {
        let prefix = "accepting devices at ";
        node.stdout.find(|line| line.starts_with(prefix))[prefix.len()..].to_owned()
    });

    let (_socket, mut watcher) = connect(&fronts[1], "WATCH mill");
    let (mut pump, mut commands) = connect(&fronts[2], "DEVICE mill pump");
    watcher.expect("ONLINE pump");
    writeln!(pump, "READ 700").unwrap();
    watcher.expect("ALARM pump 700");
    let survey = connect(&fronts[2], "SURVEY mill").1.rest();
    assert!(matches!(&survey[..], [line] if line.contains("scored: 1")), "{survey:?}");
    connect(&fronts[2], "UPDATE mill").1.rest();
    commands.expect("PART 50");

    // The first seed is the oldest member, so it runs the registry.
    let [first, _second, _third] = nodes;
    drop(first);
    std::thread::spawn(move || {
        for line in commands.lines {
            if let ["DO", number, "blink"] = line.split(' ').collect::<Vec<_>>()[..] {
                writeln!(pump, "ACK {number}").unwrap();
            }
        }
    });
    // The device is offline until its session has registered with the next run.
    while connect(&fronts[1], "SEND pump blink").1.rest() != ["done by pump"] {
        assert!(!watcher.time_left().is_zero(), "the device stays offline");
    }
    assert_eq!(connect(&fronts[1], "SEND fan blink").1.rest(), ["ERROR the device is offline"]);
}

/// Opens a connection with a request, and returns the connection and the lines of the response.
fn connect(front: &str, request: &str) -> (TcpStream, Lines) {
    let mut socket = TcpStream::connect(front).unwrap();
    writeln!(socket, "{request}").unwrap();
    let lines = Lines::new(socket.try_clone().unwrap());
    (socket, lines)
}
