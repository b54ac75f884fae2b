//! `tellwire tell` and `tellwire ask`: send a message, given as JSON, to an actor.

use std::io::Read;
use std::time::Duration;

use serde_json::value::RawValue;
use tellwire::RemoteRef;
use tellwire::admin::entity_at;
use tellwire::codec::{Bincode, Codec, RemoteMessage};
use tellwire::node::{AskError, Encoded, Observed};
use tokio::time::timeout;

use crate::arguments::Letter;
use crate::connection::Connection;
use crate::error::Trouble;
use crate::output::{json, lines};

pub(crate) async fn tell(connection: &Connection, letter: &Letter) -> Result<(), Trouble> {
    let (actor, (name, message)) = (actor(connection, letter)?, encode(letter)?);
    let mut dead_letters = connection.node.dead_letters();
    connection.greet().await?;
    actor.tell_encoded(&name, &message)?;
    if !connection.all_sent().await {
        return Err(Trouble::Silent(format!("{} does not take the message", letter.path)));
    }
    // The node answers the ping only after reporting any refusal of earlier messages.
    connection.greet().await?;
    while let Ok(Some(dead)) = timeout(Duration::ZERO, dead_letters.next()).await {
        if let Observed::Item(dead) = dead {
            if dead.target.as_ref() == Some(actor.path()) {
                let text = dead.to_string();
                return Err(Trouble::Refused(format!(
                    "{text}{}",
                    letter.advice(Some(dead.reason), &text)
                )));
            }
        }
    }
    Ok(())
}

pub(crate) async fn ask(
    connection: &Connection,
    letter: &Letter,
    as_json: bool,
) -> Result<(), Trouble> {
    let (mut actor, (name, message)) = (actor(connection, letter)?, encode(letter)?);
    connection.greet().await?;
    if let Some(key) = &letter.entity {
        if let Some(home) = connection.home(&letter.path, key).await {
            actor = entity_at(home, key).map_err(Trouble::usage)?;
        }
    }
    let reply = actor.ask_encoded(&name, &message, connection.wait).await.map_err(|error| {
        let reason = if let AskError::Failed(reason) = error { Some(reason) } else { None };
        match Trouble::from(error) {
            Trouble::Refused(text) => {
                Trouble::Refused(format!("{text}{}", letter.advice(reason, &text)))
            }
            trouble => trouble,
        }
    })?;
    let Some(value) = reply.to_json() else { return Err(unreadable(&reply)) };
    match as_json {
        true => json(&value),
        false => lines(&serde_json::to_string_pretty(&value).map_err(Trouble::usage)?),
    }
}

fn actor(connection: &Connection, letter: &Letter) -> Result<RemoteRef, Trouble> {
    connection.actor(&letter.path, letter.entity.as_deref())
}

fn unreadable(reply: &Encoded) -> Trouble {
    let (name, size) = (&reply.wire_name, reply.payload.len());
    let cure = match name.contains(".made.") {
        true => "update that node, or build it with the feature `admin`",
        false => "add Json to the `codecs` of that type",
    };
    Trouble::Refused(format!("the reply is no JSON, but {size} bytes of {name}: {cure}"))
}

/// Returns the wire name and the encoded payload of a message. Primitive values use bincode,
/// because they have no JSON format on the wire.
fn encode(letter: &Letter) -> Result<(String, Vec<u8>), Trouble> {
    let (manifest, message) = (&letter.manifest, read(&letter.message)?);
    macro_rules! plain {
        ($($type:ty),*) => {
            $(if manifest == stringify!($type) {
                let value = serde_json::from_str(message.get());
                let value: $type = value.map_err(Trouble::usage)?;
                let mut bytes = Vec::new();
                tellwire::codec::encode(&value, &mut bytes).map_err(Trouble::usage)?;
                let format = <Bincode as Codec<$type>>::NAME;
                return Ok((format!("{format}:{}", <$type>::MANIFEST), bytes));
            })*
        };
    }
    plain!(bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String);
    let name = if manifest.contains(':') { manifest.clone() } else { format!("json:{manifest}") };
    Ok((name, message.get().into()))
}

fn read(message: &str) -> Result<Box<RawValue>, Trouble> {
    let mut text = message.to_owned();
    if message == "-" {
        text.clear();
        std::io::stdin().read_to_string(&mut text)?;
    }
    let text = text.trim_start_matches('\u{feff}').trim();
    serde_json::from_str(text)
        .map_err(|error| Trouble::usage(format!("the message is no JSON: {error}")))
}
