//! Version and codec negotiation: chooses an encoding for each message type that the peer's
//! registry accepts.
//!
//! ```text
//!                equal fingerprints
//!   Unknown ──────────────────────────▶ Same
//!    ▲   │        list complete
//!    │   └────────────────────────────▶ KnownRegistry ◀── a later link's list
//!    └── new incarnation ─── Same, KnownRegistry
//! ```
//!
//! A peer with an identical registry receives the preferred encoding, without a lookup. Otherwise,
//! the peer's list is searched once per message type, and the choice is cached until the peer
//! restarts.
//!
//! The handshake compares the fingerprints, which are hashes of each node's accepted manifests and
//! formats. If they differ, each side sends its full list, of at most 65,536 names and 4 MiB. Each
//! type is sent in the first version and format that the peer accepts. A message that was already
//! queued when its link broke keeps the version that was chosen for that link.
//!
//! A choice is provisional before a link has revealed the peer's registry, and again after the link
//! has closed, because a different build may replace the peer. A message with several encodings is
//! then held in all of its forms (`outbox/undecided.rs`). The fallback, also used for peers that
//! never send a list, is the oldest version in its first format, which every supported build
//! accepts.

use std::any::TypeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use crate::association::control::Rest;
use crate::codec::{
    ANY_REPLY, ANYTHING, Accepted, AreTaken, Bincode, Codec, CodecEntry, CodecRegistry, Encoding,
    MADE, MADE_IN_JSON, Mismatch, RemoteMessage,
};
use crate::deterministic::HashMap;
use crate::event::{RegistryDifference, SchemaMismatch};
use crate::format::{Description, Descriptor};
use crate::frame::FrameFault;
use crate::node::error::TellError;
use crate::node::outbox::{Form, WireName};
use crate::node::peer::encode::SendFailure;
use crate::node::peer::reply_formats::ReplyFormats;

/// The current knowledge of which encodings a peer accepts.
#[derive(Debug, Default)]
pub(crate) struct Negotiation {
    has_same_registry: AtomicBool,
    /// Whether the current knowledge applies to the incarnation that will receive the next message.
    is_current: AtomicBool,
    has_mismatches: AtomicBool,
    known: RwLock<Option<KnownRegistry>>,
}

#[derive(Debug)]
struct KnownRegistry {
    accepted: Accepted,
    accepts_unlisted: bool,
    reply_formats: Option<ReplyFormats>,
    mismatches: Vec<Mismatch>,
    /// The types whose schema hashes differ, but whose fields the nodes match by name.
    evolved: Vec<Mismatch>,
    /// The cached choice for each message type. Bounded by the number of types that this program
    /// sends.
    choices: HashMap<TypeId, Choice>,
}

#[derive(Debug, Clone, Copy)]
enum Choice {
    /// Send the encoding with this index among the type's encodings.
    Send(u8),
    /// Send a composite message as JSON, for an untyped caller.
    InJson,
    Unknown,
    SchemaMismatch {
        manifest: &'static str,
        here: u64,
        there: u64,
    },
}

/// The reason why a peer does not accept an encoding.
#[derive(Debug, Clone, Copy)]
enum Rejection {
    /// The peer does not list the name.
    Unlisted,
    /// The peer lists the name with a different schema hash.
    SchemaMismatch { here: u64, there: u64 },
}

/// Reassembles the list of a peer's accepted encodings from its parts. Each link carries the list
/// at most once.
#[derive(Debug)]
pub(crate) struct ListAssembler(Option<Accepted>);

/// The encoding chosen for a message of type `M`.
#[derive(Debug)]
pub(crate) struct ChosenEncoding<M: 'static> {
    pub(crate) encoding: &'static Encoding<M>,
    form: u8,
    /// Whether the choice is provisional, because the peer may turn out to accept a different form.
    pub(crate) is_provisional: bool,
}

impl Negotiation {
    /// Creates the negotiation state for a node's messages to itself.
    pub(crate) fn loopback() -> Self {
        let has_same_registry = AtomicBool::new(true);
        let is_current = AtomicBool::new(true);
        Self { has_same_registry, is_current, ..Self::default() }
    }

    /// Compares the registry fingerprints from a handshake. Returns whether the two sides must
    /// exchange their lists.
    pub(crate) fn compare_fingerprints(&self, local: u64, remote: u64) -> bool {
        self.has_same_registry.store(local == remote, Ordering::Release);
        let needs_lists = local != remote && local != NO_FINGERPRINT && remote != NO_FINGERPRINT;
        // An incarnation's list never changes, so a known list is still valid.
        self.is_current.store(!needs_lists || self.known.read().is_some(), Ordering::Release);
        needs_lists
    }

    /// Records that the link has closed, so the next link may lead to a different build.
    ///
    /// A long list is discarded, because the peer may never return and the next link carries the
    /// list anyway.
    pub(crate) fn on_link_closed(&self) {
        self.is_current.store(false, Ordering::Release);
        self.known.write().take_if(|known| known.accepted.bytes() > MAX_RETAINED_LIST_BYTES);
    }

    /// Returns whether the current knowledge applies to the incarnation that will receive the next
    /// message.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    /// Discards all knowledge about the peer's previous incarnation.
    pub(crate) fn reset(&self) {
        self.on_link_closed();
        self.has_same_registry.store(false, Ordering::Release);
        self.has_mismatches.store(false, Ordering::Release);
        *self.known.write() = None;
    }

    /// Stores the peer's complete list, and returns its differences from `registry`.
    ///
    /// Returns `None` if the list was already known, or if the peer is an untyped caller that
    /// accepts any manifest.
    pub(crate) fn set_list(
        &self,
        registry: &CodecRegistry,
        accepted: Accepted,
        accepts_unlisted: bool,
    ) -> Option<RegistryDifference> {
        let mut known = self.known.write();
        self.is_current.store(true, Ordering::Release);
        if known.as_ref().is_some_and(|known| known.accepted == accepted) {
            return None;
        }
        let may_evolve = |found: &Mismatch| {
            let entry = registry.find_parts(found.codec, found.manifest);
            entry.is_some_and(|entry| accepted.may_evolve(entry.descriptor()))
        };
        let (evolved, mismatches): (Vec<_>, Vec<_>) =
            registry.mismatches(&accepted).partition(may_evolve);
        let difference = difference(registry, &accepted, accepts_unlisted, &mismatches);
        self.has_mismatches.store(mismatches.len() + evolved.len() > 0, Ordering::Release);
        let choices = HashMap::default();
        let is_untyped_caller = accepted.iter().any(|(_, manifest, _)| manifest == ANYTHING);
        let reply_formats = ReplyFormats::from_accepted(&accepted);
        *known = Some(KnownRegistry {
            accepted,
            accepts_unlisted,
            reply_formats,
            mismatches,
            evolved,
            choices,
        });
        (!is_untyped_caller).then_some(difference)
    }

    /// Picks the encoding for a message type.
    #[inline]
    pub(crate) fn choose<M: RemoteMessage>(&self) -> Result<ChosenEncoding<M>, SendFailure> {
        if self.has_same_registry.load(Ordering::Acquire) {
            if let Some(encoding) = encodings::<M>().next() {
                return Ok(ChosenEncoding {
                    encoding,
                    form: 0,
                    is_provisional: self.is_provisional::<M>(),
                });
            }
        }
        self.choose_from_list::<M>()
    }

    /// Picks the encoding for a peer whose registry is different or unknown.
    #[inline(never)]
    fn choose_from_list<M: RemoteMessage>(&self) -> Result<ChosenEncoding<M>, SendFailure> {
        // The peer may accept the type in other formats, in which case the error lists these
        // formats.
        let unknown = || match self.check(M::Codec::NAME, M::MANIFEST) {
            Err(error) => SendFailure::other(error),
            Ok(()) => SendFailure::other(TellError::UnknownToPeer { manifest: M::MANIFEST }),
        };
        match self.choice::<M>().unwrap_or_else(|| Choice::Send(fallback_form::<M>())) {
            Choice::Send(form) => {
                let encoding = encodings::<M>().nth(usize::from(form)).ok_or_else(unknown)?;
                Ok(ChosenEncoding { encoding, form, is_provisional: self.is_provisional::<M>() })
            }
            Choice::InJson => ChosenEncoding::in_json().ok_or_else(unknown),
            Choice::Unknown => Err(unknown()),
            Choice::SchemaMismatch { manifest, here, there } => {
                Err(SendFailure::other(TellError::SchemaMismatch { manifest, here, there }))
            }
        }
    }

    /// Picks the encoding for a reply. Falls back to a format in which the caller accepts replies
    /// of any type.
    pub(crate) fn choose_reply<R: RemoteMessage>(&self) -> Result<ChosenEncoding<R>, SendFailure> {
        let readable = || ChosenEncoding::first_in(&|codec| self.accepts_replies_in(codec));
        self.choose::<R>().or_else(|error| readable().ok_or(error))
    }

    /// Returns the formats in which the peer accepts replies of any type, or `None` if there are no
    /// such formats.
    pub(crate) fn reply_formats(&self) -> Option<ReplyFormats> {
        self.known.read().as_ref()?.reply_formats.clone()
    }

    /// Returns whether the peer accepts replies of any type in the format `codec`.
    pub(crate) fn accepts_replies_in(&self, codec: &str) -> bool {
        let known = self.known.read();
        let lists = |wildcard| known.as_ref()?.accepted.find(codec, wildcard);
        lists(ANY_REPLY).or_else(|| lists(ANYTHING)).is_some()
    }

    #[inline]
    fn is_provisional<M: RemoteMessage>(&self) -> bool {
        ChosenEncoding::<M>::HAS_ALTERNATIVES && !self.is_current()
    }

    /// Returns whether the peer is known to accept a message in the given form.
    pub(crate) fn accepts(&self, form: &Form) -> bool {
        let known = self.known.read();
        let accepts = |known: &KnownRegistry| known.accepts(form.name.descriptor).is_ok();
        self.has_same_registry.load(Ordering::Acquire) || known.as_ref().is_some_and(accepts)
    }

    /// Returns whether the peer lists the message type `M`, or `None` if the list is not known yet.
    #[cfg(feature = "postgres")]
    pub(crate) fn lists<M: RemoteMessage>(&self) -> Option<bool> {
        self.lists_any(encodings::<M>())
    }

    /// Returns whether the peer lists any of `encodings`, or `None` if the list is not known yet.
    pub(crate) fn lists_any<'a, M: 'static>(
        &self,
        mut encodings: impl Iterator<Item = &'a Encoding<M>>,
    ) -> Option<bool> {
        if self.has_same_registry.load(Ordering::Acquire) {
            return Some(true);
        }
        let known = self.known.read();
        let known = known.as_ref()?;
        let lists = |codec: &str, manifest: &str| known.accepted.find(codec, manifest).is_some();
        let lists_all =
            |parts_accepted: AreTaken| parts_accepted(&|codec, manifest, _| lists(codec, manifest));
        let is_listed = |encoding: &Encoding<M>| {
            lists(encoding.codec(), encoding.manifest())
                || encoding.are_taken().is_some_and(lists_all)
        };
        Some(encodings.any(is_listed))
    }

    /// Returns the schema mismatch that prevents reading a message from the peer, if any. A changed
    /// bincode type can be read only if the peer has sent its description.
    pub(crate) fn mismatch(
        &self,
        wire_name: &str,
        description: Option<&Arc<Description>>,
    ) -> Option<SchemaMismatch> {
        if !self.has_mismatches.load(Ordering::Acquire) {
            return None;
        }
        let (codec, manifest) = wire_name.split_once(':')?;
        let known = self.known.read();
        let known = known.as_ref()?;
        let lacks_layout = description.is_none() && codec == <Bincode as Codec<()>>::NAME;
        let evolved = || find_mismatch(&known.evolved, codec, manifest).filter(|_| lacks_layout);
        let found = find_mismatch(&known.mismatches, codec, manifest).or_else(evolved)?;
        Some(SchemaMismatch::new(wire_name.to_owned(), found.here, found.there))
    }

    /// Returns the wire names for which the two nodes have different schemas.
    #[cfg(feature = "admin")]
    pub(crate) fn mismatches(&self) -> Vec<String> {
        let known = self.known.read();
        let mismatches = known.iter().flat_map(|known| &known.mismatches);
        mismatches.map(|Mismatch { codec, manifest, .. }| format!("{codec}:{manifest}")).collect()
    }

    /// Returns an error if the peer is known not to accept `manifest` in the format `codec`.
    pub(crate) fn check(&self, codec: &str, manifest: &'static str) -> Result<(), TellError> {
        let known = self.known.read();
        let Some(known) = known.as_ref() else { return Ok(()) };
        let is_composite = manifest.starts_with(MADE);
        if known.accepts_unlisted || is_composite || known.accepted.find(codec, manifest).is_some()
        {
            return Ok(());
        }
        let listed = known.accepted.iter().filter(|(_, listed, _)| *listed == manifest);
        let formats: Vec<_> = listed.map(|(codec, ..)| codec.to_owned()).collect();
        if formats.is_empty() {
            Err(TellError::UnknownToPeer { manifest })
        } else {
            Err(TellError::OtherFormats { manifest, codec: codec.to_owned(), formats })
        }
    }

    fn choice<M: RemoteMessage>(&self) -> Option<Choice> {
        let type_id = TypeId::of::<M>();
        if let Some(choice) = self.known.read().as_ref()?.choices.get(&type_id) {
            return Some(*choice);
        }
        let mut known = self.known.write();
        let known = known.as_mut()?;
        let choice = known.choose::<M>();
        known.choices.insert(type_id, choice);
        Some(choice)
    }
}

impl KnownRegistry {
    /// Returns the first encoding that the peer accepts, or the reason why no encoding is
    /// acceptable.
    fn choose<M: RemoteMessage>(&self) -> Choice {
        let is_in_json = M::MADE.is_some_and(|composite| composite.in_json.is_some());
        if is_in_json && self.accepted.find("json", MADE_IN_JSON).is_some() {
            return Choice::InJson;
        }
        let mut refusal = Choice::Unknown;
        for (form, encoding) in (0..=u8::MAX).zip(encodings::<M>()) {
            let manifest = encoding.manifest();
            match self.accepts(encoding.descriptor()) {
                Ok(()) => return Choice::Send(form),
                Err(Rejection::SchemaMismatch { here, there }) => {
                    refusal = Choice::SchemaMismatch { manifest, here, there }
                }
                Err(Rejection::Unlisted) => {}
            }
        }
        match refusal {
            Choice::Unknown if self.accepts_unlisted => Choice::Send(fallback_form::<M>()),
            Choice::Unknown if M::MADE.is_some() => self.choose_for_unlisted_parts::<M>(),
            refusal => refusal,
        }
    }

    /// Returns the choice for a composite whose parts the peer does not all accept. A peer that
    /// merely does not list a part may still have its type, and needs no refusal to read a success.
    /// The choice is therefore the newest version with the most accepted parts.
    fn choose_for_unlisted_parts<M: RemoteMessage>(&self) -> Choice {
        let parts = encodings::<M>().next().map(|newest| newest.descriptor().part_descriptors());
        for part in parts.iter().flatten().rev() {
            if let Err(Rejection::SchemaMismatch { here, there }) = self.check_descriptor(part) {
                return Choice::SchemaMismatch { manifest: M::MANIFEST, here, there };
            }
        }
        let rejected_parts = |(_, encoding): &(u8, &Encoding<M>)| {
            let parts = encoding.descriptor().part_descriptors();
            parts.iter().filter(|part| self.check_descriptor(part).is_err()).count()
        };
        let best = (0..=u8::MAX).zip(encodings::<M>()).min_by_key(rejected_parts);
        Choice::Send(best.map_or(0, |(form, _)| form))
    }

    /// Checks that the peer accepts an encoding, either by name or, for a composite, by accepting
    /// all parts.
    fn accepts(&self, encoding: &Descriptor) -> Result<(), Rejection> {
        let may_evolve = |local: &Descriptor| self.accepted.may_evolve(local);
        let accepts_all = |parts_accepted: AreTaken| {
            let parts = encoding.part_descriptors();
            parts_accepted(&|codec, manifest, schema| {
                let is_part = |part: &&Descriptor| (part.codec, part.manifest) == (codec, manifest);
                let may_evolve = || parts.iter().find(is_part).is_some_and(may_evolve);
                self.check_listed(codec, manifest, schema, may_evolve).is_ok()
            })
        };
        match self.check_descriptor(encoding) {
            Err(Rejection::Unlisted) if encoding.parts_accepted().is_some_and(accepts_all) => {
                Ok(())
            }
            listed => listed,
        }
    }

    fn check_descriptor(&self, local: &Descriptor) -> Result<(), Rejection> {
        let may_evolve = || self.accepted.may_evolve(local);
        self.check_listed(local.codec, local.manifest, local.schema, may_evolve)
    }

    fn check_listed(
        &self,
        codec: &str,
        manifest: &str,
        schema: Option<u64>,
        may_evolve: impl FnOnce() -> bool,
    ) -> Result<(), Rejection> {
        let listed = self.accepted.find(codec, manifest);
        let remote_schema =
            listed.or_else(|| self.accepted.find(codec, ANYTHING)).ok_or(Rejection::Unlisted)?;
        // Compare both the type's own schema hash and the hash that the registry has for the name.
        let type_mismatch = schema.zip(remote_schema).filter(|(here, there)| here != there);
        let type_mismatch = type_mismatch.filter(|_| !may_evolve());
        let registry_mismatch =
            || find_mismatch(&self.mismatches, codec, manifest).map(|it| (it.here, it.there));
        match type_mismatch.or_else(registry_mismatch) {
            Some((here, there)) => Err(Rejection::SchemaMismatch { here, there }),
            None => Ok(()),
        }
    }
}

fn find_mismatch<'a>(list: &'a [Mismatch], codec: &str, manifest: &str) -> Option<&'a Mismatch> {
    list.iter().find(|found| found.codec == codec && found.manifest == manifest)
}

impl ListAssembler {
    pub(crate) fn new() -> Self {
        Self(Some(Accepted::default()))
    }

    /// Adds a part of the list.
    ///
    /// After the last part, returns the complete list and whether the peer also accepts unlisted
    /// types.
    pub(crate) fn add(
        &mut self,
        lines: &str,
        rest: Rest,
    ) -> Result<Option<(Accepted, bool)>, FrameFault> {
        let mut listed = self.0.take().ok_or(FrameFault::OutOfTurn)?;
        listed.add(lines)?;
        match rest {
            Rest::Nothing => Ok(Some((listed, false))),
            Rest::Unlisted => Ok(Some((listed, true))),
            Rest::More => {
                self.0 = Some(listed);
                Ok(None)
            }
        }
    }
}

impl<M: RemoteMessage> ChosenEncoding<M> {
    /// Whether the type has more than one encoding. For a type with a single encoding, the code for
    /// alternatives is compiled out.
    pub(crate) const HAS_ALTERNATIVES: bool = has_alternatives(M::ENCODINGS);

    /// Picks the first encoding whose format satisfies `is_accepted`.
    pub(crate) fn first_in(is_accepted: &dyn Fn(&str) -> bool) -> Option<Self> {
        let mut forms = (0..=u8::MAX).zip(encodings::<M>());
        let (form, encoding) = forms.find(|(_, encoding)| is_accepted(encoding.codec()))?;
        Some(Self { encoding, form, is_provisional: false })
    }

    /// Picks JSON if the message is a composite that can be encoded as JSON.
    pub(crate) fn in_json() -> Option<Self> {
        Some(Self { encoding: M::MADE?.in_json?, form: u8::MAX, is_provisional: false })
    }
}

impl<M: 'static> ChosenEncoding<M> {
    /// Returns the name of the message type for the dictionary.
    pub(crate) fn wire_name(&self) -> WireName {
        WireName {
            type_id: TypeId::of::<M>(),
            form: u16::from(self.form),
            descriptor: self.encoding.descriptor(),
        }
    }
}

fn encodings<M: RemoteMessage>() -> impl Iterator<Item = &'static Encoding<M>> {
    M::ENCODINGS.iter().copied().flatten()
}

/// Returns all forms of a message type, in order of preference.
pub(crate) fn forms<M: RemoteMessage>() -> impl Iterator<Item = (ChosenEncoding<M>, Form)> {
    (0..=u8::MAX).zip(encodings::<M>()).map(|(form, encoding)| {
        let is_fallback = form == fallback_form::<M>();
        let chosen = ChosenEncoding { encoding, form, is_provisional: true };
        let form = Form { name: chosen.wire_name(), is_fallback };
        (chosen, form)
    })
}

/// Returns whether a type has more than one encoding.
const fn has_alternatives<M>(versions: &[&[Encoding<M>]]) -> bool {
    let mut forms = 0;
    let mut rest = versions;
    while let Some((version, older)) = rest.split_first() {
        forms += version.len();
        rest = older;
    }
    forms > 1
}

/// Returns the index of the fallback form, for a peer that is not known to accept any form. The
/// fallback is the oldest version in its first format.
fn fallback_form<M: RemoteMessage>() -> u8 {
    // A peer that lists none of a composite's parts uses its own types for the parts, and gets the
    // newest version in bincode, if all parts have layouts.
    if M::MADE.is_some() {
        let unframed = M::ENCODINGS.first().and_then(|formats| formats.get(1));
        return u8::from(unframed.is_some_and(|it| it.descriptor().has_bincode_form()));
    }
    let newer = M::ENCODINGS.split_last().map_or(&[][..], |(_, newer)| newer);
    let before: usize = newer.iter().map(|version| version.len()).sum();
    u8::try_from(before).unwrap_or(u8::MAX)
}

fn difference(
    registry: &CodecRegistry,
    accepted: &Accepted,
    accepts_unlisted: bool,
    mismatches: &[Mismatch],
) -> RegistryDifference {
    let mut difference = RegistryDifference::default();
    let more = &mut difference.more;
    for (codec, manifest, _) in accepted.iter() {
        if registry.find_parts(codec, manifest).is_none() && !is_internal(manifest) {
            list(&mut difference.unknown_here, more, || format!("{codec}:{manifest}"));
        }
    }
    let is_unknown_to_peer = |entry: &&CodecEntry| {
        !accepts_unlisted
            && accepted.find(entry.codec(), entry.manifest()).is_none()
            && !is_internal(entry.manifest())
    };
    for entry in registry.iter().filter(is_unknown_to_peer) {
        list(&mut difference.unknown_there, more, || entry.wire_name());
    }
    for Mismatch { codec, manifest, here, there } in mismatches {
        let name = || SchemaMismatch::new(format!("{codec}:{manifest}"), *here, *there);
        list(&mut difference.mismatches, more, name);
    }
    difference
}

/// Returns whether a manifest is internal to tellwire. Which of these a node lists depends on its
/// features and its version.
fn is_internal(manifest: &str) -> bool {
    manifest.starts_with("tellwire.v")
}

fn list<T>(list: &mut Vec<T>, more: &mut usize, item: impl FnOnce() -> T) {
    if list.len() < RegistryDifference::MAX_LISTED {
        list.push(item());
    } else {
        *more += 1;
    }
}

/// The fingerprint of a peer that provides no registry information.
const NO_FINGERPRINT: u64 = 0;
/// The maximum size in bytes of a list that is retained without a link: about 1,000 names.
const MAX_RETAINED_LIST_BYTES: usize = 32 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::CodecFault;

    /// A stub codec that only provides a second format name.
    struct Other;

    impl crate::codec::Codec<u8> for Other {
        const NAME: &'static str = "other";

        fn encode(message: &u8, out: &mut Vec<u8>) -> Result<(), CodecFault> {
            out.push(*message);
            Ok(())
        }

        fn decode(_: &[u8]) -> Result<u8, CodecFault> {
            Err(CodecFault::decode("never read"))
        }
    }

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Item(u8);

    impl From<&Item> for u8 {
        fn from(item: &Item) -> Self {
            item.0
        }
    }

    impl RemoteMessage for Item {
        const MANIFEST: &'static str = "x.v2.Item";
        type Codec = Bincode;
        const SCHEMA: Option<u64> = Some(2);
        const ENCODINGS: &'static [&'static [Encoding<Self>]] = &[
            &[Encoding::new::<Bincode>("x.v2.Item", Self::SCHEMA)],
            &[
                Encoding::older::<u8, Bincode>("x.v1.Item"),
                Encoding::older::<u8, Other>("x.v1.Item"),
            ],
        ];
    }

    fn known(lines: &str, accepts_unlisted: bool) -> Negotiation {
        let registry = CodecRegistry::from_tables(&[]).unwrap();
        let negotiation = Negotiation::default();
        let mut accepted = Accepted::default();
        accepted.add(lines).unwrap();
        assert!(negotiation.set_list(&registry, accepted.clone(), accepts_unlisted).is_some());
        assert_eq!(negotiation.set_list(&registry, accepted, accepts_unlisted), None);
        negotiation
    }

    fn chosen(negotiation: &Negotiation) -> Result<String, TellError> {
        // Choose twice, because the second call uses the cache.
        let name = |chosen: ChosenEncoding<Item>| {
            let Descriptor { codec, manifest, .. } = *chosen.wire_name().descriptor;
            format!("{codec}:{manifest}")
        };
        let choose = || negotiation.choose().map(name).map_err(TellError::from);
        let first = choose();
        assert_eq!(choose(), first);
        first
    }

    #[test]
    fn first_encoding_accepted_by_peer_is_chosen() {
        for (lines, expected) in [
            ("bincode:x.v1.Item\nbincode:x.v2.Item\n", "bincode:x.v2.Item"),
            ("bincode:x.v2.Item 0000000000000002\n", "bincode:x.v2.Item"),
            ("bincode:x.v1.Item\nother:x.v1.Item\n", "bincode:x.v1.Item"),
            ("other:x.v1.Item\n", "other:x.v1.Item"),
            ("bincode:x.v2.Item 0000000000000003\nother:x.v1.Item\n", "other:x.v1.Item"),
        ] {
            assert_eq!(chosen(&known(lines, false)).as_deref(), Ok(expected), "{lines}");
        }
    }

    #[test]
    fn unknown_or_mismatched_type_fails_with_its_manifest() {
        let unknown = TellError::UnknownToPeer { manifest: "x.v2.Item" };
        assert_eq!(chosen(&known("other:x.v3.Item\n", false)), Err(unknown));
        let mismatch = TellError::SchemaMismatch { manifest: "x.v2.Item", here: 2, there: 3 };
        for accepts_unlisted in [false, true] {
            let negotiation = known("bincode:x.v2.Item 0000000000000003\n", accepts_unlisted);
            assert_eq!(chosen(&negotiation), Err(mismatch.clone()));
        }
    }

    #[test]
    fn format_mismatch_error_lists_accepted_formats() {
        let formats = vec!["json".to_owned(), "messagepack".to_owned()];
        let manifest = "x.v2.Item";
        let codec = "bincode".to_owned();
        let other = TellError::OtherFormats { manifest, codec, formats };
        assert_eq!(chosen(&known("json:x.v2.Item\nmessagepack:x.v2.Item\n", false)), Err(other));
    }

    #[test]
    fn long_list_is_discarded_when_link_closes() {
        for (names, is_kept) in [(100, true), (19_000, false)] {
            let lines: Vec<_> =
                (0..names).map(|index| format!("json:x.v1.N{index:05}\n")).collect();
            let negotiation = known(&lines.concat(), false);
            negotiation.on_link_closed();
            assert_eq!(negotiation.known.read().is_some(), is_kept);
        }
    }

    #[test]
    fn oldest_version_is_sent_while_registry_is_unknown() {
        let negotiation = known("bincode:x.v2.Item\n", false);
        negotiation.reset();
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v1.Item"));
        assert_eq!(chosen(&known("", true)).as_deref(), Ok("bincode:x.v1.Item"));
    }

    #[test]
    fn equal_or_missing_fingerprints_skip_list_exchange() {
        let negotiation = Negotiation::default();
        assert!(!negotiation.compare_fingerprints(7, 7));
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v2.Item"));
        assert!(negotiation.compare_fingerprints(7, 8));
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v1.Item"));
        assert!(!negotiation.compare_fingerprints(7, NO_FINGERPRINT));
    }

    #[test]
    fn choice_is_provisional_until_link_reveals_peer_registry() {
        fn is_provisional<M: RemoteMessage>(negotiation: &Negotiation) -> Option<bool> {
            negotiation.choose::<M>().ok().map(|chosen| chosen.is_provisional)
        }
        let negotiation = known("bincode:x.v1.Item\n", false);
        assert_eq!(is_provisional::<Item>(&negotiation), Some(false));
        negotiation.on_link_closed();
        assert_eq!(is_provisional::<Item>(&negotiation), Some(true));
        assert!(negotiation.compare_fingerprints(7, 8));
        assert_eq!(
            is_provisional::<Item>(&negotiation),
            Some(false),
            "the incarnation is unchanged"
        );
        negotiation.reset();
        assert!(negotiation.compare_fingerprints(7, 8));
        assert_eq!(
            is_provisional::<Item>(&negotiation),
            Some(true),
            "the peer's list has not arrived yet"
        );
        assert_eq!(is_provisional::<u8>(&negotiation), Some(false), "there is only one form");
        assert!(!negotiation.compare_fingerprints(7, NO_FINGERPRINT));
        assert_eq!(
            is_provisional::<Item>(&negotiation),
            Some(false),
            "a peer without a fingerprint never sends a list"
        );
    }
}
