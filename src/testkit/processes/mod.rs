//! Child processes of a test: started, waited for without sleeping, and ended whatever happens.
//!
//! A process runs a test function of the running test binary, an example, or any program. Its
//! output is kept, up to a bound, and shown in every error, and when the test panics. It is killed
//! when its [`Process`] handle is dropped; a process that calls [`end_with_parent`] ends even when
//! the test binary itself is killed.
//!
//! ```no_run
//! use std::time::Duration;
//! use tellwire::testkit::barrier::Participant;
//! use tellwire::testkit::{Controller, processes::{self, Process}};
//!
//! #[tokio::test]
//! async fn three_nodes_meet() -> Result<(), Box<dyn std::error::Error>> {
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
//! #[ignore = "is the process that the test above starts"]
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

/// A process that a test has started. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    /// The standard input of the process; when it ends, the process knows that this handle is gone.
    stdin: Option<ChildStdin>,
    log: Arc<OutputLog>,
    /// The number of the line that [`line`](Process::line) continues at.
    next: u64,
}

/// The program, arguments and environment of a process to start.
#[derive(Debug)]
#[must_use = "the process starts with `start`"]
pub struct ProcessBuilder {
    name: String,
    program: Result<PathBuf, ProcessError>,
    args: Vec<OsString>,
    env: Vec<(OsString, OsString)>,
    max_output: usize,
}

/// Why a process failed the test; the text contains its output.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// There is no such example beside the test binary. Build it first; `cargo test` does.
    #[error("no example at {path}")]
    NotBuilt {
        /// The path where it should be.
        path: PathBuf,
    },
    /// The operating system did not start it.
    #[error("process {name} did not start")]
    Start {
        /// Its name.
        name: String,
        /// What the system said.
        source: io::Error,
    },
    /// It ended, or closed its output, before it printed the line that was waited for.
    #[error("process {name} {} too early; it said:\n{output}", ending(*.status))]
    EndedEarly {
        /// Its name.
        name: String,
        /// How it ended, if it has.
        status: Option<ExitStatus>,
        /// What it said.
        output: String,
    },
    /// It still runs, and did not print the line or end within the limit.
    #[error("process {name} took longer than {limit:?}; it said:\n{output}")]
    Late {
        /// Its name.
        name: String,
        /// The limit.
        limit: Duration,
        /// What it said.
        output: String,
    },
    /// The operating system could not signal it, write to it or tell its status.
    #[error("process {name} cannot be handled")]
    System {
        /// Its name.
        name: String,
        /// What the system said.
        source: io::Error,
    },
}

impl Process {
    /// Returns a builder for a process that runs one test function of this test binary, given by
    /// its full path such as `module::name`, ignored or not.
    ///
    /// `name` is what the process is called in messages, and at its controller. The test harness
    /// prints its own text in front of the first line that the function prints.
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
                let folder = test.ancestors().nth(2).map(|folder| folder.join("examples"));
                let path = folder.unwrap_or_default().join(binary);
                if path.is_file() { Ok(path) } else { Err(ProcessError::NotBuilt { path }) }
            });
        ProcessBuilder::new(name, program)
    }

    /// Returns a builder for a process that runs a program.
    pub fn program(program: impl Into<PathBuf>, name: impl Into<String>) -> ProcessBuilder {
        ProcessBuilder::new(name.into(), Ok(program.into()))
    }

    /// Returns the name that it was given.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns its output so far, of standard output and standard error; of a long output only the
    /// end.
    #[must_use]
    pub fn output(&self) -> String {
        self.log.text()
    }

    /// Waits for the next line of output for which `is_it` is true, after the line that the last
    /// call returned.
    ///
    /// Cancel safe: a cancelled call skips no line.
    ///
    /// # Errors
    /// [`ProcessError::EndedEarly`] as soon as no more lines can come, [`ProcessError::Late`] at
    /// the limit.
    pub async fn line(
        &mut self,
        is_it: impl Fn(&str) -> bool,
        limit: Duration,
    ) -> Result<String, ProcessError> {
        let mut progress = self.log.progress();
        let finding = async {
            loop {
                let is_open = progress.borrow_and_update().open > 0;
                if let Some(found) = self.log.find(self.next, &is_it) {
                    return Some(found);
                }
                if !is_open || progress.changed().await.is_err() {
                    return None;
                }
            }
        };
        match tokio::time::timeout(limit, finding).await {
            Ok(Some((line, next))) => {
                self.next = next;
                Ok(line)
            }
            Ok(None) => Err(self.ended_early().await),
            Err(_) => Err(self.late(limit)),
        }
    }

    /// Writes a line to its standard input, where [`orders`] reads it. Not cancel safe: half a line
    /// may be written.
    ///
    /// # Errors
    /// [`ProcessError::System`] if its standard input is closed.
    pub async fn say(&mut self, line: &str) -> Result<(), ProcessError> {
        let stdin = self.stdin.as_mut();
        let said = match stdin {
            Some(stdin) => stdin.write_all(format!("{line}\n").as_bytes()).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        said.map_err(|source| self.system(source))
    }

    /// Waits until it has ended, and returns its exit status. Cancel safe.
    ///
    /// # Errors
    /// [`ProcessError::Late`] at the limit, [`ProcessError::System`] if the operating system cannot
    /// tell.
    pub async fn ended(&mut self, limit: Duration) -> Result<ExitStatus, ProcessError> {
        let mut progress = self.log.progress();
        let ending = async {
            let status = self.child.wait().await?;
            // Its last lines may still be on their way; but a child of its own may keep the streams
            // open.
            let silence = progress.wait_for(|progress| progress.open == 0);
            drop(tokio::time::timeout(LAST_WORDS, silence).await);
            Ok(status)
        };
        match tokio::time::timeout(limit, ending).await {
            Ok(status) => status.map_err(|source| self.system(source)),
            Err(_) => Err(self.late(limit)),
        }
    }

    /// Kills it, and waits until it is gone.
    ///
    /// # Errors
    /// [`ProcessError::System`] if the operating system does not allow it.
    pub async fn kill(&mut self) -> Result<(), ProcessError> {
        self.child.kill().await.map_err(|source| self.system(source))?;
        // A process that is just being started may hold the other end open for a moment.
        self.stdin = None;
        Ok(())
    }

    /// Suspends it until [`resume`](Self::resume), like a machine that swaps or sleeps.
    ///
    /// # Errors
    /// [`ProcessError::System`] if it has ended, or where there is no program `kill`.
    pub async fn pause(&mut self) -> Result<(), ProcessError> {
        self.signal("-STOP").await?;
        // The others go on until one of its threads has had its turn and seen that.
        while self.child.id().is_some_and(still_runs) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Lets a suspended process run on.
    ///
    /// # Errors
    /// As [`pause`](Self::pause).
    pub async fn resume(&mut self) -> Result<(), ProcessError> {
        self.signal("-CONT").await
    }

    async fn signal(&self, signal: &str) -> Result<(), ProcessError> {
        // `id` is `None` once the process is reaped, so the signal never goes to another process.
        let gone = || self.system(io::Error::other("it has ended"));
        let id = self.child.id().ok_or_else(gone)?.to_string();
        let status = Command::new("kill").args([signal, &id]).status().await;
        match status.map_err(|source| self.system(source))? {
            status if status.success() => Ok(()),
            status => Err(self.system(io::Error::other(format!("kill {signal}: {status}")))),
        }
    }

    async fn ended_early(&mut self) -> ProcessError {
        // A process that closes its output usually ends at once.
        let status = tokio::time::timeout(LAST_WORDS, self.child.wait()).await;
        let status = status.ok().and_then(Result::ok);
        ProcessError::EndedEarly { name: self.name.clone(), status, output: self.output() }
    }

    fn late(&self, limit: Duration) -> ProcessError {
        ProcessError::Late { name: self.name.clone(), limit, output: self.output() }
    }

    fn system(&self, source: io::Error) -> ProcessError {
        ProcessError::System { name: self.name.clone(), source }
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test harness shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("process {} said:\n{}", self.name, self.output());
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

    /// Sets a variable of its environment.
    pub fn env(mut self, key: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.env.push((key.as_ref().to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Passes it the address of its controller and its name there; [`participant`] reads both.
    pub fn controller(self, controller: &Controller) -> Self {
        let name = self.name.clone();
        self.env(CONTROLLER, controller.address().to_string()).env(NODE, name)
    }

    /// Sets the most bytes of its output that are kept. Default 256 KiB.
    pub fn max_output(mut self, bytes: usize) -> Self {
        self.max_output = bytes;
        self
    }

    /// Starts the process; must run inside a tokio runtime.
    ///
    /// # Errors
    /// [`ProcessError::NotBuilt`], or [`ProcessError::Start`].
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
        // Taken out, since `Child::wait` closes a standard input that it finds in the child.
        let stdin = child.stdin.take();
        Ok(Process { name, child, stdin, log, next: 0 })
    }
}

/// Describes how a process ended: it may also have closed its output and run on.
fn ending(status: Option<ExitStatus>) -> String {
    status.map_or("closed its output".to_owned(), |status| format!("ended ({status})"))
}

/// Joins the controller that [`ProcessBuilder::controller`] passed to this process; `None` if there
/// is none.
///
/// # Errors
/// As [`Participant::join`].
pub async fn participant() -> Result<Option<Participant>, BarrierError> {
    let (Ok(address), Ok(name)) = (std::env::var(CONTROLLER), std::env::var(NODE)) else {
        return Ok(None);
    };
    let Ok(controller) = address.parse() else {
        return Err(BarrierError::BadText { text: address });
    };
    Participant::join(controller, &name).await.map(Some)
}

/// Ends this process when the one that started it is gone, even if that was killed. Does nothing in
/// a process without a [controller](ProcessBuilder::controller).
///
/// It reads standard input to its end on a thread of its own.
pub fn end_with_parent() {
    if std::env::var_os(CONTROLLER).is_none() {
        return;
    }
    std::thread::spawn(|| {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        std::process::exit(ORPHANED);
    });
}

/// Returns the lines that the test [says](Process::say) to this process, and ends the process when
/// the one that started it is gone, even if that was killed.
///
/// It reads standard input to its end on a thread of its own, so call it once, and in place of
/// [`end_with_parent`].
#[must_use]
pub fn orders() -> mpsc::Receiver<String> {
    let (sender, orders) = mpsc::channel(MAX_ORDERS);
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            // Read on even if nobody takes the lines: the end of the input ends the process.
            drop(sender.blocking_send(line));
        }
        std::process::exit(ORPHANED);
    });
    orders
}

/// Returns whether a process has not stood still yet; false where the system does not say that.
fn still_runs(id: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    // Its name comes before that, in brackets.
    let state = stat.rsplit_once(") ").and_then(|(_, state)| state.chars().next());
    state.is_some_and(|state| "RSD".contains(state))
}

/// The environment variable with the address of the controller.
pub const CONTROLLER: &str = "TELLWIRE_CONTROLLER";
/// The environment variable with the name of the process at its controller.
pub const NODE: &str = "TELLWIRE_NODE";
/// The exit status of a process whose parent is gone.
const ORPHANED: i32 = 3;
/// The most lines that may wait to be taken.
const MAX_ORDERS: usize = 16;
/// The time that the last output of a process may take to arrive once it has ended.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// The time between two looks whether a process stands still.
const LOOK_EVERY: Duration = Duration::from_millis(1);
