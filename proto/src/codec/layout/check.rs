//! The checked writer, which refuses a value that its own type would read as another value.
//!
//! A layout comes from `Deserialize`, and `Serialize` can disagree with it. For example, serde
//! counts a variant with `#[serde(skip)]` when it writes, but not when it reads. The checked writer
//! therefore walks the layout, and compares each name, variant index and kind of value. Names that
//! differ only as `rename_all` spells them agree. An omitted field and any content of an opaque
//! part disagree.
//!
//! A disagreement is often harmless, so the writer then decodes its output, and compares digests of
//! the names and contents of both values. Comparing their bytes would not do, because a misread
//! value can encode to the same bytes. The digests ignore the order within lists and maps, because
//! serde writes a set as a list. If only opaque parts disagree, the digests leave out the scalars
//! of the other parts. An error gives the path of the disagreement, but never a value.
//!
//! The writer refuses an output that decodes to another value, has a variant at the wrong index, or
//! is nested more than 128 levels deep. On a link, the writer also refuses an output that cannot be
//! decoded. A store, a handoff, `ask_once` and shared state leave that case to the check of stored
//! values. A store keeps a record or a shared value that its own type cannot decode, and reports
//! the field, because another program may have a type that reads the value.
//!
//! A composite is checked part by part, in the version that is written. A Postcard value is checked
//! as if it were written in bincode, and other codecs are not checked.

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::replay::describe_path;
use super::serializer::{Cause, Digest, Disagreement, Walker};
use super::{Layout, Traced};
use crate::codec::bincode::Values;
use crate::codec::{CodecFault, catch_panic, shorten};

/// The circumstances under which a value is written.
#[derive(Debug, Clone, Copy)]
pub struct Check {
    /// Whether a value that its own type cannot decode is written anyway. A store decides that
    /// itself, because another program may be able to read the value.
    allows_undecodable: bool,
    /// Whether further parts of a composite follow, so that the input does not end with the value.
    is_followed: bool,
}

/// Decodes a value from the bytes, and writes the value again.
pub(super) type Reread = fn(&[u8], &mut Walker<'_>) -> Result<Digest, CodecFault>;
type Walk<'a> = &'a dyn Fn(&mut Walker<'_>) -> Result<Digest, CodecFault>;

impl Check {
    pub(in crate::codec) const SENT: Self = Self { allows_undecodable: false, is_followed: false };
    pub(in crate::codec) const STORED: Self = Self { allows_undecodable: true, ..Self::SENT };

    /// Returns the check for a part of this value, in a composite without frames.
    pub(in crate::codec) fn for_part(self, is_last: bool) -> Self {
        Self { is_followed: self.is_followed || !is_last, ..self }
    }

    /// Returns the check for a part that is decoded from its own frame.
    pub(in crate::codec) fn for_frame(self) -> Self {
        Self { is_followed: false, ..self }
    }

    /// Appends `value` in bincode. Without a layout, only omitted fields and the depth are checked.
    pub(in crate::codec) fn append<M: Serialize + DeserializeOwned>(
        self,
        value: &M,
        out: &mut Vec<u8>,
        traced: Option<&Traced>,
    ) -> Result<(), CodecFault> {
        self.append_erased(&|walker| walker.walk(value), reread::<M>, out, traced)
    }

    fn append_erased(
        self,
        walk: Walk<'_>,
        reread: Reread,
        out: &mut Vec<u8>,
        traced: Option<&Traced>,
    ) -> Result<(), CodecFault> {
        let start = out.len();
        let mut walker = Walker::new(out, traced.map(|traced| &*traced.layout));
        walk(&mut walker)?;
        let Some(disagreement) = walker.disagreement else { return Ok(()) };
        let cause = disagreement.cause;
        let refusal = disagreement.describe();
        // A field may be written differently each time, as an encrypted field is. If no byte seems
        // to have moved, comparing only the parts that disagree keeps such a value from failing.
        let digest = || walk(&mut Walker::digesting(&mut Vec::new(), None));
        let is_partial = cause == Cause::Opaque || cause <= Cause::Name && digest()? != digest()?;
        let trusted = traced.filter(|_| is_partial).map(|traced| &*traced.layout);
        let is_accepted = match self.digest_of_read(reread, out.split_at(start).1, trusted) {
            Some(read) => read == walk(&mut Walker::digesting(&mut Vec::new(), trusted))?,
            // The rest of a composite, or another build's variant, could complete the value.
            None if self.is_followed && cause > Cause::Opaque => false,
            None if matches!(cause, Cause::Variant { .. }) => false,
            // A type without a layout may never be meant to be decoded.
            None => self.allows_undecodable || traced.is_none(),
        };
        if is_accepted { Ok(()) } else { Err(CodecFault::Encode(shorten(refusal))) }
    }

    /// Returns the digest of the value that `bytes` are read as, or `None` if they are refused.
    fn digest_of_read(
        self,
        reread: Reread,
        bytes: &[u8],
        trusted: Option<&Layout>,
    ) -> Option<Digest> {
        let read = |bytes: &[u8]| {
            catch_panic(|| reread(bytes, &mut Walker::digesting(&mut Vec::new(), trusted)))
        };
        // A type that tolerates the end of its input would take the bytes of the next part.
        let stops_in_time = || {
            read(&[bytes, &PADDING].concat()) == Err(CodecFault::Trailing { extra: PADDING.len() })
        };
        read(bytes).ok().filter(|_| !self.is_followed || stops_in_time())
    }
}

pub(super) fn reread<M: Serialize + DeserializeOwned>(
    bytes: &[u8],
    walker: &mut Walker<'_>,
) -> Result<Digest, CodecFault> {
    walker.walk(&Values::decode(bytes, |values| values.read::<M>())?)
}

impl Disagreement<'_> {
    fn describe(mut self) -> String {
        self.path.reverse();
        let subject = describe_path(&self.path);
        match self.cause {
            Cause::Opaque => format!("{subject} {UNREADABLE}"),
            Cause::Name => format!(
                "{subject} is written where its type reads something else; check the serde \
                 attributes `skip_serializing` and `skip_deserializing`"
            ),
            Cause::Width | Cause::Kind => format!(
                "{subject} is written as another kind of value than its type reads; check that \
                 `serialize_with` and `deserialize_with` agree"
            ),
            Cause::Omitted => format!(
                "{subject} is left out, but bincode reads every field; remove the serde attribute \
                 `skip_serializing_if` or `skip_serializing`"
            ),
            Cause::Variant { name, variant } => format!(
                "in {subject}, `{name}::{variant}` would be read as another variant, because it \
                 follows a variant with `#[serde(skip)]`; move the skipped variant to the end"
            ),
        }
    }
}

/// What an error says about an opaque part.
const UNREADABLE: &str = "is not read back from bincode as it was written; a type such \
                                     as `serde_json::Value` needs a self-describing codec";
/// Bytes that nearly every type can read as a further field.
const PADDING: [u8; 64] = [0; 64];
