//! The choice of an encoding for each message type, by what the peer's codec registry accepts.
//!
//! ```text
//!                equal fingerprints
//!   Unknown ──────────────────────────▶ Same
//!    ▲   │        list complete
//!    │   └────────────────────────────▶ KnownRegistry ◀── a later link's list
//!    └── new incarnation ─── Same, KnownRegistry
//! ```
//! A peer with the same registry gets the first encoding of all, without any look-up. A known list
//! is looked up once for each message type; the choice is kept until the peer restarts.
//!
//! Before a link has shown which registry the peer has, and after it has ended, since another build
//! may take the peer's place, a choice is a guess. A message that has others then waits in all of
//! its forms (`outbox/undecided.rs`). The last resort, also for peers that never say what they
//! accept, is the oldest version in its first format: every build accepts it that was ever meant to
//! be talked to.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use crate::association::control::Rest;
use crate::codec::{
    ANY_REPLY, ANYTHING, Accepted, AreTaken, Bincode, Codec, CodecEntry, CodecRegistry, Encoding,
    MADE, MADE_IN_JSON, Mismatch, RemoteMessage,
};
use crate::event::{RegistryDifference, SchemaMismatch};
use crate::frame::FrameFault;
use crate::node::error::TellError;
use crate::node::outbox::{Form, WireName};
use crate::node::peer::encode::Unsent;
use crate::node::peer::reply_formats::ReplyFormats;

/// What one peer accepts, as far as it is known.
#[derive(Debug, Default)]
pub(crate) struct Negotiation {
    is_same: AtomicBool,
    /// Whether what is known holds for whoever gets the next message.
    is_settled: AtomicBool,
    has_mismatches: AtomicBool,
    known: RwLock<Option<KnownRegistry>>,
}

#[derive(Debug)]
struct KnownRegistry {
    accepted: Accepted,
    takes_unlisted: bool,
    reply_formats: Option<ReplyFormats>,
    mismatches: Vec<Mismatch>,
    /// The choice for each message type; there are as many as this program has types that it sends.
    choices: HashMap<TypeId, Choice>,
}

#[derive(Debug, Clone, Copy)]
enum Choice {
    /// The encoding at this index among all of the type.
    Send(u8),
    /// For a message that is made of others, to who asks without types.
    InJson,
    Unknown,
    Differs {
        manifest: &'static str,
        here: u64,
        there: u64,
    },
}

/// The list of what a peer accepts while it arrives in parts; a link carries it once.
#[derive(Debug)]
pub(crate) struct Listing(Option<Accepted>);

/// How a message of type `M` is to be sent.
#[derive(Debug)]
pub(crate) struct Chosen<M: 'static> {
    pub(crate) encoding: &'static Encoding<M>,
    form: u8,
    /// Whether the peer may come to take another form of the message.
    pub(crate) is_guess: bool,
}

impl Negotiation {
    /// Creates the negotiation of a node with itself.
    pub(crate) fn with_itself() -> Self {
        let (is_same, is_settled) = (AtomicBool::new(true), AtomicBool::new(true));
        Self { is_same, is_settled, ..Self::default() }
    }

    /// Compares the fingerprints of a handshake; returns true if the two sides are to exchange
    /// their lists.
    pub(crate) fn meet(&self, own: u64, theirs: u64) -> bool {
        self.is_same.store(own == theirs, Ordering::Release);
        let are_listed = own != theirs && own != NO_FINGERPRINT && theirs != NO_FINGERPRINT;
        // The list of an incarnation never changes.
        self.is_settled.store(!are_listed || self.known.read().is_some(), Ordering::Release);
        are_listed
    }

    /// Notes that the link has ended: the next one may lead to another build, and carries its list
    /// anyway. A long one is not kept, since the peer may never come again.
    pub(crate) fn part(&self) {
        self.is_settled.store(false, Ordering::Release);
        self.known.write().take_if(|known| known.accepted.bytes() > LONGEST_KEPT);
    }

    /// Returns whether what is known holds for whoever gets the next message.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Forgets the peer's former incarnation.
    pub(crate) fn forget(&self) {
        self.part();
        self.is_same.store(false, Ordering::Release);
        self.has_mismatches.store(false, Ordering::Release);
        *self.known.write() = None;
    }

    /// Stores the peer's whole list; returns how it differs from `registry`, unless the list was
    /// known already.
    pub(crate) fn learn(
        &self,
        registry: &CodecRegistry,
        accepted: Accepted,
        takes_unlisted: bool,
    ) -> Option<RegistryDifference> {
        let mut known = self.known.write();
        self.is_settled.store(true, Ordering::Release);
        if known.as_ref().is_some_and(|known| known.accepted == accepted) {
            return None;
        }
        let mismatches: Vec<_> = registry.mismatches(&accepted).collect();
        let difference = difference(registry, &accepted, takes_unlisted, &mismatches);
        self.has_mismatches.store(!mismatches.is_empty(), Ordering::Release);
        let (choices, asks_without_types) =
            (HashMap::new(), accepted.iter().any(|(_, manifest, _)| manifest == ANYTHING));
        let reply_formats = ReplyFormats::of(&accepted);
        *known =
            Some(KnownRegistry { accepted, takes_unlisted, reply_formats, mismatches, choices });
        (!asks_without_types).then_some(difference)
    }

    /// Picks the encoding for a message type.
    #[inline]
    pub(crate) fn choose<M: RemoteMessage>(&self) -> Result<Chosen<M>, Unsent> {
        if self.is_same.load(Ordering::Acquire) {
            if let Some(encoding) = encodings::<M>().next() {
                return Ok(Chosen { encoding, form: 0, is_guess: self.is_guess::<M>() });
            }
        }
        self.choose_among::<M>()
    }

    /// Picks the encoding for a peer with another registry.
    #[inline(never)]
    fn choose_among<M: RemoteMessage>(&self) -> Result<Chosen<M>, Unsent> {
        // Other formats of it may be known there.
        let unknown = || match self.check(M::Codec::NAME, M::MANIFEST) {
            Err(why) => Unsent::because(why),
            Ok(()) => Unsent::because(TellError::UnknownToPeer { manifest: M::MANIFEST }),
        };
        match self.choice::<M>().unwrap_or(Choice::Send(last_resort::<M>())) {
            Choice::Send(form) => {
                let encoding = encodings::<M>().nth(usize::from(form)).ok_or_else(unknown)?;
                Ok(Chosen { encoding, form, is_guess: self.is_guess::<M>() })
            }
            Choice::InJson => Chosen::in_json().ok_or_else(unknown),
            Choice::Unknown => Err(unknown()),
            Choice::Differs { manifest, here, there } => {
                Err(Unsent::because(TellError::SchemaMismatch { manifest, here, there }))
            }
        }
    }

    /// Picks the encoding for a reply: an asker may take those of any type in some formats.
    pub(crate) fn choose_reply<R: RemoteMessage>(&self) -> Result<Chosen<R>, Unsent> {
        let readable = || Chosen::first_in(&|codec| self.takes_replies_in(codec));
        self.choose::<R>().or_else(|why| readable().ok_or(why))
    }

    /// Returns all formats in which the peer reads replies of any type, if there are such.
    pub(crate) fn reply_formats(&self) -> Option<ReplyFormats> {
        self.known.read().as_ref()?.reply_formats.clone()
    }

    /// Returns whether the peer takes replies of any type in this format.
    pub(crate) fn takes_replies_in(&self, codec: &str) -> bool {
        let known = self.known.read();
        known.as_ref().is_some_and(|known| known.accepted.find(codec, ANY_REPLY).is_some())
    }

    #[inline]
    fn is_guess<M: RemoteMessage>(&self) -> bool {
        Chosen::<M>::HAS_OTHERS && !self.is_settled()
    }

    /// Returns whether the peer is known to take a message in this form.
    pub(crate) fn takes(&self, Form { name, schema, are_taken, .. }: &Form) -> bool {
        let (known, name) = (self.known.read(), (name.codec, name.manifest));
        let takes = |known: &KnownRegistry| known.takes(name, *schema, *are_taken).is_ok();
        self.is_same.load(Ordering::Acquire) || known.as_ref().is_some_and(takes)
    }

    /// Returns whether the peer lists a message type, once that is known.
    pub(crate) fn lists<M: RemoteMessage>(&self) -> Option<bool> {
        self.lists_any(encodings::<M>())
    }

    /// Returns whether the peer lists one of these formats, once that is known.
    pub(crate) fn lists_any<'a, M: 'static>(
        &self,
        mut encodings: impl Iterator<Item = &'a Encoding<M>>,
    ) -> Option<bool> {
        if self.is_same.load(Ordering::Acquire) {
            return Some(true);
        }
        let known = self.known.read();
        let known = known.as_ref()?;
        let lists = |codec: &str, manifest: &str| known.accepted.find(codec, manifest).is_some();
        let lists_all = |are_taken: AreTaken| {
            known.knows_made() && are_taken(&|codec, manifest, _| lists(codec, manifest))
        };
        let is_listed = |it: &Encoding<M>| {
            lists(it.codec(), it.manifest()) || it.are_taken().is_some_and(lists_all)
        };
        Some(encodings.any(is_listed))
    }

    /// Returns the schema mismatch that this peer's messages of that name have, if any.
    pub(crate) fn mismatch(&self, wire_name: &str) -> Option<SchemaMismatch> {
        if !self.has_mismatches.load(Ordering::Acquire) {
            return None;
        }
        let (codec, manifest) = wire_name.split_once(':')?;
        let known = self.known.read();
        let found = known.as_ref()?.mismatch(codec, manifest)?;
        Some(SchemaMismatch::new(wire_name.to_owned(), found.here, found.there))
    }

    /// Returns the names that both sides know with different schemas.
    #[cfg(feature = "admin")]
    pub(crate) fn mismatches(&self) -> Vec<String> {
        let known = self.known.read();
        let mismatches = known.iter().flat_map(|known| &known.mismatches);
        mismatches.map(|Mismatch { codec, manifest, .. }| format!("{codec}:{manifest}")).collect()
    }

    /// Refuses a message of this format and name, if the peer is known not to take it.
    pub(crate) fn check(&self, codec: &str, manifest: &'static str) -> Result<(), TellError> {
        let known = self.known.read();
        let Some(known) = known.as_ref() else { return Ok(()) };
        let is_made = manifest.starts_with(MADE) && known.knows_made();
        if known.takes_unlisted || is_made || known.accepted.find(codec, manifest).is_some() {
            return Ok(());
        }
        let listed = known.accepted.iter().filter(|(_, listed, _)| *listed == manifest);
        let formats: Vec<_> = listed.map(|(codec, ..)| codec.to_owned()).collect();
        match formats.is_empty() {
            true => Err(TellError::UnknownToPeer { manifest }),
            false => Err(TellError::OtherFormats { manifest, codec: codec.to_owned(), formats }),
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
    /// Returns the first encoding that the peer accepts, or why there is none.
    fn choose<M: RemoteMessage>(&self) -> Choice {
        let is_in_json = M::MADE.is_some_and(|made| made.in_json.is_some());
        if is_in_json && self.accepted.find("json", MADE_IN_JSON).is_some() {
            return Choice::InJson;
        }
        let mut refusal = Choice::Unknown;
        for (form, encoding) in (0..=u8::MAX).zip(encodings::<M>()) {
            let manifest = encoding.manifest();
            let name = (encoding.codec(), manifest);
            match self.takes(name, encoding.schema(), encoding.are_taken()) {
                Ok(()) => return Choice::Send(form),
                Err(Some((here, there))) => refusal = Choice::Differs { manifest, here, there },
                Err(None) => {}
            }
        }
        match refusal {
            Choice::Unknown if self.takes_unlisted || (M::MADE.is_some() && self.knows_made()) => {
                Choice::Send(last_resort::<M>())
            }
            refusal => refusal,
        }
    }

    /// Returns whether the peer accepts an encoding by its name, or by all parts of the message;
    /// the error has the two schemas, if it lists one that differs.
    fn takes(
        &self,
        (codec, manifest): (&str, &str),
        schema: Option<u64>,
        are_taken: Option<AreTaken>,
    ) -> Result<(), Option<(u64, u64)>> {
        let takes_all = |are_taken: AreTaken| {
            self.knows_made()
                && are_taken(&|codec, name, schema| self.lists(codec, name, schema).is_ok())
        };
        match self.lists(codec, manifest, schema) {
            Err(None) if are_taken.is_some_and(takes_all) => Ok(()),
            listed => listed,
        }
    }

    fn lists(
        &self,
        codec: &str,
        manifest: &str,
        schema: Option<u64>,
    ) -> Result<(), Option<(u64, u64)>> {
        let listed = self.accepted.find(codec, manifest);
        let theirs = listed.or_else(|| self.accepted.find(codec, ANYTHING)).ok_or(None)?;
        // The schema hash of the type itself, or the one that the registry has for the name.
        let own = schema.zip(theirs).filter(|(here, there)| here != there);
        let registered = || self.mismatch(codec, manifest).map(|m| (m.here, m.there));
        own.or_else(registered).map_or(Ok(()), |schemas| Err(Some(schemas)))
    }

    /// Returns whether the peer is of a version that has messages made of others.
    fn knows_made(&self) -> bool {
        self.accepted.find(<Bincode as Codec<()>>::NAME, <()>::MANIFEST).is_some()
    }

    fn mismatch(&self, codec: &str, manifest: &str) -> Option<&Mismatch> {
        self.mismatches.iter().find(|found| found.codec == codec && found.manifest == manifest)
    }
}

impl Listing {
    pub(crate) fn new() -> Self {
        Self(Some(Accepted::default()))
    }

    /// Adds a part; returns the list once it is complete, and whether the peer also takes what is
    /// not listed.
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

impl<M: RemoteMessage> Chosen<M> {
    /// Whether there are other ways to send the type; where there are none, nothing is compiled for
    /// them.
    pub(crate) const HAS_OTHERS: bool = has_choice(M::ENCODINGS);

    /// Picks the first encoding whose format is read.
    pub(crate) fn first_in(is_read: &dyn Fn(&str) -> bool) -> Option<Self> {
        let mut forms = (0..=u8::MAX).zip(encodings::<M>());
        let (form, encoding) = forms.find(|(_, encoding)| is_read(encoding.codec()))?;
        Some(Self { encoding, form, is_guess: false })
    }

    /// Picks JSON, if the message is made of others and can be written so.
    pub(crate) fn in_json() -> Option<Self> {
        Some(Self { encoding: M::MADE?.in_json?, form: u8::MAX, is_guess: false })
    }
}

impl<M: 'static> Chosen<M> {
    /// Returns the name of the message type for the dictionary.
    pub(crate) fn wire_name(&self) -> WireName {
        WireName {
            type_id: TypeId::of::<M>(),
            form: u16::from(self.form),
            codec: self.encoding.codec(),
            manifest: self.encoding.manifest(),
        }
    }
}

fn encodings<M: RemoteMessage>() -> impl Iterator<Item = &'static Encoding<M>> {
    M::ENCODINGS.iter().copied().flatten()
}

/// Returns all ways to send a type, the preferred one first.
pub(crate) fn forms<M: RemoteMessage>() -> impl Iterator<Item = (Chosen<M>, Form)> {
    (0..=u8::MAX).zip(encodings::<M>()).map(|(form, encoding)| {
        let (schema, are_taken) = (encoding.schema(), encoding.are_taken());
        let is_last_resort = form == last_resort::<M>();
        let chosen = Chosen { encoding, form, is_guess: true };
        let form = Form { name: chosen.wire_name(), schema, are_taken, is_last_resort };
        (chosen, form)
    })
}

/// Returns whether there are several ways to send a type.
const fn has_choice<M>(versions: &[&[Encoding<M>]]) -> bool {
    let (mut forms, mut rest) = (0, versions);
    while let Some((version, older)) = rest.split_first() {
        forms += version.len();
        rest = older;
    }
    forms > 1
}

/// Returns the index of the form for a peer that is not known to take any: the oldest version's
/// first format.
fn last_resort<M: RemoteMessage>() -> u8 {
    // Whoever lists no part of it has types of its own for them, and has always got the newest.
    if M::MADE.is_some() {
        return 0;
    }
    let newer = M::ENCODINGS.split_last().map_or(&[][..], |(_, newer)| newer);
    let before: usize = newer.iter().map(|version| version.len()).sum();
    u8::try_from(before).unwrap_or(u8::MAX)
}

fn difference(
    registry: &CodecRegistry,
    accepted: &Accepted,
    takes_unlisted: bool,
    mismatches: &[Mismatch],
) -> RegistryDifference {
    let mut difference = RegistryDifference::default();
    let more = &mut difference.more;
    for (codec, manifest, _) in accepted.iter() {
        if registry.find_parts(codec, manifest).is_none() && !is_own(manifest) {
            list(&mut difference.unknown_here, more, || format!("{codec}:{manifest}"));
        }
    }
    let is_lacking = |entry: &&CodecEntry| {
        !takes_unlisted
            && accepted.find(entry.codec(), entry.manifest()).is_none()
            && !is_own(entry.manifest())
    };
    for entry in registry.iter().filter(is_lacking) {
        list(&mut difference.unknown_there, more, || entry.wire_name());
    }
    for Mismatch { codec, manifest, here, there } in mismatches {
        let name = || SchemaMismatch::new(format!("{codec}:{manifest}"), *here, *there);
        list(&mut difference.mismatches, more, name);
    }
    difference
}

/// Returns whether a message is one of this crate's own, which other versions of it may not know.
fn is_own(manifest: &str) -> bool {
    manifest.starts_with("tellwire.v")
}

fn list<T>(list: &mut Vec<T>, more: &mut usize, item: impl FnOnce() -> T) {
    if list.len() < RegistryDifference::MAX_LISTED {
        list.push(item());
    } else {
        *more += 1;
    }
}

/// The fingerprint of a peer that reports nothing about its registry.
const NO_FINGERPRINT: u64 = 0;
/// Bytes of a list that is kept without a link: some 1 000 names.
const LONGEST_KEPT: usize = 32 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::CodecFault;

    /// Another format by name alone.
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

    fn known(lines: &str, takes_unlisted: bool) -> Negotiation {
        let registry = CodecRegistry::from_tables(&[]).unwrap();
        let (negotiation, mut accepted) = (Negotiation::default(), Accepted::default());
        accepted.add(lines).unwrap();
        assert!(negotiation.learn(&registry, accepted.clone(), takes_unlisted).is_some());
        assert_eq!(negotiation.learn(&registry, accepted, takes_unlisted), None);
        negotiation
    }

    fn chosen(negotiation: &Negotiation) -> Result<String, TellError> {
        // Twice, since the second one is remembered.
        let name = |chosen: Chosen<Item>| {
            let WireName { codec, manifest, .. } = chosen.wire_name();
            format!("{codec}:{manifest}")
        };
        let choose = || negotiation.choose().map(name).map_err(TellError::from);
        let first = choose();
        assert_eq!(choose(), first);
        first
    }

    #[test]
    fn a_peer_is_sent_the_first_encoding_that_it_accepts() {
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
    fn a_type_that_the_peer_does_not_accept_is_refused_by_name() {
        let unknown = TellError::UnknownToPeer { manifest: "x.v2.Item" };
        assert_eq!(chosen(&known("other:x.v3.Item\n", false)), Err(unknown));
        let mismatch = TellError::SchemaMismatch { manifest: "x.v2.Item", here: 2, there: 3 };
        for takes_unlisted in [false, true] {
            let negotiation = known("bincode:x.v2.Item 0000000000000003\n", takes_unlisted);
            assert_eq!(chosen(&negotiation), Err(mismatch.clone()));
        }
    }

    #[test]
    fn a_type_that_the_peer_accepts_in_other_formats_is_refused_with_their_names() {
        let formats = vec!["json".to_owned(), "messagepack".to_owned()];
        let (manifest, codec) = ("x.v2.Item", "bincode".to_owned());
        let other = TellError::OtherFormats { manifest, codec, formats };
        assert_eq!(chosen(&known("json:x.v2.Item\nmessagepack:x.v2.Item\n", false)), Err(other));
    }

    #[test]
    fn a_long_list_goes_with_its_link() {
        for (names, is_kept) in [(100, true), (19_000, false)] {
            let lines: Vec<_> = (0..names).map(|it| format!("json:x.v1.N{it:05}\n")).collect();
            let negotiation = known(&lines.concat(), false);
            negotiation.part();
            assert_eq!(negotiation.known.read().is_some(), is_kept);
        }
    }

    #[test]
    fn while_nothing_is_known_the_oldest_version_is_sent() {
        let negotiation = known("bincode:x.v2.Item\n", false);
        negotiation.forget();
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v1.Item"));
        assert_eq!(chosen(&known("", true)).as_deref(), Ok("bincode:x.v1.Item"));
    }

    #[test]
    fn equal_fingerprints_need_no_list_and_silent_peers_have_none() {
        let negotiation = Negotiation::default();
        assert!(!negotiation.meet(7, 7));
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v2.Item"));
        assert!(negotiation.meet(7, 8));
        assert_eq!(chosen(&negotiation).as_deref(), Ok("bincode:x.v1.Item"));
        assert!(!negotiation.meet(7, NO_FINGERPRINT));
    }

    #[test]
    fn a_choice_is_a_guess_until_a_link_has_shown_what_the_peer_accepts() {
        fn is_guess<M: RemoteMessage>(negotiation: &Negotiation) -> Option<bool> {
            negotiation.choose::<M>().ok().map(|chosen| chosen.is_guess)
        }
        let negotiation = known("bincode:x.v1.Item\n", false);
        assert_eq!(is_guess::<Item>(&negotiation), Some(false));
        negotiation.part();
        assert_eq!(is_guess::<Item>(&negotiation), Some(true));
        assert!(negotiation.meet(7, 8));
        assert_eq!(is_guess::<Item>(&negotiation), Some(false), "it is the same incarnation");
        negotiation.forget();
        assert!(negotiation.meet(7, 8));
        assert_eq!(is_guess::<Item>(&negotiation), Some(true), "its list is on the way");
        assert_eq!(is_guess::<u8>(&negotiation), Some(false), "there is only one form");
        assert!(!negotiation.meet(7, NO_FINGERPRINT));
        assert_eq!(is_guess::<Item>(&negotiation), Some(false), "it never says more");
    }
}
