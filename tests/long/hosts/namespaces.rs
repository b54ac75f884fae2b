//! Test isolation with Linux namespaces, so that a scenario affects no other process and leaves
//! nothing behind.
//!
//! Requires Linux with `unshare`, `nsenter`, `ip` and `nft`, and either root or permission to
//! create user namespaces. A scenario is the first process in its namespaces. The namespaces are
//! destroyed when the scenario exits, and the scenario exits when its parent process does.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use tellwire::testkit::Process;
use tellwire::testkit::processes::{self, ProcessBuilder};
use tokio::process::Command;

/// Returns `Some` if the named test is already running in its own namespaces.
///
/// Otherwise, reruns the whole test in new namespaces and returns `None`. Panics if the rerun
/// fails.
#[expect(clippy::print_stdout, reason = "prints the output of the namespaced process")]
pub(crate) async fn isolate(test: &str) -> Option<()> {
    if env::var_os(INSIDE_ENV).is_some() {
        // No commands are sent. Reading standard input makes this process exit together with its
        // parent.
        drop(processes::orders());
        return Some(());
    }
    let mut process = namespaced_process(test).await?.start().unwrap();
    let timeout =
        if test.starts_with("failover_figures") { MEASUREMENT_TIMEOUT } else { TEST_TIMEOUT };
    let status = process.ended(timeout).await.unwrap();
    assert!(status.success() && has_run(&process), "{test} failed");
    println!("{}", process.output());
    None
}

/// Returns a builder for a process that runs a test of this binary in new namespaces. If the system
/// does not allow namespaces, prints the reason and returns `None`.
pub(crate) async fn namespaced_process(test: &str) -> Option<ProcessBuilder> {
    let mut errors = String::new();
    for privilege_flags in [&[][..], &["--map-root-user"]] {
        let flags = [privilege_flags, &NAMESPACE_FLAGS].concat();
        let probe = Command::new("unshare")
            .args(&flags)
            .args(["sh", "-c", &format!("{SETUP} && {CAPABILITY_CHECK}")])
            .stdin(Stdio::null())
            .output();
        match probe.await {
            Ok(probe) if probe.status.success() => return Some(unshare_command(&flags, test)),
            Ok(probe) => errors += &String::from_utf8_lossy(&probe.stderr),
            Err(error) => errors += &format!("unshare: {error}\n"),
        }
    }
    tellwire::testkit::report_skipped(&format!(
        "this system does not allow network namespaces\n{errors}"
    ));
    None
}

fn unshare_command(flags: &[&str], test: &str) -> ProcessBuilder {
    Process::program("unshare", test)
        .args(flags)
        .args(["sh", "-c", &format!("{SETUP} && exec \"$0\" \"$@\"")])
        .args(this_test(test))
        .env(INSIDE_ENV, "1")
        .env("RUST_BACKTRACE", "0")
}

/// Returns whether the process found the named test and the test passed.
pub(crate) fn has_run(process: &Process) -> bool {
    process.output().contains("1 passed")
}

/// Returns the command line that runs a single test of this binary.
pub(crate) fn this_test(test: &str) -> [String; 5] {
    let binary = env::current_exe().unwrap().to_str().unwrap().to_owned();
    [&binary, test, "--exact", "--nocapture", "--include-ignored"].map(str::to_owned)
}

/// The environment variable that is set inside the test's namespaces.
const INSIDE_ENV: &str = "HOSTS_INSIDE";
const NAMESPACE_FLAGS: [&str; 6] =
    ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Mounts a private `/run/netns`, where `ip` stores the names of the hosts' namespaces.
const SETUP: &str = "mount -t tmpfs none /run && mkdir /run/netns";
/// Checks that network namespaces, bridges and veth pairs can be created.
const CAPABILITY_CHECK: &str =
    "ip netns add trial && ip link add name bridge type bridge && ip link add name port type veth";
/// The timeout for a whole test, which a passing test never reaches.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for a measurement, which can run for an hour.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(7_200);
