//! An actor that serves a `protocol!`, which its Python callers do not know, and actors that
//! exchange its paths with them.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::node::{Context, ReplyError, TypedPath};
use tellwire::{ActorPath, BoxError, Node};

use crate::{Error, Text, Vector};

/// The refusal of an empty text.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TooShort {
    minimum: u32,
}

impl fmt::Display for TooShort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the text is shorter than {} bytes", self.minimum)
    }
}

impl std::error::Error for TooShort {}

tellwire::protocol! {
    Embedder, trait EmbedderActor {
        embed: Text => Vector | TooShort,
    }
}

/// Asks for the embedder's path, in the reply type that `shape` names.
#[derive(Serialize, Deserialize)]
pub(crate) struct Locate {
    shape: String,
}

/// Asks whether this is the embedder's typed path.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    embedder: TypedPath<Embedder>,
}

/// Asks whether another actor replies with the embedder's typed path.
#[derive(Serialize, Deserialize)]
pub(crate) struct Inquire {
    actor: ActorPath,
}

struct Length;

impl EmbedderActor for Length {
    async fn embed(&mut self, text: Text, _: &mut Context) -> Result<Vector, BoxError> {
        if text.body.is_empty() {
            return Err(TooShort { minimum: 1 }.into());
        }
        Ok(Vector { values: vec![text.body.len() as f32] })
    }
}

pub(crate) fn spawn(node: &Node) -> Result<(), Error> {
    let path = node.serve(Embedder, "/user/served", || Length).spawn()?.typed_path();
    node.spawn_with("/user/paths", path.clone(), locate)?;
    node.spawn_with("/user/claims", path.clone(), check_claim)?;
    node.spawn_with("/user/inquiries", path, inquire)?;
    Ok(())
}

async fn locate(
    path: &mut TypedPath<Embedder>,
    locate: Locate,
    cx: &mut Context,
) -> Result<(), ReplyError> {
    let embedder = path.clone();
    match locate.shape.as_str() {
        "plain" => cx.reply(embedder.path()),
        "option" => cx.reply(&Some(embedder)),
        "list" => cx.reply(&vec![embedder]),
        "field" => cx.reply(&Claim { embedder }),
        _ => cx.reply(&embedder),
    }
}

async fn check_claim(
    path: &mut TypedPath<Embedder>,
    claim: Claim,
    cx: &mut Context,
) -> Result<(), ReplyError> {
    cx.reply(&(claim.embedder == *path))
}

async fn inquire(
    path: &mut TypedPath<Embedder>,
    inquire: Inquire,
    cx: &mut Context,
) -> Result<(), BoxError> {
    let actor = cx.resolve(inquire.actor)?;
    let text = Text { body: String::new() };
    let reply: TypedPath<Embedder> = actor.ask(&text, Duration::from_secs(20)).await?;
    Ok(cx.reply(&(reply == *path))?)
}
