//! `tellwire tell` and `tellwire ask`: send a message, given as JSON, to an actor.

use std::io::Read;
use std::time::Duration;

use serde_json::value::RawValue;
use tellwire::RemoteRef;
use tellwire::admin::entity_at;
use tellwire::codec::{Bincode, Codec, RemoteMessage, json};
use tellwire::node::{AskError, Encoded, Observed};
use tellwire_proto::config::decode_text;
use tokio::time::timeout;

use crate::arguments::MessageArgs;
use crate::connection::Connection;
use crate::error::CliError;
use crate::json_text::{compact, indented};
use crate::output::lines;

pub(crate) async fn tell(connection: &Connection, args: &MessageArgs) -> Result<(), CliError> {
    let actor = resolve_actor(connection, args)?;
    let (name, message) = encode(args)?;
    let mut dead_letters = connection.node.dead_letters();
    connection.wait_for_link().await?;
    refuse_ignored_keys(connection, args, &name, &message).await?;
    actor.tell_encoded(&name, &message)?;
    if !connection.flush().await {
        return Err(CliError::NoAnswer(format!("{} did not accept the message", args.path)));
    }
    // The node answers the ping only after reporting any refusal of earlier messages.
    connection.wait_for_link().await?;
    while let Ok(Some(letter)) = timeout(Duration::ZERO, dead_letters.next()).await {
        if let Observed::Item(letter) = letter {
            if letter.target.as_ref() == Some(actor.path()) {
                let text = letter.to_string();
                return Err(CliError::Refused(format!(
                    "{text}{}",
                    args.hint(Some(letter.reason), &text)
                )));
            }
        }
    }
    Ok(())
}

pub(crate) async fn ask(
    connection: &Connection,
    args: &MessageArgs,
    as_json: bool,
) -> Result<(), CliError> {
    let mut actor = resolve_actor(connection, args)?;
    let (name, message) = encode(args)?;
    connection.wait_for_link().await?;
    refuse_ignored_keys(connection, args, &name, &message).await?;
    if let Some(key) = &args.entity {
        if let Some(kind_on_host) = connection.resolve_on_host(&args.path, key).await {
            actor = entity_at(kind_on_host, key).map_err(CliError::usage)?;
        }
    }
    let reply = actor.ask_encoded(&name, &message, connection.wait).await.map_err(|error| {
        let reason = if let AskError::Failed(reason) = error { Some(reason) } else { None };
        match CliError::from(error) {
            CliError::Refused(text) => {
                CliError::Refused(format!("{text}{}", args.hint(reason, &text)))
            }
            error => error,
        }
    })?;
    let Some(text) = reply.to_json() else { return Err(non_json_reply_error(&reply)) };
    lines(&if as_json { compact(&text) } else { indented(&text) })
}

/// Fails if the node reports that its type ignores a key of the message. A node without the admin
/// service reports nothing.
async fn refuse_ignored_keys(
    connection: &Connection,
    args: &MessageArgs,
    wire_name: &str,
    message: &[u8],
) -> Result<(), CliError> {
    let Ok(message) = std::str::from_utf8(message) else { return Ok(()) };
    if args.ignore_unknown_fields || !wire_name.starts_with("json:") || !message.contains('{') {
        return Ok(());
    }
    match timeout(CHECK_TIMEOUT, connection.admin.ignored_keys(wire_name, message)).await {
        Ok(Ok(paths)) if !paths.is_empty() => Err(CliError::Refused(format!(
            "the message was not sent, because {} has no field `{}`; correct the message, or pass \
             --ignore-unknown-fields",
            args.manifest,
            paths.join("`, `")
        ))),
        _ => Ok(()),
    }
}

fn resolve_actor(connection: &Connection, args: &MessageArgs) -> Result<RemoteRef, CliError> {
    connection.actor(&args.path, args.entity.as_deref())
}

fn non_json_reply_error(reply: &Encoded) -> CliError {
    let name = &reply.wire_name;
    let size = reply.payload.len();
    let remedy = if name.contains(".made.") {
        "build that node with the feature `admin`"
    } else {
        "add Json to the `codecs` of that type"
    };
    CliError::Refused(format!("the reply is not JSON, but {size} bytes of {name}: {remedy}"))
}

/// Returns the wire name and the encoded payload of a message. Primitive values use bincode,
/// because they have no JSON format on the wire.
fn encode(args: &MessageArgs) -> Result<(String, Vec<u8>), CliError> {
    let manifest = &args.manifest;
    let message = read_json(&args.message)?;
    macro_rules! encode_primitive {
        ($($type:ty),*) => {
            $(if manifest == stringify!($type) {
                let value = json::decode(message.get().as_bytes());
                let value: $type = value.map_err(CliError::usage)?;
                let mut bytes = Vec::new();
                tellwire::codec::encode(&value, &mut bytes).map_err(CliError::usage)?;
                let format = <Bincode as Codec<$type>>::NAME;
                return Ok((format!("{format}:{}", <$type>::MANIFEST), bytes));
            })*
        };
    }
    encode_primitive!(bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String);
    let name = if manifest.contains(':') { manifest.clone() } else { format!("json:{manifest}") };
    Ok((name, message.get().into()))
}

fn read_json(message: &str) -> Result<Box<RawValue>, CliError> {
    let mut bytes = Vec::new();
    let text = if message == "-" {
        std::io::stdin().read_to_end(&mut bytes)?;
        decode_text(&bytes).map_err(|error| CliError::usage(format!("standard input: {error}")))?
    } else {
        message.into()
    };
    serde_json::from_str(text.trim())
        .map_err(|error| CliError::usage(format!("the message is not valid JSON: {error}")))
}

/// How long the check for ignored keys may delay a message.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
