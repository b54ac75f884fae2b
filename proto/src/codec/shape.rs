//! The shape of a composite: its containers and the manifests of its parts.
//!
//! The manifest of a composite is only a hash of its shape. Errors show the shape instead.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

/// One version of a message type, such as `Result<shop.v1.Receipt, tellwire.v1.String>`.
#[derive(Debug)]
pub(super) enum Shape {
    /// A type that is not a composite, with its manifest.
    Plain(&'static str),
    Result(Arc<Self>, Arc<Self>),
    Option(Arc<Self>),
    Vec(Arc<Self>),
}

impl Shape {
    /// Makes the shape available to [`find`](Self::find).
    pub(super) fn publish(self: &Arc<Self>, manifest: &Arc<str>) {
        let mut shapes = SHAPES.write().unwrap_or_else(PoisonError::into_inner);
        shapes.insert(Arc::clone(manifest), Arc::clone(self));
    }

    /// Returns the manifests of the parts.
    pub(super) fn manifests(&self) -> Vec<&'static str> {
        match self {
            Self::Plain(manifest) => vec![manifest],
            Self::Result(ok, err) => [ok.manifests(), err.manifests()].concat(),
            Self::Option(part) | Self::Vec(part) => part.manifests(),
        }
    }

    /// Returns the shape of the composite with this manifest, if the program has used its type.
    pub(super) fn find(manifest: &str) -> Option<Arc<Self>> {
        SHAPES.read().unwrap_or_else(PoisonError::into_inner).get(manifest).cloned()
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(manifest) => f.write_str(manifest),
            Self::Result(ok, err) => write!(f, "Result<{ok}, {err}>"),
            Self::Option(part) => write!(f, "Option<{part}>"),
            Self::Vec(part) => write!(f, "Vec<{part}>"),
        }
    }
}

/// The shapes by manifest. Bounded by the composite types of the program.
static SHAPES: RwLock<BTreeMap<Arc<str>, Arc<Shape>>> = RwLock::new(BTreeMap::new());
