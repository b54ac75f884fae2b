//! Runs the listings of the README and of "Remote actors in five minutes" as real processes.
//! `tests/layers` checks that the listings equal these examples.

use crate::{Example, closed_endpoint};

/// Starts a server on a free port, and returns the process and the path that it prints.
fn start_server(name: &str) -> (Example, String) {
    let mut server = Example::start(name, &["127.0.0.1:0"]);
    let prefix = "Waiting at ";
    let line = server.stdout.find(|line| line.starts_with(prefix));
    (server, line[prefix.len()..].to_owned())
}

/// Returns the `host:port` of a path or an endpoint.
fn host_and_port(path: &str) -> &str {
    let authority = path.split('/').nth(2).unwrap();
    authority.rsplit('@').next().unwrap()
}

#[test]
fn readme_program_sends_tells_between_two_terminals() {
    let (mut greeter, path) = start_server("greeter");
    let mut senders = Vec::new();
    for name in ["Ada", "Bob"] {
        let mut sender = Example::start("greeter", &[host_and_port(&path), name]);
        sender.stdout.expect(&format!("Greeting {path}"));
        greeter.stdout.expect(&format!("Hello, {name}!"));
        senders.push(sender);
    }
}

#[test]
fn counter_client_works_with_every_server() {
    let kameo = cfg!(feature = "kameo").then_some("counter_kameo");
    for name in ["counter_server", "counter_sink"].into_iter().chain(kameo) {
        let (mut server, path) = start_server(name);
        let mut client = Example::start("counter_client", &[&path]);
        client.stdout.expect("The counter replied 5");
        server.stdout.expect("The total is 2");
        server.stdout.expect("The total is 5");
    }
}

#[test]
fn wrapping_sink_prints_the_tell_and_the_ask() {
    let (mut server, path) = start_server("counter_sink");
    let _client = Example::start("counter_client", &[&path]);
    for _ in 0..2 {
        server.stdout.expect("Received bincode:counter.v1.Add for /user/counter");
    }
}

#[test]
fn stock_refuses_and_restarts_as_the_manual_shows() {
    let page = include_str!("../../../docs/quickstart.md");
    let shown = page.lines().skip_while(|line| !line.ends_with("/user/stock")).skip(1);
    let shown: Vec<_> = shown.take_while(|line| *line != "```").collect();
    assert_eq!(shown.len(), 4);

    let (_server, path) = start_server("counter_stock");
    // The second caller depends on the tell that resets the stock.
    for _ in 0..2 {
        let output = Example::start("counter_stock", &[&path]).finish();
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_eq!(output.stdout, shown);
    }
}

#[test]
fn misspelled_path_prints_what_the_manual_shows() {
    for name in ["counter_server", "counter_sink"] {
        let (_server, path) = start_server(name);
        let page = include_str!("../../../docs/quickstart.md");
        let page = page.replace("127.0.0.1:2552", host_and_port(&path));
        let shown = page.lines().skip_while(|line| !line.ends_with("/user/conter")).skip(1);
        let mut shown: Vec<_> = shown.take_while(|line| *line != "```").collect();
        assert_eq!(shown.len(), 3);

        let mut client = Example::start("counter_client", &[&path.replace("counter", "conter")]);
        let mut printed: Vec<_> = shown.iter().map(|_| client.stderr.find(|_| true)).collect();
        // The reports of the tell and of the ask can arrive in either order.
        shown.sort_unstable();
        printed.sort_unstable();
        assert_eq!(printed, shown, "{name}");
    }
}

#[test]
fn path_with_other_host_name_prints_advertised_address() {
    let (_server, path) = start_server("counter_server");
    let mut client = Example::start("counter_client", &[&path.replace("127.0.0.1", "localhost")]);
    let advertised = path.trim_end_matches("/user/counter");
    client.stderr.find(|line| line.contains("dead letter") && line.contains(advertised));
}

#[test]
fn wrong_seed_port_prints_connection_refused_first() {
    let (_socket, endpoint) = closed_endpoint();
    let seed = host_and_port(&endpoint);
    let mut sender = Example::start("greeter", &[seed, "Ada"]);
    let first = sender.stderr.find(|_| true);
    assert!(first.contains(seed) && first.contains("refused"), "{first}");
}
