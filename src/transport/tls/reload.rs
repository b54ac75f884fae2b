//! Background reloading of certificate files on a dedicated thread: [`BackgroundRead`].

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::pem::{Contents, IdentityError, Sources};
use crate::files::display_path;

type Outcome = Result<Sources<Contents>, IdentityError>;

/// The background read in progress, if any. Reading on a separate thread prevents a hung disk from
/// blocking the node.
#[derive(Default)]
pub(super) struct BackgroundRead(Option<PendingRead>);

struct PendingRead {
    result: Receiver<Outcome>,
    started_at: Instant,
}

impl BackgroundRead {
    /// Starts a read if none is in progress, and returns the files' contents when the read has
    /// finished.
    ///
    /// Returns `None` while the read is pending, or an error once the read has been pending for
    /// `READ_TIMEOUT`.
    pub(super) fn poll(&mut self, files: &Sources<PathBuf>) -> Option<Outcome> {
        let wait = if self.0.is_some() { Duration::ZERO } else { INITIAL_WAIT };
        if self.0.is_none() {
            let (sender, receiver) = channel();
            let to_read = files.clone();
            let thread = std::thread::Builder::new().name("tellwire-keys".to_owned());
            if let Err(error) = thread.spawn(move || drop(sender.send(to_read.read()))) {
                return Some(Err(unreadable(files, error)));
            }
            self.0 = Some(PendingRead { result: receiver, started_at: Instant::now() });
        }
        let PendingRead { result, started_at } = self.0.as_ref()?;
        let Ok(outcome) = result.recv_timeout(wait) else {
            let error =
                io::Error::new(io::ErrorKind::TimedOut, "timed out reading one of the files");
            return (started_at.elapsed() >= READ_TIMEOUT).then(|| Err(unreadable(files, error)));
        };
        self.0 = None;
        Some(outcome)
    }
}

fn unreadable(files: &Sources<PathBuf>, source: io::Error) -> IdentityError {
    let paths = files.key_pair.iter().flatten().chain([&files.authorities]);
    IdentityError::Unreadable {
        file: Vec::from_iter(paths.map(|path| display_path(path))).join(", "),
        source,
    }
}

/// How long the caller that starts a read waits for the result, so that its link can use the new
/// files.
const INITIAL_WAIT: Duration = Duration::from_millis(250);
/// The time after which a pending read is reported as an error.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
