//! Wildcard manifests. A node that makes untyped asks lists these names to announce that it accepts
//! replies of any type in a codec.

use super::markers::{LAYOUTS, PARTS, TASK_LIMIT};
use super::{Codec, CodecEntry, CodecFault, Origin, RemoteMessage};

/// A placeholder message type for the wildcard at `INDEX` of [`NAMES`]. No message is ever
/// decoded into this type.
#[derive(Debug)]
pub(crate) struct Wildcard<const INDEX: usize>;

/// A placeholder codec that only supplies a name. Encoding and decoding always fail.
#[derive(Debug)]
pub(crate) struct CodecName;

impl<const INDEX: usize> Codec<Wildcard<INDEX>> for CodecName {
    const NAME: &'static str = NAMES[INDEX].0;

    fn encode(_: &Wildcard<INDEX>, _: &mut Vec<u8>) -> Result<(), CodecFault> {
        Err(CodecFault::encode("a wildcard manifest cannot be encoded"))
    }

    fn decode(_: &[u8]) -> Result<Wildcard<INDEX>, CodecFault> {
        Err(CodecFault::decode("a wildcard manifest cannot be decoded"))
    }
}

impl<const INDEX: usize> RemoteMessage for Wildcard<INDEX> {
    const MANIFEST: &'static str = NAMES[INDEX].1;
    type Codec = CodecName;
}

pub(super) const fn wildcard_entry<const INDEX: usize>() -> CodecEntry {
    CodecEntry::new::<Wildcard<INDEX>>(Origin::new(file!(), line!(), module_path!()))
}

/// The registry entries of a node that accepts replies of any type in JSON.
pub static ANY_JSON: &[CodecEntry] = &[
    wildcard_entry::<0>(),
    // Such a node may also make typed asks, and can decode JSON composites only with this feature.
    #[cfg(feature = "json")]
    wildcard_entry::<6>(),
];
/// The registry entries of a node that accepts replies of any type in every codec.
pub static ANY_FORMAT: &[CodecEntry] = &[
    wildcard_entry::<0>(),
    wildcard_entry::<1>(),
    wildcard_entry::<2>(),
    wildcard_entry::<3>(),
    wildcard_entry::<4>(),
    wildcard_entry::<5>(),
];
/// The wildcard manifest that matches every manifest in its codec.
pub const ANYTHING: &str = "tellwire.v1.Anything";
/// The wildcard manifest that matches replies of any type in its codec, but not tells.
pub const ANY_REPLY: &str = "tellwire.v1.Reply";
/// The wildcard manifest that matches all composite types in JSON. A node without the feature
/// `json` does not list this manifest.
pub const MADE_IN_JSON: &str = "tellwire.v1.made";
/// The wildcard names and the [markers](super::markers), as pairs of a codec and a manifest.
const NAMES: [(&str, &str); 10] = [
    ("json", ANYTHING),
    ("bincode", ANYTHING),
    ("cbor", ANYTHING),
    ("messagepack", ANYTHING),
    ("postcard", ANYTHING),
    ("protobuf", ANYTHING),
    ("json", MADE_IN_JSON),
    PARTS,
    LAYOUTS,
    TASK_LIMIT,
];
