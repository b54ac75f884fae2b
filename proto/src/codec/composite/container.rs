//! The structure of `Result`, `Option` and `Vec`, and the codecs that their parts prefer.

#[cfg(feature = "json")]
use std::any::TypeId;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::success::{DecodeSuccess, decode_linked};
use crate::codec::framed::{Reader, Writer};
#[cfg(feature = "json")]
use crate::codec::json;
use crate::codec::{Codec, CodecFault, RemoteMessage};

/// The structure of a composite, for the codecs that treat each part separately.
pub(super) trait Container: Sized {
    /// Decodes a `Result` from a reply that has the type of its `Ok` variant.
    const FROM_SUCCESS: Option<DecodeSuccess<Self>> = None;

    fn write_framed(&self, versions: [usize; 2], out: &mut Writer<'_>) -> Result<(), CodecFault>;

    fn read_framed(input: &mut Reader<'_>) -> Result<Self, CodecFault>;

    /// Returns whether JSON can represent the value. It cannot if `null` would be ambiguous.
    #[cfg(feature = "json")]
    fn fits_json(&self) -> bool;
}

/// The preferred codecs of all parts of a type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Codecs {
    /// Numbers and other built-in types, which never change.
    Builtin,
    Bincode,
    /// JSON, apart from built-in types.
    Json,
    Other,
}

impl<T: Part, E: Part> Container for Result<T, E> {
    const FROM_SUCCESS: Option<DecodeSuccess<Self>> =
        Some(|wire_name, bytes| decode_linked(wire_name, bytes).map(Ok));

    fn write_framed(&self, versions: [usize; 2], out: &mut Writer<'_>) -> Result<(), CodecFault> {
        out.flag(self.is_err());
        match self {
            Ok(part) => out.part(part, versions[0]),
            Err(part) => out.part(part, versions[1]),
        }
    }

    fn read_framed(input: &mut Reader<'_>) -> Result<Self, CodecFault> {
        if input.flag()? { input.part().map(Err) } else { input.part().map(Ok) }
    }

    #[cfg(feature = "json")]
    fn fits_json(&self) -> bool {
        self.as_ref().map_or_else(fits_json, fits_json)
    }
}

impl<T: Part> Container for Option<T> {
    fn write_framed(&self, versions: [usize; 2], out: &mut Writer<'_>) -> Result<(), CodecFault> {
        out.flag(self.is_some());
        self.iter().try_for_each(|part| out.part(part, versions[0]))
    }

    fn read_framed(input: &mut Reader<'_>) -> Result<Self, CodecFault> {
        input.flag()?.then(|| input.part()).transpose()
    }

    #[cfg(feature = "json")]
    fn fits_json(&self) -> bool {
        self.iter().all(|part| !json::is_null(part) && fits_json(part))
    }
}

impl<T: Part> Container for Vec<T> {
    fn write_framed(&self, versions: [usize; 2], out: &mut Writer<'_>) -> Result<(), CodecFault> {
        out.count(self.len())?;
        self.iter().try_for_each(|part| out.part(part, versions[0]))
    }

    fn read_framed(input: &mut Reader<'_>) -> Result<Self, CodecFault> {
        input.list()
    }

    #[cfg(feature = "json")]
    fn fits_json(&self) -> bool {
        self.iter().all(fits_json)
    }
}

/// A type that a composite can contain.
pub(super) trait Part: RemoteMessage + Serialize + DeserializeOwned {}

impl<T: RemoteMessage + Serialize + DeserializeOwned> Part for T {}

#[cfg(feature = "json")]
fn fits_json<T: Part>(part: &T) -> bool {
    let is_float = [TypeId::of::<f32>(), TypeId::of::<f64>()].contains(&TypeId::of::<T>());
    match T::MADE {
        Some(composite) => (composite.fits_json)(part),
        None => !(is_float && json::is_null(part)),
    }
}

impl Codecs {
    pub(super) const fn of<T: RemoteMessage>() -> Self {
        const fn starts_with(text: &str, prefix: &str) -> bool {
            let mut index = 0;
            while index < text.len() && index < prefix.len() {
                if text.as_bytes()[index] != prefix.as_bytes()[index] {
                    return false;
                }
                index += 1;
            }
            index == prefix.len()
        }
        match (T::MADE, T::Codec::NAME.as_bytes()) {
            (Some(composite), _) => composite.codecs,
            (None, b"bincode") if starts_with(T::MANIFEST, "tellwire.v1.") => Self::Builtin,
            (None, b"bincode") => Self::Bincode,
            (None, b"json") => Self::Json,
            (None, _) => Self::Other,
        }
    }

    pub(super) const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Builtin, codecs) | (codecs, Self::Builtin) => codecs,
            (Self::Bincode, Self::Bincode) | (Self::Json, Self::Json) => self,
            _ => Self::Other,
        }
    }

    pub(super) const fn is_framed(self) -> bool {
        matches!(self, Self::Json | Self::Other)
    }
}
