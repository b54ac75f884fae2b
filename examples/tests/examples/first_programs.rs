//! Runs the listings of the README and of "Remote actors in five minutes" as real processes.
//! `tests/layers` checks that the listings equal these examples.

use crate::{Example, ExampleOutput, closed_endpoint};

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

fn run_client(path: &str) -> ExampleOutput {
    Example::start("counter_client", &[path]).finish()
}

#[test]
fn readme_program_sends_tells_between_two_terminals() {
    let (mut greeter, path) = start_server("greeter");
    for name in ["Ada", "Bob"] {
        let output = Example::start("greeter", &[host_and_port(&path), name]).finish();
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_eq!(output.stderr, [""; 0]);
        greeter.stdout.expect(&format!("Hello, {name}!"));
    }
}

#[test]
fn counter_client_works_with_every_server() {
    let kameo = cfg!(feature = "kameo").then_some("counter_kameo");
    for name in ["counter_server", "counter_sink"].into_iter().chain(kameo) {
        let (mut server, path) = start_server(name);
        let output = run_client(&path);
        assert_eq!(output.code, Some(0), "{name}: {output:?}");
        assert_eq!(output.stdout, ["The counter replied 5"], "{name}");
        assert_eq!(output.stderr, [""; 0], "{name}");
        server.stdout.expect("The total is 2");
        server.stdout.expect("The total is 5");
    }
}

#[test]
fn misspelled_path_prints_what_the_manual_shows() {
    let (_server, path) = start_server("counter_server");
    let mut output = run_client(&path.replace("counter", "conter"));
    assert_eq!(output.code, Some(1), "{output:?}");

    let page = include_str!("../../../docs/quickstart.md");
    let page = page.replace("127.0.0.1:2552", host_and_port(&path));
    let shown = page.lines().skip_while(|line| !line.ends_with("/user/conter")).skip(1);
    let mut shown: Vec<_> = shown.take_while(|line| *line != "```").collect();
    // The reports of the tell and of the ask can arrive in either order.
    shown.sort_unstable();
    output.stderr.sort_unstable();
    assert_eq!(output.stderr, shown);
}

#[test]
fn path_with_other_host_name_prints_advertised_address() {
    let (_server, path) = start_server("counter_server");
    let output = run_client(&path.replace("127.0.0.1", "localhost"));
    assert_eq!(output.code, Some(1), "{output:?}");
    let advertised = path.trim_end_matches("/user/counter");
    assert!(output.stderr.iter().any(|line| line.contains(advertised)), "{output:?}");
}

#[test]
fn wrong_seed_port_prints_connection_refused_first() {
    let (_socket, endpoint) = closed_endpoint();
    let seed = host_and_port(&endpoint);
    let mut sender = Example::start("greeter", &[seed, "Ada"]);
    let first = sender.stderr.find(|_| true);
    assert!(first.contains(seed) && first.contains("refused"), "{first}");
}
