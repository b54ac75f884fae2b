//! The path through a recording: `tellwire record` at the writer's build, and `tellwire replay` to
//! the reader's build.

use std::env;
use std::process::Stdio;

use tellwire::Node;
use tellwire::node::Peers;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::builds::Build;
use crate::outcomes::{Outcome, Outcomes, WAIT};
use crate::properties::{Judge, Path};

pub(crate) async fn check(judge: &mut Judge) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("recording.jsonl");
    let file = file.to_str().unwrap();
    let recorded = record(judge, file).await;
    if recorded.is_empty() {
        return;
    }
    let outcomes = Outcomes::default();
    let node = start(judge, judge.direction.reader, &outcomes).await;
    outcomes.watch(&node);
    let output = tellwire(&node).args(["replay", "--fast", file]).output().await.unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    for index in recorded {
        // The command itself refuses to send a message whose schema hash differs.
        let outcome = if judge.is_mismatch() && !output.status.success() {
            outcomes.take(&sink(index)).unwrap_or_else(|| Outcome::Refused(printed.clone()))
        } else {
            outcomes.next(&sink(index)).await
        };
        judge.check(Path::Replay, index, &outcome);
    }
}

/// Records a tell of each sample, and returns the indexes of those that the sender has accepted.
async fn record(judge: &Judge, file: &str) -> Vec<usize> {
    let writer = judge.direction.writer;
    let receiver = start(judge, writer, &Outcomes::default()).await;
    let sender = start(judge, writer, &Outcomes::default()).await;
    // Only an existing link can be recorded.
    tellwire::admin::Admin::new(&sender, &receiver.address()).unwrap().ping().await.unwrap();
    let mut command = tellwire(&receiver);
    command.args(["record", &sender.address().to_string(), "--payloads", "--to", file]);
    let mut recorder = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(recorder.stdout.take().unwrap()).lines();
    let mut next_line = async || timeout(WAIT, lines.next_line()).await.unwrap().unwrap().unwrap();
    next_line().await;

    let mut recorded = Vec::new();
    for (index, value) in judge.values() {
        let actor = sender.resolve(receiver.path(&*sink(index)).unwrap()).unwrap();
        if writer.host.tell(&actor, &value).is_ok() {
            recorded.push(index);
        }
    }
    if let Some(last) = recorded.last() {
        while !next_line().await.contains(&sink(*last)) {}
    }
    recorder.kill().await.unwrap();
    recorded
}

async fn start(judge: &Judge, build: &Build, outcomes: &Outcomes) -> Node {
    let builder = Node::builder("Test").registry(build.registry()).admin(Peers::Trusted);
    let node = builder.listen("tcp://127.0.0.1:0").start().await.unwrap();
    for (index, _) in judge.values() {
        build.host.spawn_sink(&node, &sink(index), outcomes);
    }
    node
}

/// Returns the command line, which Cargo puts above the directory of the tests.
fn tellwire(node: &Node) -> Command {
    let mut program = env::current_exe().unwrap();
    program.pop();
    program.set_file_name(format!("tellwire{}", env::consts::EXE_SUFFIX));
    assert!(program.exists(), "{} is missing; use `cargo test-all`", program.display());
    let mut command = Command::new(program);
    command.args(["--node", &node.address().to_string()]).kill_on_drop(true);
    command
}

fn sink(index: usize) -> String {
    format!("/user/sink-{index}")
}
