//! Generated pairs of an old and a new type: on every path, a value is read as it was written, or
//! refused.
//!
//! A process caches the layout of each Rust type, and compiling every path for every type would
//! take too long. So a few message types stand for whichever pair `TELLWIRE_PAIR` names, and the
//! test runs itself once for each pair. Set that variable to check a single pair.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod builds;
mod hosts;
mod links;
mod meaning;
mod outcomes;
mod pairs;
mod properties;
mod replay;
mod stores;

use std::process::Command;
use std::sync::Mutex;
use std::{env, thread};

use crate::builds::Direction;
use crate::properties::Judge;

/// Guarantee: no-misreading.
#[test]
fn values_on_links_and_in_stores_are_read_as_written_or_refused() {
    for_each_pair(|| {
        let mut violations = Vec::new();
        for direction in Direction::all() {
            let mut judge = Judge::new(direction);
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
                links::check(&mut judge).await;
                stores::check(&mut judge).await;
            });
            violations.extend(judge.violations);
        }
        violations
    });
}

#[test]
fn replayed_values_are_read_as_recorded_or_refused() {
    for_each_pair(|| {
        // A replay takes real time, so the pairs take the directions in turn.
        let directions = Direction::all();
        let mut judge = Judge::new(directions[pairs::current().number / 2 % directions.len()]);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(replay::check(&mut judge));
        judge.violations
    });
}

/// Runs the calling test in a process for each pair. `check` returns the violations.
fn for_each_pair(check: fn() -> Vec<String>) {
    if env::var_os(pairs::VARIABLE).is_some() {
        let violations = check();
        assert!(violations.is_empty(), "{}\n{}", pairs::current(), violations.join("\n"));
        return;
    }
    let test = thread::current().name().unwrap().to_owned();
    let remaining = Mutex::new(pairs::ALL.iter());
    let next = || remaining.lock().unwrap().next();
    let work = || Vec::from_iter(std::iter::from_fn(next).filter_map(|it| run(&test, it.number)));
    let failures: Vec<String> = thread::scope(|scope| {
        let workers = [(); PROCESSES].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert!(failures.is_empty(), "{} pairs failed:\n{}", failures.len(), failures.join("\n"));
}

/// Runs a test for one pair, and returns its output if it fails.
fn run(test: &str, pair: usize) -> Option<String> {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(pairs::VARIABLE, pair.to_string());
    let output = command.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("running 1 test"), "no test {test}");
    let errors = String::from_utf8_lossy(&output.stderr);
    (!output.status.success()).then(|| format!("{}={pair}: {errors}", pairs::VARIABLE))
}

const PROCESSES: usize = 3;
