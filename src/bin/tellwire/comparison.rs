//! Replay comparison: compares the outcomes of replayed messages with the recorded outcomes.

use std::time::Duration;

use serde::Serialize;
use tellwire::admin::{MessageKind, RecordedMessage};
use tellwire::node::{AskError, Encoded, TellError};

use crate::error::CliError;
use crate::json_text::{compact, comparable};
use crate::output::{json, line};
use crate::recording_file::format_message;

/// The summary of a replay.
#[derive(Default, Serialize)]
pub(crate) struct Comparison {
    tells: u64,
    /// The number of tells that became dead letters.
    pub(crate) refused: u64,
    asks: u64,
    /// The number of asks with the same outcome as in the recording.
    same: u64,
    /// The number of answered asks whose outcome is not in the recording.
    unknown: u64,
    /// The number of asks with a different outcome, excluding the asks counted in `missing`.
    changed: u64,
    /// The number of unanswered asks whose recorded outcome is a reply or is unknown.
    missing: u64,
    /// The number of messages that are missing from the file or were recorded without a payload.
    left_out: u64,
    /// Whether the node became unavailable before all messages were sent.
    pub(crate) is_cut_short: bool,
    /// The total reply latency in milliseconds, during the replay (`ms`) and in the recording
    /// (`ms_before`).
    ms: u64,
    ms_before: u64,
    /// The first `MAX_DIFFERENCES` asks whose outcome differs from the recording.
    differences: Vec<Difference>,
    #[serde(skip)]
    as_json: bool,
}

#[derive(Serialize)]
struct Difference {
    target: String,
    message: String,
    before: String,
    now: String,
}

/// A completed ask, with its recorded request and outcome.
pub(crate) struct CompletedAsk {
    pub(crate) request: RecordedMessage,
    pub(crate) recorded: Option<RecordedMessage>,
    pub(crate) result: Result<Encoded, AskError>,
    pub(crate) latency: Duration,
}

/// The outcome of an ask.
enum Outcome {
    Reply(Encoded),
    /// No reply, with the reason.
    Failure(String),
}

impl Comparison {
    pub(crate) fn new(left_out: u64, as_json: bool) -> Self {
        Self { left_out, as_json, ..Self::default() }
    }

    /// Counts a tell, and prints the reason if the tell was refused.
    pub(crate) fn record_tell(
        &mut self,
        message: &RecordedMessage,
        refused: Option<TellError>,
    ) -> Result<(), CliError> {
        self.tells += 1;
        let Some(error) = refused else { return Ok(()) };
        self.refused += 1;
        self.print_message(message, &[format!("    now:    refused: {error}")])
    }

    /// Compares the outcome of an ask with the recorded outcome.
    pub(crate) fn record_ask(&mut self, completed: &CompletedAsk) -> Result<(), CliError> {
        let CompletedAsk { request, recorded, result, latency } = completed;
        self.asks += 1;
        let Some(recorded) = recorded else {
            *(if result.is_ok() { &mut self.unknown } else { &mut self.missing }) += 1;
            return Ok(());
        };
        self.ms += u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        self.ms_before += recorded.time_ms.saturating_sub(request.time_ms);
        let before = Outcome::from_recording(recorded);
        let now = Outcome::from_result(result);
        match (&before, &now) {
            _ if before.is_same(&now) => {
                self.same += 1;
                return Ok(());
            }
            (Outcome::Reply(_), Outcome::Failure(_)) => self.missing += 1,
            _ => self.changed += 1,
        }
        let before = before.describe();
        let now = now.describe();
        self.print_message(
            request,
            &[format!("    before: {before}"), format!("    now:    {now}")],
        )?;
        if self.differences.len() < MAX_DIFFERENCES {
            let target = target(request).to_owned();
            let message = format_payload(&encoded(request));
            self.differences.push(Difference { target, message, before, now });
        }
        Ok(())
    }

    /// Prints a message followed by `lines`, unless the output is JSON.
    fn print_message(&self, message: &RecordedMessage, lines: &[String]) -> Result<(), CliError> {
        if self.as_json {
            return Ok(());
        }
        line(&format_message(message))?;
        lines.iter().try_for_each(|text| line(text))
    }

    /// Prints the summary. Returns an error if the replay was incomplete, lost messages or changed
    /// an outcome.
    pub(crate) fn report(&self) -> Result<(), CliError> {
        if self.as_json {
            json(self)?
        } else {
            self.print_summary()?
        }
        match self.refused + self.missing {
            _ if self.is_cut_short => Err(CliError::NoAnswer(
                "the node became unavailable or stalled before it accepted all messages".to_owned(),
            )),
            0 if self.changed > 0 => Err(CliError::ProblemsFound),
            0 => Ok(()),
            lost => Err(CliError::Refused(format!(
                "messages that were refused or unanswered, unlike in the recording: {lost}"
            ))),
        }
    }

    fn print_summary(&self) -> Result<(), CliError> {
        let Self { tells, refused, asks, same, changed, missing, unknown, left_out, .. } = self;
        let average = |ms| ms / asks.max(&1);
        let ms = average(self.ms);
        let before = average(self.ms_before);
        line(&format!("tells: {tells}, {refused} of them refused"))?;
        line(&format!(
            "asks:  {asks}, {same} unchanged, {changed} changed, {missing} without a reply; {ms} \
             ms on average, {before} ms in the recording"
        ))?;
        if *unknown > 0 {
            line(&format!("asks whose reply is not in the file: {unknown}"))?;
        }
        if *left_out > 0 {
            line(&format!(
                "messages missing from the file or recorded without a payload: {left_out}"
            ))?;
        }
        Ok(())
    }
}

impl Outcome {
    fn from_recording(recorded: &RecordedMessage) -> Self {
        match recorded.kind {
            MessageKind::Reply => Self::Reply(encoded(recorded)),
            _ => Self::Failure(recorded.text.clone().unwrap_or_default()),
        }
    }

    fn from_result(answer: &Result<Encoded, AskError>) -> Self {
        match answer {
            Ok(reply) => Self::Reply(reply.clone()),
            Err(AskError::ActorFailed(reason)) => Self::Failure(reason.clone()),
            Err(AskError::Failed(reason)) => Self::Failure(reason.to_string()),
            Err(error) => Self::Failure(error.to_string()),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            // Replies are also compared as JSON values, because the fields of an object are
            // unordered.
            (Self::Reply(one), Self::Reply(other)) => {
                let value = |reply: &Encoded| comparable(&reply.to_json()?);
                one == other || value(one).is_some_and(|one| Some(one) == value(other))
            }
            (Self::Failure(one), Self::Failure(other)) => one == other,
            _ => false,
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Reply(reply) => format_payload(reply),
            Self::Failure(reason) => format!("no reply: {reason}"),
        }
    }
}

/// Formats a payload as JSON if possible, and otherwise in hexadecimal.
fn format_payload(message: &Encoded) -> String {
    let bytes = || {
        let hex = hex::encode(&message.payload[..message.payload.len().min(MAX_HEX_BYTES)]);
        format!("{hex} ({} bytes of {})", message.payload.len(), message.wire_name)
    };
    message.to_json().map_or_else(bytes, |text| compact(&text))
}

fn encoded(message: &RecordedMessage) -> Encoded {
    let wire_name = wire_name(message).to_owned();
    Encoded { wire_name, payload: message.payload().unwrap_or_default() }
}

pub(crate) fn target(message: &RecordedMessage) -> &str {
    message.target.as_deref().unwrap_or_default()
}

pub(crate) fn wire_name(message: &RecordedMessage) -> &str {
    message.wire_name.as_deref().unwrap_or_default()
}

/// The maximum number of differences listed in the JSON output.
const MAX_DIFFERENCES: usize = 1_000;
/// The maximum number of payload bytes shown in hexadecimal.
const MAX_HEX_BYTES: usize = 100;
