//! `tellwire record`: records the messages of an association.

use std::path::Path;
use std::time::Duration;

use tellwire::Address;
use tellwire::address::Excerpt;
use tellwire::admin::{Admin, RecordedMessage, RecordingHead};
use tokio::time::timeout;

use crate::connection::{Connection, is_meant, persist};
use crate::error::Trouble;
use crate::output::{json, line};
use crate::recording_file::{Written, create, shown, write};

/// The options of a recording: the peer, whether to include payloads, and the duration.
pub(crate) struct Wanted {
    pub(crate) peer: String,
    pub(crate) payloads: bool,
    pub(crate) seconds: Option<Duration>,
}

/// A recording in progress.
struct Recorder<'a> {
    admin: &'a Admin,
    with: Address,
    payloads: bool,
    file: Option<Written<'a>>,
    as_json: bool,
    /// The sequence number of the last message received.
    last: u64,
    /// The state of the association that was last printed.
    state: String,
}

/// Records until the requested duration has passed or the user interrupts the command.
pub(crate) async fn record(
    connection: &Connection,
    Wanted { peer, payloads, seconds }: Wanted,
    to: Option<&Path>,
    as_json: bool,
) -> Result<(), Trouble> {
    let admin = &connection.admin;
    let node = admin.node().await?;
    let links = admin.associations().await?;
    let Some(link) = links.iter().find(|link| is_meant(&peer, &link.peer)) else {
        let (own, peer) = (node.address(), Excerpt::before_secrets(&peer));
        let why = format!("{own} has no association with {peer}; see `tellwire associations`");
        return Err(Trouble::Refused(why));
    };
    let with = link.peer.parse().map_err(Trouble::usage)?;
    // Skips the messages that the node has already recorded.
    let last = admin.messages(&with, payloads, None, Duration::ZERO).await?.last;
    let head = RecordingHead::new(&node.node, &link.peer);
    let mut file = to.map(create).transpose()?;
    write(file.as_mut(), [&head])?;
    match as_json {
        true => json(&head)?,
        false => line(&format!("what {} exchanges with {}", head.address(), head.with))?,
    }
    let state = "up".to_owned();
    let mut recorder = Recorder { admin, with, payloads, file, as_json, last, state };
    let recording = async {
        loop {
            recorder.take().await?;
        }
    };
    match seconds {
        Some(seconds) => timeout(seconds, recording).await.unwrap_or(Ok(())),
        None => recording.await,
    }
}

impl Recorder<'_> {
    /// Waits for the next batch of messages, writes the batch to the file, and prints the batch.
    async fn take(&mut self) -> Result<(), Trouble> {
        let Self { admin, with, payloads, last, .. } = &*self;
        let ask = async || admin.messages(with, *payloads, Some(*last), AT_A_TIME).await;
        let (mut carried, was_away) = persist(ask).await?;
        self.last = carried.last;
        if was_away {
            carried.messages.insert(0, RecordedMessage::gap(0));
        }
        if carried.missed > 0 {
            carried.messages.insert(0, RecordedMessage::gap(carried.missed));
        }
        write(self.file.as_mut(), &carried.messages)?;
        for message in &carried.messages {
            if self.as_json { json(message)? } else { line(&shown(message))? }
        }
        // A link that is down would otherwise be indistinguishable from an idle link.
        let is_quiet = carried.messages.is_empty() && !self.as_json;
        if is_quiet { self.look_at_link().await } else { Ok(()) }
    }

    /// Prints the state of the association if the state has changed.
    async fn look_at_link(&mut self) -> Result<(), Trouble> {
        let (links, _) = persist(async || self.admin.associations().await).await?;
        let with = self.with.to_string();
        let link = links.into_iter().find(|link| link.peer == with);
        let link = link.map(|link| (link.state, link.last_failure));
        let (now, why) = link.unwrap_or_else(|| ("forgotten".to_owned(), None));
        if now != self.state {
            let why = why.filter(|_| now != "up");
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            line(&format!("the association is {now}{why}"))?;
            self.state = now;
        }
        Ok(())
    }
}

/// The duration of each long poll.
const AT_A_TIME: Duration = Duration::from_secs(3);
