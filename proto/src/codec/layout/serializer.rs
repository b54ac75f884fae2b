//! The serializer of the checked writer, which writes bincode while it walks a layout.
//!
//! An application compiles each of its types once for every serializer. This one therefore also
//! computes the digests by which values are compared, and is not generic. It allocates only at a
//! disagreement.
//!
//! An entity's state passes through this serializer in every turn. An optimized build therefore
//! inlines the steps of a value that agrees, which turns each field's name into a constant.

mod traits;

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::ser::{Serialize, Serializer};

use super::scalar::Scalar;
use super::{Layout, MAX_DEPTH, Member, Node, NodeId, ROOT};
use crate::codec::CodecFault;
use crate::codec::bincode::{MAX_BYTES, WriteError, Writer};

/// The state of writing one value.
pub(super) struct Walker<'a> {
    writer: Writer<'a>,
    layout: Option<&'a Layout>,
    wants_digest: bool,
    /// The first of the gravest disagreements so far.
    pub(super) disagreement: Option<Disagreement<'a>>,
    /// How often `disagreement` has been set.
    revision: usize,
    /// Whether a tuple struct or a tuple variant has had more than two elements.
    pub(super) has_long_tuple: bool,
}

/// A place at which a value is written differently from how its type reads it.
pub(super) struct Disagreement<'a> {
    pub(super) cause: Cause,
    /// The names of the fields and variants, from the inside out.
    pub(super) path: Vec<&'a str>,
}

/// The kinds of disagreement, by increasing likelihood that they explain a misread value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// The layout does not describe the part.
    Opaque,
    /// The layout has a scalar with the same encoding, such as a narrower integer.
    Width,
    /// The layout has another name at this position.
    Name,
    /// The layout has another kind of value, or another number of elements.
    Kind,
    /// A field is left out.
    Omitted,
    /// The layout has the variant at another index.
    Variant { name: &'static str, variant: &'static str },
}

/// A hash of names and contents, which ignores the order within lists and maps, because serde
/// writes a set as a list. It is 0 unless it is wanted.
pub(super) type Digest = u64;

impl<'a> Walker<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>, layout: Option<&'a Layout>) -> Self {
        Self {
            writer: Writer::new(out, MAX_BYTES),
            layout,
            wants_digest: false,
            disagreement: None,
            revision: 0,
            has_long_tuple: false,
        }
    }

    /// The digest leaves out the scalars that `layout` describes.
    pub(super) fn digesting(out: &'a mut Vec<u8>, layout: Option<&'a Layout>) -> Self {
        Self { wants_digest: true, ..Self::new(out, layout) }
    }

    pub(super) fn walk<M: Serialize>(&mut self, value: &M) -> Result<Digest, CodecFault> {
        let expected = self.node(ROOT);
        value.serialize(Place { walker: self, expected, depth: 0 }).map_err(|error| *error.0)
    }

    #[inline]
    fn node(&self, id: NodeId) -> Option<&'a Node> {
        self.layout.map(|layout| layout.node(id))
    }

    #[cold]
    fn disagree(&mut self, cause: Cause, member: Option<&'a str>) {
        let known = self.disagreement.as_ref().map(|disagreement| disagreement.cause);
        if known.is_none_or(|known| known < cause && !matches!(known, Cause::Variant { .. })) {
            self.disagreement = Some(Disagreement { cause, path: member.into_iter().collect() });
            self.revision += 1;
        }
    }

    #[cold]
    fn disagree_on_scalar(&mut self, expected: &Node, scalar: Scalar) {
        let cause = match *expected {
            Node::Scalar(own) if own.is_encoded_like(scalar) || scalar.is_encoded_like(own) => {
                Cause::Width
            }
            Node::Scalar(Scalar::Opaque) => Cause::Opaque,
            _ => Cause::Kind,
        };
        self.disagree(cause, None);
    }

    /// Adds `member` to the path of the disagreement.
    #[cold]
    fn extend_path(&mut self, member: Option<&'static str>) {
        if let Some(found) = &mut self.disagreement {
            found.path.extend(member);
        }
    }

    /// Returns the node of the field at `index`, if `name` is another name of that field.
    #[cold]
    fn renamed_field(
        &mut self,
        fields: &'a [Member],
        index: usize,
        name: Option<&str>,
    ) -> Option<&'a Node> {
        let member = name.and_then(|name| find(fields, index, name));
        if member.is_none() {
            self.disagree(Cause::Name, None);
        }
        self.node(member?.node)
    }

    #[inline]
    fn digest(&self, content: impl Hash) -> Digest {
        if self.wants_digest { hash(content) } else { 0 }
    }
}

/// The serializer for one value.
struct Place<'w, 'a> {
    walker: &'w mut Walker<'a>,
    /// `None` without a layout, and below a disagreement.
    expected: Option<&'a Node>,
    /// The number of levels around the value, as the guard counts them.
    depth: usize,
}

/// The serializer for the parts of a value.
struct Parts<'w, 'a> {
    walker: &'w mut Walker<'a>,
    expected: Expected<'a>,
    depth: usize,
    written: usize,
    /// The number of parts that the length of a list or a map has promised.
    announced: Option<usize>,
    /// The name of the variant whose content this is, and the walker's revision at its start.
    variant: Option<(&'static str, usize)>,
    digest: Digest,
}

/// What the layout says about the parts of a value.
#[derive(Clone, Copy)]
enum Expected<'a> {
    /// Any number of parts, which alternate between two types.
    Repeated([Option<&'a Node>; 2]),
    Elements(&'a [NodeId]),
    Fields(&'a [Member]),
}

impl<'w, 'a> Place<'w, 'a> {
    /// Returns what `select` finds in the expected node. If it finds nothing, notes a disagreement.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn match_layout<T>(&mut self, select: impl FnOnce(&'a Node) -> Option<T>) -> Option<T> {
        let node = self.expected?;
        let selected = select(node);
        if selected.is_none() {
            let is_opaque = matches!(node, Node::Scalar(Scalar::Opaque));
            self.walker.disagree(if is_opaque { Cause::Opaque } else { Cause::Kind }, None);
        }
        selected
    }

    /// Returns whether the layout has this scalar. If it has another node, notes a disagreement.
    #[inline]
    fn match_scalar(&mut self, scalar: Scalar) -> bool {
        let Some(node) = self.expected else { return false };
        let is_described = matches!(node, Node::Scalar(own) if *own == scalar);
        if !is_described {
            self.walker.disagree_on_scalar(node, scalar);
        }
        is_described
    }

    #[inline]
    fn scalar(
        mut self,
        scalar: Scalar,
        write: impl FnOnce(&mut Writer<'a>) -> Result<(), WriteError>,
    ) -> Result<Digest, WriteError> {
        let is_described = self.match_scalar(scalar);
        let start = self.walker.writer.out.len();
        write(&mut self.walker.writer)?;
        if !self.walker.wants_digest {
            return Ok(0);
        }
        let content = self.walker.writer.out.get(start..).filter(|_| !is_described);
        Ok(hash((scalar as u8, content)))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open(self, expected: Option<Expected<'a>>) -> Result<Parts<'w, 'a>, WriteError> {
        if self.depth == MAX_DEPTH {
            return Err(WriteError(Box::new(CodecFault::TooDeep { limit: MAX_DEPTH })));
        }
        let expected = expected.unwrap_or(Expected::Repeated([None; 2]));
        let depth = self.depth + 1;
        Ok(Parts {
            walker: self.walker,
            expected,
            depth,
            written: 0,
            announced: None,
            variant: None,
            digest: 0,
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open_repeated(self, ids: Option<[NodeId; 2]>) -> Result<Parts<'w, 'a>, WriteError> {
        let nodes = ids.map(|ids| ids.map(|id| self.walker.node(id)));
        self.open(nodes.map(Expected::Repeated))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open_newtype(self) -> Result<Parts<'w, 'a>, WriteError> {
        let expected = Expected::Repeated([self.expected; 2]);
        self.open(Some(expected))
    }

    /// Writes the tag of an option, and returns the node of its content.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn option(&mut self, is_some: bool) -> Result<Option<NodeId>, WriteError> {
        self.walker.writer.serialize_bool(is_some)?;
        Ok(self.match_layout(|node| if let Node::Option(id) = node { Some(*id) } else { None }))
    }

    /// Writes the index of a variant, and moves to the variant's content.
    #[inline]
    fn select(
        &mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Option<(&'static str, usize)>, WriteError> {
        self.walker.writer.serialize_u32(index)?;
        let variants =
            self.match_layout(|node| if let Node::Enum(all) = node { Some(all) } else { None });
        self.expected = None;
        if let Some(variants) = variants {
            match find(variants, index as usize, variant) {
                Some(member) => self.expected = self.walker.node(member.node),
                None if variants.iter().any(|member| is_spelling_of(member, variant)) => {
                    self.walker.disagree(Cause::Variant { name, variant }, None);
                }
                None => self.walker.disagree(Cause::Name, Some(variant)),
            }
        }
        Ok(Some((variant, self.walker.revision)))
    }
}

impl<'a> Parts<'_, 'a> {
    /// Writes the next part, and returns its digest.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn part<T: Serialize + ?Sized>(
        &mut self,
        field: Option<&'static str>,
        value: &T,
    ) -> Result<Digest, WriteError> {
        let revision = self.walker.revision;
        let expected = self.advance(field);
        let digest = value.serialize(Place { walker: self.walker, expected, depth: self.depth })?;
        if self.walker.revision != revision {
            self.walker.extend_path(field);
        }
        Ok(digest)
    }

    /// Writes a part whose position matters.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ordered<T: Serialize + ?Sized>(
        &mut self,
        field: Option<&'static str>,
        value: &T,
    ) -> Result<(), WriteError> {
        let digest = self.part(field, value)?;
        if self.walker.wants_digest {
            self.digest = hash((self.digest, field, digest));
        }
        Ok(())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn single<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Digest, WriteError> {
        self.ordered(None, value)?;
        Ok(self.close())
    }

    /// Returns the node of the next part.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn advance(&mut self, field: Option<&'static str>) -> Option<&'a Node> {
        let index = self.written;
        self.written += 1;
        match self.expected {
            Expected::Repeated([even, _]) if index % 2 == 0 => even,
            Expected::Repeated([_, odd]) => odd,
            Expected::Elements(ids) => {
                if index >= ids.len() {
                    self.walker.disagree(Cause::Kind, None);
                }
                self.walker.node(*ids.get(index)?)
            }
            Expected::Fields(fields) => match (fields.get(index), field) {
                (Some(member), Some(name)) if is_first_name(member, name) => {
                    self.walker.node(member.node)
                }
                _ => self.walker.renamed_field(fields, index, field),
            },
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn close(self) -> Digest {
        match self.expected {
            Expected::Elements(ids) if self.written < ids.len() => {
                self.walker.disagree(Cause::Kind, None);
            }
            Expected::Fields(fields) if self.written < fields.len() => {
                self.walker.disagree(Cause::Omitted, fields.get(self.written).map(Member::name));
            }
            Expected::Repeated(_) if self.announced.is_some_and(|it| it != self.written) => {
                self.walker.disagree(Cause::Kind, None);
            }
            Expected::Repeated(_) | Expected::Elements(_) | Expected::Fields(_) => {}
        }
        if let Some((variant, revision)) = self.variant {
            if self.walker.revision != revision {
                self.walker.extend_path(Some(variant));
            }
        }
        self.walker.digest((self.variant.map(|(variant, _)| variant), self.written, self.digest))
    }
}

/// Returns the member at `index`, if `name` refers to it.
#[inline]
fn find<'a>(members: &'a [Member], index: usize, name: &str) -> Option<&'a Member> {
    let member = members.get(index)?;
    (is_first_name(member, name) || is_other_name(member, members, name)).then_some(member)
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn is_first_name(member: &Member, name: &str) -> bool {
    member.names.first().is_some_and(|first| name == first)
}

/// Returns whether `name` is an alias of `member`, or a spelling that is no name of any member.
#[cold]
fn is_other_name(member: &Member, members: &[Member], name: &str) -> bool {
    let is_taken = || members.iter().any(|member| member.is_named(name));
    member.is_named(name) || is_spelling_of(member, name) && !is_taken()
}

/// Returns whether `name` is a member's name in any of the spellings of `rename_all`, which a type
/// may apply only when it writes.
fn is_spelling_of(member: &Member, name: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b"_-".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    member.names.iter().any(|own| letters(own).eq(letters(name)))
}

#[cold]
fn hash(content: impl Hash) -> Digest {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}
