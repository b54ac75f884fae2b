//! Tests that the command line reads its input in every form in which people save text.

#[path = "../common/saved_forms.rs"]
mod saved_forms;

use std::fs;
use std::process::Stdio;

use tellwire::Node;
use tellwire::node::Context;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use self::saved_forms::saved_forms;
use crate::command_line::{run_err, run_ok};
use crate::states::Orders;
use crate::text;

#[tokio::test]
async fn recording_is_read_in_every_saved_form() {
    let golden = "tests/golden/recording-1.jsonl";
    let expected = run_ok(&["replay", golden, "--show"]).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    for form in saved_forms(&fs::read_to_string(golden).unwrap()) {
        fs::write(path, form).unwrap();
        assert_eq!(run_ok(&["replay", path, "--show"]).await, expected);
    }
    fs::write(path, b"caf\xe9").unwrap();
    let (_, error) = run_err(&["replay", path, "--show"]).await;
    assert!(error.contains(path) && error.contains("not valid UTF-8"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_is_read_in_every_saved_form() {
    let orders = Orders::start(|builder| builder).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display();
    let forms = saved_forms("{\n  \"status\": \"café\",\n  \"token\": 1\n}\n");
    for (key, form) in forms.into_iter().enumerate() {
        fs::write(&file, form).unwrap();
        orders.text(&format!("state order {key} --if-version 0 --replace @{path}")).await;
        assert_eq!(orders.json(&format!("state order {key}")).await["state"]["status"], "café");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn message_and_secret_are_read_in_every_saved_form() {
    let secret = "6f1ed002ab5595859014ebf0951522d9\n";
    let echo = async |message: String, cx: &mut Context| cx.reply(&message);
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").shared_secret(secret);
    let node = node.spawn("/user/echo", echo).start().await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let ask = async |message: &[u8]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        command.args(["-n", node.address().as_str(), "--secret-file"]).arg(file.path());
        command.args(["ask", "/user/echo", "String", "-", "--wait", "30 seconds"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        process.stdin.take().unwrap().write_all(message).await.unwrap();
        process.wait_with_output().await.unwrap()
    };
    for (secret, message) in saved_forms(secret).into_iter().zip(saved_forms("\"café\"\n")) {
        fs::write(&file, secret).unwrap();
        let output = ask(&message).await;
        assert_eq!(text(&output.stdout), "\"café\"\n", "{}", text(&output.stderr));
    }
    let error = text(&ask(b"\"caf\xe9\"").await.stderr);
    assert!(error.contains("standard input") && error.contains("not valid UTF-8"), "{error}");
}
