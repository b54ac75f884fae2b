//! Files that are read again while a node runs, on a thread of their own: [`Reading`].

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::pem::{Contents, IdentityError, Sources};
use crate::files::shown;

type Outcome = Result<Sources<Contents>, IdentityError>;

/// The one reading that may be under way. A disk that hangs must not hold up the node.
#[derive(Default)]
pub(super) struct Reading(Option<(Receiver<Outcome>, Instant)>);

impl Reading {
    /// Returns what the files hold; nothing if that takes a moment longer.
    pub(super) fn poll(&mut self, files: &Sources<PathBuf>) -> Option<Outcome> {
        let wait = if self.0.is_some() { Duration::ZERO } else { AWAITED };
        if self.0.is_none() {
            let ((done, outcome), to_read) = (channel(), files.clone());
            let thread = std::thread::Builder::new().name("tellwire-keys".to_owned());
            if let Err(error) = thread.spawn(move || drop(done.send(to_read.read()))) {
                return Some(Err(unreadable(files, error)));
            }
            self.0 = Some((outcome, Instant::now()));
        }
        let (outcome, since) = self.0.as_ref()?;
        let Ok(outcome) = outcome.recv_timeout(wait) else {
            let error = io::Error::new(io::ErrorKind::TimedOut, "one of them does not answer");
            return (since.elapsed() >= HANGS).then(|| Err(unreadable(files, error)));
        };
        self.0 = None;
        Some(outcome)
    }
}

fn unreadable(files: &Sources<PathBuf>, source: io::Error) -> IdentityError {
    let all = files.own.iter().flatten().chain([&files.authorities]);
    IdentityError::Unreadable { file: Vec::from_iter(all.map(|it| shown(it))).join(", "), source }
}

/// The time for which who begins a reading waits for it, so that its link has the new files.
const AWAITED: Duration = Duration::from_millis(250);
/// The time after which a reading is reported.
const HANGS: Duration = Duration::from_secs(3);
