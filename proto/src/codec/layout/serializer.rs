//! The serializer of the checked writer, which writes bincode while it walks a layout.
//!
//! An application compiles each of its types once for every serializer. This one therefore also
//! computes the digests by which values are compared, and is not generic. It allocates only at a
//! disagreement.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::scalar::Scalar;
use super::{Layout, MAX_DEPTH, Member, Node, NodeId, ROOT};
use crate::codec::CodecFault;
use crate::codec::bincode::{MAX_BYTES, WriteError, Writer, bulk};

/// The state of writing one value.
pub(super) struct Walker<'a> {
    writer: Writer<'a>,
    layout: Option<&'a Layout>,
    wants_digest: bool,
    /// The first of the gravest disagreements so far.
    pub(super) disagreement: Option<Disagreement<'a>>,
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
        let writer = Writer::new(out, MAX_BYTES);
        Self { writer, layout, wants_digest: false, disagreement: None, has_long_tuple: false }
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

    #[inline]
    fn cause(&self) -> Option<Cause> {
        self.disagreement.as_ref().map(|disagreement| disagreement.cause)
    }

    #[cold]
    fn disagree(&mut self, cause: Cause, member: Option<&'a str>) {
        if self.cause().is_none_or(|known| known < cause && !matches!(known, Cause::Variant { .. }))
        {
            self.disagreement = Some(Disagreement { cause, path: member.into_iter().collect() });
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

    /// Adds `member` to the path of a disagreement that has replaced the cause `before`.
    #[inline]
    fn extend_path(&mut self, before: Option<Cause>, member: Option<&'static str>) {
        if let Some(found) = self.disagreement.as_mut().filter(|it| Some(it.cause) != before) {
            found.path.extend(member);
        }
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
    /// The name of the variant whose content this is, and the cause that was known at its start.
    variant: Option<(&'static str, Option<Cause>)>,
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
    #[inline]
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

    fn open_repeated(self, ids: Option<[NodeId; 2]>) -> Result<Parts<'w, 'a>, WriteError> {
        let nodes = ids.map(|ids| ids.map(|id| self.walker.node(id)));
        self.open(nodes.map(Expected::Repeated))
    }

    fn open_newtype(self) -> Result<Parts<'w, 'a>, WriteError> {
        let expected = Expected::Repeated([self.expected; 2]);
        self.open(Some(expected))
    }

    /// Writes the tag of an option, and returns the node of its content.
    fn option(&mut self, is_some: bool) -> Result<Option<NodeId>, WriteError> {
        self.walker.writer.serialize_bool(is_some)?;
        Ok(self.match_layout(|node| if let Node::Option(id) = node { Some(*id) } else { None }))
    }

    /// Writes the index of a variant, and moves to the variant's content.
    fn select(
        &mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Option<(&'static str, Option<Cause>)>, WriteError> {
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
        Ok(Some((variant, self.walker.cause())))
    }
}

impl<'a> Parts<'_, 'a> {
    /// Writes the next part, and returns its digest.
    #[inline]
    fn part<T: Serialize + ?Sized>(
        &mut self,
        field: Option<&'static str>,
        value: &T,
    ) -> Result<Digest, WriteError> {
        let before = self.walker.cause();
        let expected = self.advance(field);
        let digest = value.serialize(Place { walker: self.walker, expected, depth: self.depth })?;
        self.walker.extend_path(before, field);
        Ok(digest)
    }

    /// Writes a part whose position matters.
    #[inline]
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

    fn single<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Digest, WriteError> {
        self.ordered(None, value)?;
        Ok(self.close())
    }

    /// Returns the node of the next part.
    #[inline]
    fn advance(&mut self, field: Option<&'static str>) -> Option<&'a Node> {
        let index = self.written;
        self.written += 1;
        let (id, cause) = match self.expected {
            Expected::Repeated([even, odd]) => return if index % 2 == 0 { even } else { odd },
            Expected::Elements(ids) => (ids.get(index).copied(), Cause::Kind),
            Expected::Fields(fields) => {
                let member = field.and_then(|field| find(fields, index, field));
                (member.map(|member| member.node), Cause::Name)
            }
        };
        if id.is_none() {
            self.walker.disagree(cause, None);
        }
        self.walker.node(id?)
    }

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
        if let Some((variant, before)) = self.variant {
            self.walker.extend_path(before, Some(variant));
        }
        self.walker.digest((self.variant.map(|(variant, _)| variant), self.written, self.digest))
    }
}

/// Returns the member at `index`, if `name` refers to it.
#[inline]
fn find<'a>(members: &'a [Member], index: usize, name: &str) -> Option<&'a Member> {
    let member = members.get(index)?;
    let is_first_name = member.names.first().is_some_and(|first| first == name);
    (is_first_name || is_other_name(member, members, name)).then_some(member)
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

macro_rules! scalars {
    ($($method:ident $scalar:ident $type:ty,)*) => {$(
        fn $method(self, value: $type) -> Result<Digest, WriteError> {
            self.scalar(Scalar::$scalar, |writer| writer.$method(value))
        }
    )*};
}

impl<'w, 'a> Serializer for Place<'w, 'a> {
    type Ok = Digest;
    type Error = WriteError;
    type SerializeSeq = Parts<'w, 'a>;
    type SerializeTuple = Parts<'w, 'a>;
    type SerializeTupleStruct = Parts<'w, 'a>;
    type SerializeTupleVariant = Parts<'w, 'a>;
    type SerializeMap = Entries<'w, 'a>;
    type SerializeStruct = Parts<'w, 'a>;
    type SerializeStructVariant = Parts<'w, 'a>;

    scalars! {
        serialize_u8 U8 u8, serialize_u16 U16 u16, serialize_u32 U32 u32, serialize_u64 U64 u64,
        serialize_i8 I8 i8, serialize_i16 I16 i16, serialize_i32 I32 i32, serialize_i64 I64 i64,
        serialize_u128 U128 u128, serialize_i128 I128 i128, serialize_f32 F32 f32,
        serialize_f64 F64 f64, serialize_bool Bool bool, serialize_char Char char,
        serialize_str Str &str, serialize_bytes Bytes &[u8],
    }

    fn serialize_unit(self) -> Result<Digest, WriteError> {
        self.scalar(Scalar::Unit, |_| Ok(()))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Digest, WriteError> {
        self.serialize_unit()
    }

    fn serialize_none(mut self) -> Result<Digest, WriteError> {
        self.option(false)?;
        Ok(self.walker.digest(()))
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Digest, WriteError> {
        let id = self.option(true)?;
        self.open_repeated(id.map(|id| [id; 2]))?.single(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Digest, WriteError> {
        self.open_newtype()?.single(value)
    }

    fn serialize_seq(mut self, length: Option<usize>) -> Result<Parts<'w, 'a>, WriteError> {
        self.walker.writer.write_length(length)?;
        let id = self.match_layout(|node| if let Node::Seq(id) = node { Some(*id) } else { None });
        Ok(Parts { announced: length, ..self.open_repeated(id.map(|id| [id; 2]))? })
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Digest, WriteError> {
        let mut items = items.into_iter();
        let length = bulk::exact_length(items.size_hint());
        let mut parts = self.serialize_seq(length)?;
        let bulk_length = length.filter(|_| !parts.walker.wants_digest).unwrap_or(0);
        let width = parts.walker.writer.bulk_width(typeid::of::<I::Item>(), bulk_length);
        while let Some(item) = items.next() {
            SerializeSeq::serialize_element(&mut parts, &item)?;
            // The other numbers agree or disagree with the layout as the first one does.
            if let Some(width) = width {
                parts.walker.writer.write_bulk(items, bulk_length - 1, width)?;
                parts.written = bulk_length;
                break;
            }
        }
        Ok(parts.close())
    }

    fn serialize_map(mut self, length: Option<usize>) -> Result<Entries<'w, 'a>, WriteError> {
        self.walker.writer.write_length(length)?;
        let ids =
            self.match_layout(|node| if let Node::Map(ids) = node { Some(*ids) } else { None });
        let announced = length.map(|entries| entries.saturating_mul(2));
        Ok(Entries { parts: Parts { announced, ..self.open_repeated(ids)? }, key: 0 })
    }

    fn serialize_tuple(mut self, _: usize) -> Result<Parts<'w, 'a>, WriteError> {
        let ids =
            self.match_layout(|node| if let Node::Tuple(ids) = node { Some(ids) } else { None });
        self.open(ids.map(|ids| Expected::Elements(ids)))
    }

    fn serialize_tuple_struct(
        self,
        _: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        self.walker.has_long_tuple |= length > 2;
        self.serialize_tuple(length)
    }

    fn serialize_struct(mut self, _: &'static str, _: usize) -> Result<Parts<'w, 'a>, WriteError> {
        let fields = self.match_layout(Node::fields);
        self.open(fields.map(Expected::Fields))
    }

    fn serialize_unit_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Digest, WriteError> {
        self.select(name, index, variant)?;
        let digest = self.walker.digest(variant);
        self.serialize_unit().and(Ok(digest))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Digest, WriteError> {
        let variant = self.select(name, index, variant)?;
        Parts { variant, ..self.open_newtype()? }.single(value)
    }

    fn serialize_tuple_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        let variant = self.select(name, index, variant)?;
        Ok(Parts { variant, ..self.serialize_tuple_struct(name, length)? })
    }

    fn serialize_struct_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        let variant = self.select(name, index, variant)?;
        Ok(Parts { variant, ..self.serialize_struct(name, length)? })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl SerializeSeq for Parts<'_, '_> {
    type Ok = Digest;
    type Error = WriteError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let digest = self.part(None, value)?;
        self.digest = self.digest.wrapping_add(digest);
        Ok(())
    }

    fn end(self) -> Result<Digest, WriteError> {
        Ok(self.close())
    }
}

/// The serializer for the entries of a map.
struct Entries<'w, 'a> {
    parts: Parts<'w, 'a>,
    /// The digest of the latest key.
    key: Digest,
}

impl SerializeMap for Entries<'_, '_> {
    type Ok = Digest;
    type Error = WriteError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), WriteError> {
        self.key = self.parts.part(None, key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let entry = (self.key, self.parts.part(None, value)?);
        self.parts.digest = self.parts.digest.wrapping_add(self.parts.walker.digest(entry));
        Ok(())
    }

    fn end(self) -> Result<Digest, WriteError> {
        Ok(self.parts.close())
    }
}

macro_rules! impl_tuples {
    ($($compound:ident: $part:ident,)*) => {$(
        impl $compound for Parts<'_, '_> {
            type Ok = Digest;
            type Error = WriteError;

            fn $part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
                self.ordered(None, value)
            }

            fn end(self) -> Result<Digest, WriteError> {
                Ok(self.close())
            }
        }
    )*};
}

impl_tuples! {
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
}

macro_rules! impl_structs {
    ($($compound:ident,)*) => {$(
        impl $compound for Parts<'_, '_> {
            type Ok = Digest;
            type Error = WriteError;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                field: &'static str,
                value: &T,
            ) -> Result<(), WriteError> {
                self.ordered(Some(field), value)
            }

            fn skip_field(&mut self, field: &'static str) -> Result<(), WriteError> {
                self.written += 1;
                self.walker.disagree(Cause::Omitted, Some(field));
                Ok(())
            }

            fn end(self) -> Result<Digest, WriteError> {
                Ok(self.close())
            }
        }
    )*};
}

impl_structs! { SerializeStruct, SerializeStructVariant, }
