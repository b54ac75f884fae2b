//! `tellwire record`: records the messages of an association.

use std::path::Path;
use std::time::Duration;

use tellwire::Address;
use tellwire::address::Excerpt;
use tellwire::admin::{Admin, RecordedMessage, RecordingHead};
use tokio::time::timeout;

use crate::connection::{Connection, matches_address, with_retry};
use crate::error::CliError;
use crate::output::{json, line};
use crate::recording_file::{RecordingWriter, create, format_message, write};

/// The options of a recording: the peer, whether to include payloads, and the duration.
pub(crate) struct RecordOptions {
    pub(crate) peer: String,
    pub(crate) payloads: bool,
    pub(crate) seconds: Option<Duration>,
}

/// A recording in progress.
struct Recorder<'a> {
    admin: &'a Admin,
    peer_address: Address,
    payloads: bool,
    file: Option<RecordingWriter<'a>>,
    as_json: bool,
    /// The sequence number of the last message received.
    last: u64,
    /// The state of the association that was last printed.
    state: String,
}

/// Records until the requested duration has passed or the user interrupts the command.
pub(crate) async fn record(
    connection: &Connection,
    RecordOptions { peer, payloads, seconds }: RecordOptions,
    path: Option<&Path>,
    as_json: bool,
) -> Result<(), CliError> {
    let admin = &connection.admin;
    let node = admin.node().await?;
    let links = admin.associations().await?;
    let Some(link) = links.iter().find(|link| matches_address(&peer, &link.peer)) else {
        let local = node.address();
        let peer = Excerpt::before_secrets(&peer);
        let reason = format!("{local} has no association with {peer}; see `tellwire associations`");
        return Err(CliError::Refused(reason));
    };
    let peer_address = link.peer.parse().map_err(CliError::usage)?;
    // Skips the messages that the node has already recorded.
    let last = admin.messages(&peer_address, payloads, None, Duration::ZERO).await?.last;
    let header = RecordingHead::new(&node.node, &link.peer);
    let mut file = path.map(create).transpose()?;
    write(file.as_mut(), [&header])?;
    if as_json {
        json(&header)?
    } else {
        line(&format!("messages between {} and {}", header.address(), header.with))?
    }
    let state = "up".to_owned();
    let mut recorder = Recorder { admin, peer_address, payloads, file, as_json, last, state };
    let recording = async {
        loop {
            recorder.record_batch().await?;
        }
    };
    match seconds {
        Some(seconds) => timeout(seconds, recording).await.unwrap_or(Ok(())),
        None => recording.await,
    }
}

impl Recorder<'_> {
    /// Waits for the next batch of messages, writes the batch to the file, and prints the batch.
    async fn record_batch(&mut self) -> Result<(), CliError> {
        let Self { admin, peer_address, payloads, last, .. } = &*self;
        let query = async || admin.messages(peer_address, *payloads, Some(*last), POLL_WAIT).await;
        let (mut batch, retried) = with_retry(query).await?;
        self.last = batch.last;
        if retried {
            batch.messages.insert(0, RecordedMessage::gap(0));
        }
        if batch.missed > 0 {
            batch.messages.insert(0, RecordedMessage::gap(batch.missed));
        }
        write(self.file.as_mut(), &batch.messages)?;
        for message in &batch.messages {
            if self.as_json { json(message)? } else { line(&format_message(message))? }
        }
        // A link that is down would otherwise be indistinguishable from an idle link.
        let is_idle = batch.messages.is_empty() && !self.as_json;
        if is_idle { self.report_link_state().await } else { Ok(()) }
    }

    /// Prints the state of the association if the state has changed.
    async fn report_link_state(&mut self) -> Result<(), CliError> {
        let (links, _) = with_retry(async || self.admin.associations().await).await?;
        let peer = self.peer_address.to_string();
        let link = links.into_iter().find(|link| link.peer == peer);
        let link = link.map(|link| (link.state, link.last_failure));
        let (state, error) = link.unwrap_or_else(|| ("removed".to_owned(), None));
        if state != self.state {
            let error = error.filter(|_| state != "up");
            let detail = error.map_or_else(String::new, |error| format!(": {error}"));
            line(&format!("the association is {state}{detail}"))?;
            self.state = state;
        }
        Ok(())
    }
}

/// The duration of each long poll.
const POLL_WAIT: Duration = Duration::from_secs(3);
