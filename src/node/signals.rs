//! Signal handling: graceful shutdown on SIGTERM or Ctrl-C.
//!
//! Dropping a tokio runtime waits indefinitely for blocked threads, which keeps the process alive.
//! After a termination signal, an [`ExitWatchdog`] on a dedicated thread therefore ensures that the
//! process exits:
//!
//! ```text
//! signal ─▶ shutdown ─▶ the call returns ─▶ main returns ─▶ no thread is blocked ─▶ normal exit
//!    └────▶ ExitWatchdog ───────────── the deadline, or a second signal ──────────▶ forced exit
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
    /// Waits for SIGTERM or Ctrl-C, and then [shuts the node down](Self::shutdown). Call this
    /// method as the last line of `main`.
    ///
    /// The method returns early if the node stops for another reason.
    ///
    /// Unfinished work is logged, or written to standard error if the program has no `tracing`
    /// subscriber. If `main` returns the report, the exit code reflects the outcome too:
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
    /// After a signal, the process exits by the deadline even if threads are blocked, for example
    /// in `spawn_blocking`, although tokio's runtime would wait for such threads forever. In that
    /// case the threads are terminated, and the exit code is 0 after a clean shutdown and 1
    /// otherwise, regardless of the value that `main` returned. Only work that `main` itself awaits
    /// after this call can exceed the deadline.
    ///
    /// A second signal ends both the wait and the process immediately. The counts in the report are
    /// then zero, because nothing was counted. Signals within 500 ms of the first count as one,
    /// because tools such as GNU `timeout` signal both the process and its process group.
    pub async fn run_until_signal(&self, deadline: Duration) -> ShutdownReport {
        let mut signals = Signals::new();
        let mut watchdog = ExitWatchdog::new(self.core(), deadline);
        // Biased, because a node that has already stopped needs no shutdown.
        tokio::select! { biased;
            report = shutdown::wait_for_report(self.core()) => return report,
            () = signals.next() => tracing::info!("termination signal received; shutting down"),
        }
        let exit_margin = (deadline / 10).min(Duration::from_secs(1));
        // Biased, so that a completed shutdown takes precedence over a second signal.
        let (message, report) = tokio::select! { biased;
            report = self.shutdown(deadline - exit_margin) => (report.to_string(), report),
            () = watchdog.second_signal(&mut signals) => {
                (SECOND_SIGNAL_MESSAGE.to_owned(), ShutdownReport::default())
            }
        };
        log_or_eprint(&message, report.is_clean());
        watchdog.notify_returned(&report);
        report
    }
}

/// Writes a line to the log, or to standard error if the program has no `tracing` subscriber.
fn log_or_eprint(message: &str, is_clean: bool) {
    if !tracing::dispatcher::has_been_set() {
        // The program must be able to exit even if standard error is closed.
        drop(writeln!(io::stderr(), "{message}"));
    } else if is_clean {
        tracing::info!("{message}");
    } else {
        tracing::warn!("{message}");
    }
}

/// A watchdog that terminates the process if the process does not exit on its own after a signal.
/// Dropping this value before a signal arrives disarms the watchdog.
struct ExitWatchdog {
    done: oneshot::Sender<bool>,
    second_signal: oneshot::Receiver<()>,
}

/// The state of the watchdog thread.
struct WatchdogThread {
    signals: Signals,
    deadline: Duration,
    /// Receives whether the shutdown was clean, when `run_until_signal` returns.
    returned: oneshot::Receiver<bool>,
    /// Fails when the runtime shuts down. From then on, the runtime only waits for blocked threads.
    runtime: oneshot::Receiver<Infallible>,
    /// Tells `run_until_signal` that a second signal has arrived.
    on_second_signal: oneshot::Sender<()>,
}

impl ExitWatchdog {
    // Inline, like `WatchdogThread::run`, so that only programs that wait for signals compile this
    // code.
    #[inline]
    fn new(core: &Core, deadline: Duration) -> Self {
        let (done, returned) = oneshot::channel();
        let (mut alive, runtime) = oneshot::channel();
        core.tasks.spawn_detached(async move { alive.closed().await });
        let deadline = deadline.clamp(MIN_DEADLINE, shutdown::MAX_DEADLINE);
        let (on_second_signal, second_signal) = oneshot::channel();
        let signals = Signals::new();
        let watchdog = WatchdogThread { signals, deadline, returned, runtime, on_second_signal };
        let builder = thread::Builder::new().name("tellwire-end".to_owned());
        if let Err(error) = builder.spawn(move || watchdog.run()) {
            tracing::warn!(
                %error,
                "failed to start the exit watchdog; blocked threads may prevent the process from \
                 exiting"
            );
        }
        Self { done, second_signal }
    }

    /// Waits for a second signal. If the watchdog is running, it alone decides which signal is the
    /// second, because the program's runtime may notice the first signal at another time.
    async fn second_signal(&mut self, signals: &mut Signals) {
        if (&mut self.second_signal).await.is_err() {
            signals.second().await;
        }
    }

    fn notify_returned(self, report: &ShutdownReport) {
        if self.done.send(report.is_clean()).is_err() {
            tracing::trace!("exit watchdog is not running");
        }
    }
}

impl WatchdogThread {
    #[inline]
    fn run(self) {
        // The watchdog needs its own runtime, because the program's runtime may be blocked or
        // shutting down.
        let runtime = Builder::new_current_thread().enable_all().build();
        let code = match runtime {
            Ok(runtime) => runtime.block_on(self.exit_code()),
            Err(error) => {
                return tracing::warn!(
                    %error,
                    "failed to start the exit watchdog's runtime; blocked threads may outlive the \
                     deadline"
                );
            }
        };
        let Some(code) = code else { return };
        // Log from another thread, because the logger may be the blocked component.
        let log_exit = || {
            log_or_eprint("forcing the process to exit although threads are still running", false)
        };
        drop(thread::Builder::new().spawn(log_exit));
        thread::sleep(EXIT_GRACE);
        std::process::exit(code)
    }

    /// Waits until the process must be terminated, and returns the exit code. Returns `None` if the
    /// `ExitWatchdog` is dropped before a signal arrives.
    async fn exit_code(self) -> Option<i32> {
        let Self { mut signals, deadline, mut returned, runtime, on_second_signal } = self;
        tokio::select! { biased;
            () = signals.next() => {}
            _ = &mut returned => return None,
        }
        let exit_at = Instant::now() + deadline;
        let overdue = async {
            // The shutdown itself misses the deadline if a thread that the node needs is blocked.
            let Ok(is_clean) = timeout_at(exit_at, returned).await else { return 1 };
            drop(runtime.await);
            sleep_until(exit_at.max(Instant::now() + EXIT_GRACE)).await;
            i32::from(is_clean != Ok(true))
        };
        tokio::select! { biased;
            code = overdue => Some(code),
            () = signals.second() => {
                // `run_until_signal` may have returned already.
                on_second_signal.send(()).unwrap_or_default();
                sleep(EXIT_GRACE).await;
                Some(1)
            }
        }
    }
}

/// A listener for termination signals. Once the first listener is created, the signals no longer
/// terminate the process by default.
struct Signals(Option<Sources>);

impl Signals {
    fn new() -> Self {
        let sources = Sources::new();
        if let Err(error) = &sources {
            tracing::error!(%error, "failed to install signal handlers");
        }
        Self(sources.ok())
    }

    /// Waits for the next signal. This method is cancel safe.
    async fn next(&mut self) {
        match &mut self.0 {
            Some(sources) => sources.next().await,
            None => pending().await,
        }
    }

    /// Waits for a signal that is not a duplicate of the signal that has just arrived.
    async fn second(&mut self) {
        let window = sleep(DUPLICATE_WINDOW);
        tokio::pin!(window);
        loop {
            // Biased, so that a pending duplicate is discarded even if this task runs late.
            tokio::select! { biased;
                () = self.next() => {}
                () = &mut window => break,
            }
        }
        self.next().await;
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
        let terminate = SignalKind::terminate();
        let interrupt = SignalKind::interrupt();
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
        let interrupt = ctrl_c()?;
        let stop = ctrl_break()?;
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

/// The minimum deadline, which leaves the program time to report the outcome.
const MIN_DEADLINE: Duration = Duration::from_secs(1);
/// The time after the first signal during which further signals count as the same signal.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);
/// The grace period for the program to exit after a second signal, and for the logger to write the
/// last line.
const EXIT_GRACE: Duration = Duration::from_millis(100);
/// The message that replaces the report after a second signal.
const SECOND_SIGNAL_MESSAGE: &str = "second signal received; stopping the node immediately: \
     messages queued in its actors and links are lost and not counted, and its cluster may mark it \
     unreachable";
