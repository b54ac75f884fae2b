//! Built-in message types: primitives, `String` and `ActorPath`, which are mostly used as replies.
//!
//! Programs cannot register these foreign types themselves, so every node accepts them.

use super::{Bincode, CodecEntry, Origin, RemoteMessage};
use crate::path::ActorPath;

macro_rules! builtin_messages {
    ($($message:ty => $manifest:literal),* $(,)?) => {
        $(impl RemoteMessage for $message {
            const MANIFEST: &'static str = $manifest;
            type Codec = Bincode;
            const WORDS: fn(&Self) -> Option<String> = crate::__words!();
        })*

        /// The codec entries of the built-in message types.
        #[doc(hidden)]
        pub static PLAIN: &[CodecEntry] =
            &[$(CodecEntry::new::<$message>(Origin::new(file!(), line!(), module_path!()))),*];

        /// Converts the JSON of a built-in type into bincode, which is the type's only codec.
        #[cfg(feature = "json")]
        pub(super) fn from_json(manifest: &str, json: &[u8]) -> Option<Vec<u8>> {
            let mut out = Vec::new();
            match manifest {
                $($manifest => {
                    super::encode::<$message>(&super::json::decode(json).ok()?, &mut out).ok()?;
                })*
                _ => return None,
            }
            Some(out)
        }
    };
}

builtin_messages! {
    () => "tellwire.v1.unit",
    bool => "tellwire.v1.bool",
    i8 => "tellwire.v1.i8",
    i16 => "tellwire.v1.i16",
    i32 => "tellwire.v1.i32",
    i64 => "tellwire.v1.i64",
    u8 => "tellwire.v1.u8",
    u16 => "tellwire.v1.u16",
    u32 => "tellwire.v1.u32",
    u64 => "tellwire.v1.u64",
    f32 => "tellwire.v1.f32",
    f64 => "tellwire.v1.f64",
    String => "tellwire.v1.String",
    ActorPath => "tellwire.v1.ActorPath",
}
