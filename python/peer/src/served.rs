//! An actor that serves a `protocol!`, which its Python callers do not know.

use std::fmt;

use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::{BoxError, Node};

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
    node.serve(Embedder, "/user/served", || Length).spawn()?;
    Ok(())
}
