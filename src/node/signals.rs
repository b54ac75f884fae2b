//! The end of a program that runs until it is told to stop.
//!
//! When tokio's runtime is dropped it waits for every thread that blocks, however long that takes,
//! and the process waits with it. So once the process was told to end, a [`Guard`] on a thread of
//! its own sees to it that it does:
//!
//! ```text
//! signal ─▶ the node shuts down ─▶ the call returns ─▶ main returns ─▶ no thread blocks ─▶ the end
//!    └────▶ Guard ──────────────────── the deadline, or a second signal ─────────────────▶ exit
//! ```

use std::convert::Infallible;
use std::future::pending;
use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::node::Node;
use crate::node::core::Core;
use crate::node::shutdown::{self, ShutdownReport};

impl Node {
    /// Waits until the process is told to end, by SIGTERM or ctrl-c, and then [shuts the node
    /// down](Self::shutdown): for the last line of `main`. Returns early if the node ends for
    /// another reason.
    ///
    /// What was left undone is logged, or written to standard error in a program without a log. The
    /// exit code tells it as well if `main` returns the report:
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use tellwire::Node;
    /// use tellwire::node::ShutdownReport;
    ///
    /// # #[tokio::main]
    /// async fn main() -> Result<ShutdownReport, Box<dyn std::error::Error>> {
    ///     let node = Node::builder("Shop").from_env("SHOP")?.start().await?;
    ///     Ok(node.run_until_signal(Duration::from_secs(20)).await)
    /// }
    /// ```
    ///
    /// Once told to end, the process does so by the deadline, even if threads block, for which
    /// tokio's runtime would wait for ever: those of `spawn_blocking`, say. They are cut off, and
    /// the exit code is 0 if the node has left nothing undone, else 1, whatever `main` has
    /// returned. Only what `main` itself still awaits after this call may take longer. A second
    /// signal ends the wait at once, and the process too: then the report has counted nothing.
    pub async fn run_until_signal(&self, deadline: Duration) -> ShutdownReport {
        let mut signals = Signals::new();
        let guard = Guard::new(self.core(), deadline);
        // Biased: a node that has ended needs no shutdown.
        tokio::select! { biased;
            report = shutdown::reported(self.core()) => return report,
            () = signals.next() => tracing::info!("told to end"),
        }
        let for_the_rest = (deadline / 10).min(Duration::from_secs(1));
        // Biased: an end in order beats a second signal.
        let (said, report) = tokio::select! { biased;
            report = self.shutdown(deadline - for_the_rest) => (report.to_string(), report),
            () = signals.next() => (AT_ONCE.to_owned(), ShutdownReport::default()),
        };
        say(&said, report.is_whole());
        guard.returns(&report);
        report
    }
}

/// Writes a line to the log, or to standard error in a program without one.
fn say(what: &str, is_well: bool) {
    match tracing::dispatcher::has_been_set() {
        true if is_well => tracing::info!("{what}"),
        true => tracing::warn!("{what}"),
        // A program may end though nobody reads what it writes.
        false => drop(writeln!(io::stderr(), "{what}")),
    }
}

/// Ends the process after a signal if it does not end by itself. Dropped before, it does nothing.
struct Guard(oneshot::Sender<bool>);

/// What the thread of a guard goes by.
struct Watch {
    signals: Signals,
    deadline: Duration,
    /// Whether the node has left nothing undone, once the call returns.
    returned: oneshot::Receiver<bool>,
    /// Fails when the runtime ends: from then on it only waits for threads that block.
    runtime: oneshot::Receiver<Infallible>,
}

impl Guard {
    // Inline, like the run of its thread: only programs that wait for signals compile this.
    #[inline]
    fn new(core: &Core, deadline: Duration) -> Self {
        let ((done, returned), (mut alive, runtime)) = (oneshot::channel(), oneshot::channel());
        core.tasks.spawn_detached(async move { alive.closed().await });
        let deadline = deadline.clamp(LEAST, shutdown::LONGEST);
        let watch = Watch { signals: Signals::new(), deadline, returned, runtime };
        let start = thread::Builder::new().name("tellwire-end".to_owned());
        if let Err(error) = start.spawn(move || watch.run()) {
            tracing::warn!(%error, "threads that block may keep this process from ending");
        }
        Self(done)
    }

    fn returns(self, report: &ShutdownReport) {
        if self.0.send(report.is_whole()).is_err() {
            tracing::trace!("no guard could be started");
        }
    }
}

impl Watch {
    #[inline]
    fn run(self) {
        // Another runtime than the program's, which may be blocked, or about to end.
        let runtime = Builder::new_current_thread().enable_all().build();
        let code = match runtime {
            Ok(runtime) => runtime.block_on(self.exit_code()),
            Err(error) => return tracing::warn!(%error, "blocked threads may outlive the deadline"),
        };
        let Some(code) = code else { return };
        // The log may be what blocks.
        let last = || say("the process has to end, whatever its threads still do", false);
        drop(thread::Builder::new().spawn(last));
        thread::sleep(MOMENT);
        std::process::exit(code)
    }

    /// Waits until the process has to be ended, and returns its exit code; none if it was not told
    /// to end.
    async fn exit_code(self) -> Option<i32> {
        let Self { mut signals, deadline, mut returned, runtime } = self;
        tokio::select! { biased;
            () = signals.next() => {}
            _ = &mut returned => return None,
        }
        let until = Instant::now() + deadline;
        let overdue = async {
            // The node itself is late if a thread that it needs is blocked.
            let Ok(is_whole) = timeout_at(until, returned).await else { return 1 };
            drop(runtime.await);
            sleep_until(until.max(Instant::now() + MOMENT)).await;
            i32::from(is_whole != Ok(true))
        };
        tokio::select! { biased;
            code = overdue => Some(code),
            () = signals.next() => {
                sleep(MOMENT).await;
                Some(1)
            }
        }
    }
}

/// The signals that tell a process to end. From the first value on, they do not end it by
/// themselves.
struct Signals(Option<Sources>);

impl Signals {
    fn new() -> Self {
        let sources = Sources::new();
        if let Err(error) = &sources {
            tracing::error!(%error, "signals do not reach this process");
        }
        Self(sources.ok())
    }

    /// Waits for the next one. Cancel safe.
    async fn next(&mut self) {
        match &mut self.0 {
            Some(sources) => sources.next().await,
            None => pending().await,
        }
    }
}

#[cfg(unix)]
struct Sources {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

#[cfg(unix)]
impl Sources {
    fn new() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
        Ok(Self { terminate: signal(terminate)?, interrupt: signal(interrupt)? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

#[cfg(windows)]
struct Sources {
    interrupt: tokio::signal::windows::CtrlC,
    stop: tokio::signal::windows::CtrlBreak,
    close: tokio::signal::windows::CtrlClose,
    shutdown: tokio::signal::windows::CtrlShutdown,
}

#[cfg(windows)]
impl Sources {
    fn new() -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
        let (interrupt, stop) = (ctrl_c()?, ctrl_break()?);
        Ok(Self { interrupt, stop, close: ctrl_close()?, shutdown: ctrl_shutdown()? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.stop.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
        }
    }
}

#[cfg(not(any(unix, windows)))]
struct Sources;

#[cfg(not(any(unix, windows)))]
impl Sources {
    fn new() -> io::Result<Self> {
        Ok(Self)
    }

    async fn next(&mut self) {
        if tokio::signal::ctrl_c().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// The shortest time in which a program can say how it has ended.
const LEAST: Duration = Duration::from_secs(1);
/// What a program gets to end by itself after a second signal, and a log for the last line.
const MOMENT: Duration = Duration::from_millis(100);
/// What is said in place of a report after a second signal.
const AT_ONCE: &str = "a second signal ends the node at once: what its actors and links still have \
    is lost and not counted, and its cluster may find it unreachable";
