//! A headless Chromium browser for dashboard tests, controlled through a pipe with the DevTools
//! protocol.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tellwire::Node;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::common::within;

/// A page in a dedicated browser process.
pub(crate) struct Browser {
    pipe: Mutex<Pipe>,
    session: Value,
    _process: Child,
    _profile: TempDir,
}

struct Pipe {
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    last_id: u64,
}

/// Returns whether Chromium is installed. If not, prints a notice that the test is skipped.
pub(crate) fn is_installed() -> bool {
    let is_installed = std::process::Command::new("chromium").arg("--version").output().is_ok();
    if !is_installed {
        tellwire::testkit::report_skipped("Chromium is not installed");
    }
    is_installed
}

impl Browser {
    /// Opens the dashboard of a node.
    pub(crate) async fn open(node: &Node) -> Self {
        Self::start(&node.dashboard_url().unwrap()).await
    }

    /// Opens the dashboard, and holds the requests that match `pattern` until [`Self::resume`].
    pub(crate) async fn open_paused(node: &Node, pattern: &str) -> Self {
        let browser = Self::start("about:blank").await;
        browser.call("Fetch.enable", json!({ "patterns": [{ "urlPattern": pattern }] })).await;
        browser.navigate(&node.dashboard_url().unwrap()).await;
        browser
    }

    pub(crate) async fn navigate(&self, url: &str) {
        self.call("Page.navigate", json!({ "url": url })).await;
    }

    /// Releases the held requests.
    pub(crate) async fn resume(&self) {
        self.call("Fetch.disable", json!({})).await;
    }

    /// Returns the rows of a table body, with tabs between the cells.
    pub(crate) async fn rows(&self, id: &str) -> Vec<String> {
        let rows = format!("[...document.getElementById('{id}').rows].map((row) => row.innerText)");
        serde_json::from_value(self.evaluate(&rows).await).unwrap()
    }

    async fn call(&self, method: &str, params: Value) -> Value {
        self.pipe.lock().await.call(Some(&self.session), method, params).await
    }

    /// Opens any URL.
    pub(crate) async fn start(url: &str) -> Self {
        let profile = tempfile::tempdir().unwrap();
        // The DevTools pipe uses file descriptors 3 and 4.
        let mut process = Command::new("sh")
            .args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"])
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run"])
            .args(["--disable-dev-shm-usage", "--remote-debugging-pipe", "about:blank"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let stdin = process.stdin.take().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let mut pipe = Pipe { stdin, stdout, last_id: 0 };
        let target = pipe.call(None, "Target.createTarget", json!({ "url": url })).await;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = pipe.call(None, "Target.attachToTarget", attach).await["sessionId"].clone();
        Self { pipe: Mutex::new(pipe), session, _process: process, _profile: profile }
    }

    /// Evaluates a JavaScript expression in the page, and returns its value.
    pub(crate) async fn evaluate(&self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        self.call("Runtime.evaluate", params).await["result"]["value"].clone()
    }

    /// Waits until the visible text of the page contains all of `expected` at the same time.
    pub(crate) async fn wait_for_text(&self, expected: &[&str]) {
        let mut seen = String::new();
        let polling = async {
            while !expected.iter().all(|phrase| seen.contains(phrase)) {
                tokio::time::sleep(Duration::from_millis(100)).await;
                let text = self.evaluate("document.body ? document.body.innerText : ''").await;
                seen = text.as_str().unwrap_or_default().to_owned();
            }
        };
        if timeout(PAGE_TIMEOUT, polling).await.is_err() {
            panic!("the page does not contain {expected:?}; its text is:\n{seen}");
        }
    }
}

impl Pipe {
    /// Sends a command, and returns its result. Each message is terminated by a zero byte.
    async fn call(&mut self, session: Option<&Value>, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = session {
            command["sessionId"] = session.clone();
        }
        self.stdin.write_all(format!("{command}\0").as_bytes()).await.unwrap();
        loop {
            let mut response = Vec::new();
            let read =
                within("the browser", self.stdout.read_until(0, &mut response)).await.unwrap();
            assert!(read > 0, "the browser has exited; is chromium installed?");
            response.pop();
            let response: Value = serde_json::from_slice(&response).unwrap();
            if response["id"] == self.last_id {
                assert!(response["error"].is_null(), "{method}: {response}");
                return response["result"].clone();
            }
        }
    }
}

/// The timeout of `Browser::wait_for_text`. A cluster on a single machine converges much faster.
const PAGE_TIMEOUT: Duration = Duration::from_secs(40);
