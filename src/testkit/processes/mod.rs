//! Child processes for tests, with output capture, event-driven waiting and automatic cleanup.
//!
//! A child process runs a test function of the current test binary, an example, or any other
//! program. The process's output is captured up to a limit, included in errors, and printed when
//! the test panics. Dropping the [`Process`] handle kills the process. A process that calls
//! [`end_with_parent`] exits even if the test binary itself is killed.
//!
//! ```no_run
//! use std::time::Duration;
//! use tellwire::testkit::barrier::Participant;
//! use tellwire::testkit::{Controller, processes::{self, Process}};
//!
//! #[tokio::test]
//! async fn three_nodes_reach_the_barrier() -> Result<(), Box<dyn std::error::Error>> {
//!     let controller = Controller::start(["ada", "bob", "eve"]).await?;
//!     let mut nodes = Vec::new();
//!     for name in ["ada", "bob", "eve"] {
//!         nodes.push(Process::this_test("node_main", name).controller(&controller).start()?);
//!     }
//!     controller.wait("done", Duration::from_secs(30)).await?;
//!     Ok(())
//! }
//!
//! #[tokio::test]
//! #[ignore = "runs as a child process of the test above"]
//! async fn node_main() -> Result<(), Box<dyn std::error::Error>> {
//!     processes::end_with_parent();
//!     let Some(mut node) = processes::participant().await? else { return Ok(()) };
//!     node.barrier("done", Duration::from_secs(30)).await?;
//!     Ok(())
//! }
//! # fn main() {}
//! ```

mod log;

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

use self::log::OutputLog;
use super::barrier::{BarrierError, Controller, Participant};

/// A child process started by a test. Dropping the handle kills the process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    /// The child's standard input. The child treats the end of input as a sign that this handle is
    /// gone.
    stdin: Option<ChildStdin>,
    log: Arc<OutputLog>,
    /// The line number at which the next call to [`line`](Process::line) starts searching.
    next_line: u64,
}

/// A builder that configures the program, arguments and environment of a child process.
#[derive(Debug)]
#[must_use = "call `start` to start the process"]
pub struct ProcessBuilder {
    name: String,
    program: Result<PathBuf, ProcessError>,
    args: Vec<OsString>,
    env: Vec<(OsString, OsString)>,
    max_output: usize,
}

/// An error from starting, awaiting or controlling a child process. The message of an early exit or
/// a timeout includes the process's output.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// The example binary does not exist in the target directory. Build the example first, as
    /// `cargo test` does.
    #[error("example binary not found at {path}")]
    NotBuilt {
        /// The expected path of the binary.
        path: PathBuf,
    },
    /// The operating system failed to start the process.
    #[error("failed to start process {name}")]
    Start {
        /// The name of the process.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The process exited or closed its output before printing the expected line.
    #[error("process {name} {} too early; output:\n{output}", describe_exit(*.status))]
    EndedEarly {
        /// The name of the process.
        name: String,
        /// The exit status, or `None` if the process is still running.
        status: Option<ExitStatus>,
        /// The captured output.
        output: String,
    },
    /// The process is still running, and did not print the expected line or exit before the
    /// timeout.
    #[error("timed out after {limit:?} waiting for process {name}; output:\n{output}")]
    Late {
        /// The name of the process.
        name: String,
        /// The timeout.
        limit: Duration,
        /// The captured output.
        output: String,
    },
    /// The operating system failed to signal the process, write to its input or report its status.
    #[error("failed to control process {name}")]
    System {
        /// The name of the process.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl Process {
    /// Returns a builder for a process that runs a single test function of the current test binary,
    /// even if the function is ignored.
    ///
    /// `test` is the function's full path, such as `module::name`. `name` identifies the process in
    /// messages and to its controller. The test harness prefixes its own text to the function's
    /// first line of output.
    pub fn this_test(test: &str, name: impl Into<String>) -> ProcessBuilder {
        let name = name.into();
        let program = std::env::current_exe()
            .map_err(|source| ProcessError::Start { name: name.clone(), source });
        let args = [test, "--exact", "--nocapture", "--include-ignored", "--test-threads=1"];
        ProcessBuilder::new(name, program).args(args)
    }

    /// Returns a builder for a process that runs an example of the package under test.
    pub fn example(example: &str, name: impl Into<String>) -> ProcessBuilder {
        let name = name.into();
        let binary = format!("{example}{}", std::env::consts::EXE_SUFFIX);
        let program = std::env::current_exe()
            .map_err(|source| ProcessError::Start { name: name.clone(), source })
            .and_then(|test| {
                // The test binary is in `target/debug/deps`, examples are in
                // `target/debug/examples`.
                let dir = test.ancestors().nth(2).map(|dir| dir.join("examples"));
                let path = dir.unwrap_or_default().join(binary);
                if path.is_file() { Ok(path) } else { Err(ProcessError::NotBuilt { path }) }
            });
        ProcessBuilder::new(name, program)
    }

    /// Returns a builder for a process that runs a program.
    pub fn program(program: impl Into<PathBuf>, name: impl Into<String>) -> ProcessBuilder {
        ProcessBuilder::new(name.into(), Ok(program.into()))
    }

    /// Returns the name of the process.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the standard output and standard error captured so far. Only the end of a long
    /// output is retained.
    #[must_use]
    pub fn output(&self) -> String {
        self.log.text()
    }

    /// Waits for the next output line that matches `predicate`. The search starts after the line
    /// returned by the previous call.
    ///
    /// This method is cancel safe: a cancelled call skips no lines.
    ///
    /// # Errors
    /// Returns [`ProcessError::EndedEarly`] as soon as the output ends without a match, or
    /// [`ProcessError::Late`] if `limit` elapses.
    pub async fn line(
        &mut self,
        predicate: impl Fn(&str) -> bool,
        limit: Duration,
    ) -> Result<String, ProcessError> {
        let mut progress = self.log.progress();
        let search = async {
            loop {
                let is_open = progress.borrow_and_update().open_streams > 0;
                if let Some(found) = self.log.find(self.next_line, &predicate) {
                    return Some(found);
                }
                if !is_open || progress.changed().await.is_err() {
                    return None;
                }
            }
        };
        match tokio::time::timeout(limit, search).await {
            Ok(Some((line, next))) => {
                self.next_line = next;
                Ok(line)
            }
            Ok(None) => Err(self.ended_early().await),
            Err(_) => Err(self.timeout_error(limit)),
        }
    }

    /// Writes a line to the process's standard input, which the process can read with [`orders`].
    ///
    /// This method is not cancel safe: a partial line may be written.
    ///
    /// # Errors
    /// Returns [`ProcessError::System`] if the standard input is closed.
    pub async fn say(&mut self, line: &str) -> Result<(), ProcessError> {
        let stdin = self.stdin.as_mut();
        let result = match stdin {
            Some(stdin) => stdin.write_all(format!("{line}\n").as_bytes()).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        result.map_err(|source| self.system_error(source))
    }

    /// Waits for the process to exit and returns its exit status.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// Returns [`ProcessError::Late`] if `limit` elapses, or [`ProcessError::System`] if the
    /// operating system cannot report the status.
    pub async fn ended(&mut self, limit: Duration) -> Result<ExitStatus, ProcessError> {
        let mut progress = self.log.progress();
        let exit = async {
            let status = self.child.wait().await?;
            // Wait for the remaining output, but only briefly, because a grandchild process may
            // keep the streams open.
            let output_closed = progress.wait_for(|progress| progress.open_streams == 0);
            drop(tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, output_closed).await);
            Ok(status)
        };
        match tokio::time::timeout(limit, exit).await {
            Ok(status) => status.map_err(|source| self.system_error(source)),
            Err(_) => Err(self.timeout_error(limit)),
        }
    }

    /// Kills the process and waits for its exit.
    ///
    /// # Errors
    /// Returns [`ProcessError::System`] if the operating system refuses to kill the process.
    pub async fn kill(&mut self) -> Result<(), ProcessError> {
        self.child.kill().await.map_err(|source| self.system_error(source))?;
        // Another process that is being spawned may briefly hold the read end of the pipe open.
        self.stdin = None;
        Ok(())
    }

    /// Suspends the process until [`resume`](Self::resume) is called, to simulate a process pause
    /// caused by swapping or system sleep.
    ///
    /// # Errors
    /// Returns [`ProcessError::System`] if the process has exited or the `kill` program is
    /// unavailable.
    pub async fn pause(&mut self) -> Result<(), ProcessError> {
        self.signal("-STOP").await?;
        // The process keeps running until one of its threads is scheduled and handles the signal.
        while self.child.id().is_some_and(is_running) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Resumes a suspended process.
    ///
    /// # Errors
    /// Returns the same errors as [`pause`](Self::pause).
    pub async fn resume(&mut self) -> Result<(), ProcessError> {
        self.signal("-CONT").await
    }

    async fn signal(&self, signal: &str) -> Result<(), ProcessError> {
        // `id` is `None` once the process is reaped, so the signal never goes to another process.
        let exited = || self.system_error(io::Error::other("the process has exited"));
        let id = self.child.id().ok_or_else(exited)?.to_string();
        let status = Command::new("kill").args([signal, &id]).status().await;
        match status.map_err(|source| self.system_error(source))? {
            status if status.success() => Ok(()),
            status => Err(self.system_error(io::Error::other(format!("kill {signal}: {status}")))),
        }
    }

    async fn ended_early(&mut self) -> ProcessError {
        // A process that closes its output usually exits immediately afterwards.
        let status = tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, self.child.wait()).await;
        let status = status.ok().and_then(Result::ok);
        ProcessError::EndedEarly { name: self.name.clone(), status, output: self.output() }
    }

    fn timeout_error(&self, limit: Duration) -> ProcessError {
        ProcessError::Late { name: self.name.clone(), limit, output: self.output() }
    }

    fn system_error(&self, source: io::Error) -> ProcessError {
        ProcessError::System { name: self.name.clone(), source }
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test harness shows this output with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("output of process {}:\n{}", self.name, self.output());
        }
    }
}

impl ProcessBuilder {
    fn new(name: String, program: Result<PathBuf, ProcessError>) -> Self {
        Self { name, program, args: Vec::new(), env: Vec::new(), max_output: 256 * 1024 }
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.args.push(arg.as_ref().to_owned());
        self
    }

    /// Adds arguments.
    pub fn args<A: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.args.extend(args.into_iter().map(|arg| arg.as_ref().to_owned()));
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, key: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.env.push((key.as_ref().to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Passes the controller's address and the process's name to the process, where [`participant`]
    /// reads both.
    pub fn controller(self, controller: &Controller) -> Self {
        let name = self.name.clone();
        self.env(CONTROLLER, controller.address().to_string()).env(NODE, name)
    }

    /// Sets the maximum number of output bytes to retain. The default is 256 KiB.
    pub fn max_output(mut self, bytes: usize) -> Self {
        self.max_output = bytes;
        self
    }

    /// Starts the process. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns [`ProcessError::NotBuilt`] if the example binary is missing, or
    /// [`ProcessError::Start`] if the process cannot be spawned.
    pub fn start(self) -> Result<Process, ProcessError> {
        let Self { name, program, args, env, max_output } = self;
        let mut command = Command::new(program?);
        command.args(args).envs(env).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let spawned = command.spawn();
        let mut child =
            spawned.map_err(|source| ProcessError::Start { name: name.clone(), source })?;
        let log = Arc::new(OutputLog::new(max_output));
        if let Some(stream) = child.stdout.take() {
            log.open();
            tokio::spawn(Arc::clone(&log).read(stream));
        }
        if let Some(stream) = child.stderr.take() {
            log.open();
            tokio::spawn(Arc::clone(&log).read(stream));
        }
        // Take the standard input, because `Child::wait` would otherwise close the pipe.
        let stdin = child.stdin.take();
        Ok(Process { name, child, stdin, log, next_line: 0 })
    }
}

/// Describes a process's exit. `None` means that the process closed its output but is still
/// running.
fn describe_exit(status: Option<ExitStatus>) -> String {
    status.map_or("closed its output".to_owned(), |status| format!("exited ({status})"))
}

/// Joins the controller that [`ProcessBuilder::controller`] passed to this process. Returns `None`
/// if no controller was passed.
///
/// # Errors
/// Returns the same errors as [`Participant::join`].
pub async fn participant() -> Result<Option<Participant>, BarrierError> {
    let (Ok(address), Ok(name)) = (std::env::var(CONTROLLER), std::env::var(NODE)) else {
        return Ok(None);
    };
    let Ok(controller) = address.parse() else {
        return Err(BarrierError::BadText { text: address });
    };
    Participant::join(controller, &name).await.map(Some)
}

/// Makes this process exit when its parent process exits or is killed. Does nothing in a process
/// without a [controller](ProcessBuilder::controller).
///
/// A dedicated thread detects the parent's exit by reading standard input to its end.
pub fn end_with_parent() {
    if std::env::var_os(CONTROLLER).is_none() {
        return;
    }
    std::thread::spawn(|| {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        std::process::exit(ORPHAN_EXIT_CODE);
    });
}

/// Returns a channel of the lines that the test [writes](Process::say) to this process, and makes
/// this process exit when its parent process exits or is killed.
///
/// A dedicated thread reads standard input to its end. Call this function only once, and instead of
/// [`end_with_parent`].
#[must_use]
pub fn orders() -> mpsc::Receiver<String> {
    let (sender, commands) = mpsc::channel(MAX_QUEUED_COMMANDS);
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            // Keep reading after the receiver is dropped, because the end of input must still end
            // the process.
            drop(sender.blocking_send(line));
        }
        std::process::exit(ORPHAN_EXIT_CODE);
    });
    commands
}

/// Returns whether a process is still running rather than stopped. Returns `false` on systems
/// without `/proc`.
fn is_running(id: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    // The state follows the process name, which is enclosed in parentheses.
    let state = stat.rsplit_once(") ").and_then(|(_, state)| state.chars().next());
    state.is_some_and(|state| "RSD".contains(state))
}

/// The environment variable that contains the controller's address.
pub const CONTROLLER: &str = "TELLWIRE_CONTROLLER";
/// The environment variable that contains the name by which the controller knows the process.
pub const NODE: &str = "TELLWIRE_NODE";
/// The exit status of a process whose parent has exited.
const ORPHAN_EXIT_CODE: i32 = 3;
/// The capacity of the channel returned by `orders`, in lines.
const MAX_QUEUED_COMMANDS: usize = 16;
/// The timeout for the remaining output of an exited process, and for the exit of a process that
/// closed its output.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval for polling whether a process has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
