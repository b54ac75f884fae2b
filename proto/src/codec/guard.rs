//! Resource limits for serde deserialization: decodes untrusted input with bounded stack depth,
//! work and memory.
//!
//! A guard sits between a codec's deserializer and a type's `Deserialize` implementation. The
//! guard tracks the following resources against a [`Budget`]:
//!
//! * **Depth**, because codecs recurse for each nested value, and a stack overflow cannot be
//!   caught.
//! * **Elements** of sequences and maps, because an element can take zero bytes, and the input can
//!   claim any number of elements.
//! * **Memory** of the elements, because an element that takes a single byte on the wire can have
//!   any size in memory.
//! * **Reservations**, because collections preallocate according to the length that the input
//!   claims.
//!
//! Decoding fails when the depth, element or memory limit is exceeded. Reservations are only
//! capped.
//!
//! The guard requests strings and bytes in borrowed form, so that the codec checks their length
//! against the input before allocating. The codec must check for trailing bytes, and the codec's
//! caller must catch panics. The guard is independent of codecs and message types, and must not
//! change the meaning of a valid message.
//!
//! The error messages of codecs and types may quote the payload, and errors are logged. The guard
//! therefore reports the expected type and its location using only identifiers from the program.

mod ignored;
mod keys;
mod location;

use std::cell::{Cell, OnceCell};
use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

#[doc(hidden)]
pub use self::ignored::take_skipped;
pub(super) use self::ignored::{Ignored, MARKER, watch_ignored};
pub(super) use self::keys::confirm_keys;
#[doc(hidden)]
pub use self::keys::take_dropped;
use self::keys::{Expected, Keys, Record};
use self::location::ErrorLocation;
use super::{CodecFault, shorten};

/// Deserializes a value within the default [`Budget`] for `input_len` bytes.
///
/// # Errors
/// Returns `CodecFault` if the codec or the type rejects the input, or if the budget is exceeded.
#[inline]
pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
    input_len: usize,
) -> Result<T, CodecFault> {
    deserialize_within(deserializer, Budget::for_input(input_len))
}

/// Deserializes a value within `budget`.
///
/// # Errors
/// Returns `CodecFault` if the codec or the type rejects the input, or if the budget is exceeded.
#[inline]
pub fn deserialize_within<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
    budget: Budget,
) -> Result<T, CodecFault> {
    let guard = Guard::new(budget);
    let outcome = guard.seed().deserialize(deserializer);
    guard.finish(outcome)
}

/// The resource limits for decoding a single message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Budget {
    /// The maximum nesting depth. Each struct, tuple, sequence, map, `Some`, newtype and variant
    /// counts as a level.
    ///
    /// The default is 128. Codecs overflow a 2 MiB stack at about 10,000 levels.
    pub depth: usize,
    /// The maximum total number of elements in all sequences and maps. The end of each collection
    /// counts as an additional element. Fields of structs and tuples do not count.
    ///
    /// The default is 1024 plus 4 per input byte. A sequence and a non-empty element each take at
    /// least one byte, so only elements that encode to zero bytes can exhaust the default.
    pub elements: usize,
    /// The maximum total memory of the elements in bytes, counting the size of each element's Rust
    /// type.
    ///
    /// The default is 4 MiB plus 64 bytes per input byte. A value that takes a single byte on the
    /// wire rarely takes more in memory: a `Vec` takes 24 bytes and a `HashMap` 48. The exception
    /// is a small variant of a large type, such as `None` for an `Option` of a large struct. A long
    /// list of mostly such values may be rejected; to avoid this, put the large variant in a `Box`.
    ///
    /// A growing list briefly holds both its old and its new allocation, so peak usage can reach
    /// three times this limit.
    pub memory: usize,
    /// The maximum number of elements that may be preallocated at any time, before the elements
    /// have been decoded.
    ///
    /// The default is 1024 plus 1 per 8 input bytes. At 32 bytes per element, nested collections
    /// that claim large lengths then reserve at most 4 times the input size plus 32 KiB. Longer
    /// collections grow as their elements are decoded.
    pub reserved: usize,
    /// The maximum number of preallocated elements for a single collection. The default is 1024 or
    /// the input length, whichever is smaller.
    pub reserved_each: usize,
}

impl Budget {
    /// Returns the default budget for an input of `input_len` bytes.
    #[must_use]
    pub const fn for_input(input_len: usize) -> Self {
        Self {
            depth: 128,
            elements: input_len.saturating_mul(4).saturating_add(1024),
            memory: input_len.saturating_mul(64).saturating_add(4 << 20),
            reserved: 1024 + input_len / 8,
            reserved_each: if input_len < 1024 { input_len } else { 1024 },
        }
    }
}

/// Runs `decode` for a part of `part_len` bytes within an input of `input_len` bytes, and limits
/// its guards to the part's share of the input's budget. Otherwise every small part would get the
/// fixed allowance of a whole message.
pub(super) fn with_share<T>(part_len: usize, input_len: usize, decode: impl FnOnce() -> T) -> T {
    /// Restores the previous share, also after a panic.
    struct Restore((usize, usize));

    impl Drop for Restore {
        fn drop(&mut self) {
            SHARE.set(self.0);
        }
    }

    let whole = Budget::for_input(input_len);
    let share = |total: usize| (total / input_len.max(1)).saturating_mul(part_len + 1);
    let _restore = Restore(SHARE.replace((share(whole.elements), share(whole.memory))));
    decode()
}

thread_local! {
    /// The limits on elements and memory for the part that this thread is decoding.
    static SHARE: Cell<(usize, usize)> = const { Cell::new((usize::MAX, usize::MAX)) };
}

/// Tracks the resource usage of a single decoding against a budget.
///
/// A codec that exposes a `Deserializer` needs only [`deserialize`]. Other codecs can use
/// [`Guard::seed`].
#[doc(hidden)]
#[derive(Debug)]
pub struct Guard {
    budget: Budget,
    /// The remaining element budget.
    elements: Cell<usize>,
    /// The remaining memory budget in bytes.
    memory: Cell<usize>,
    reserved: Cell<usize>,
    exceeded: Cell<Option<Limit>>,
    /// The location at which decoding failed.
    location: Cell<Option<ErrorLocation>>,
    /// The names of the enum whose variant is read next.
    variants: Cell<&'static [&'static str]>,
    keys: Keys,
}

/// The limit that a decoding exceeded.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Depth,
    Elements,
    Memory,
}

impl Guard {
    /// Creates a guard with the full budget available.
    #[must_use]
    #[inline]
    pub fn new(budget: Budget) -> Self {
        let (elements, memory) = SHARE.get();
        let budget = Budget {
            elements: budget.elements.min(elements),
            memory: budget.memory.min(memory),
            ..budget
        };
        Self {
            budget,
            elements: Cell::new(budget.elements),
            memory: Cell::new(budget.memory),
            reserved: Cell::new(0),
            exceeded: Cell::new(None),
            location: Cell::new(None),
            variants: Cell::new(&[]),
            keys: Keys::default(),
        }
    }

    /// Returns a seed that deserializes a `T` within this guard's budget.
    #[inline]
    pub fn seed<'de, T: Deserialize<'de>>(&self) -> impl DeserializeSeed<'de, Value = T> {
        let level = Level { guard: self, remaining: self.budget.depth };
        Guarded { inner: PhantomData::<T>, level }
    }

    /// Returns whether no limit was exceeded.
    #[inline]
    pub(super) fn is_within_budget(&self) -> bool {
        self.exceeded.get().is_none()
    }

    /// Converts a codec's result into a codec result. A fault names the exceeded limit, if any,
    /// and otherwise the expected type.
    ///
    /// # Errors
    /// Returns `CodecFault` if `outcome` is an error, or if the budget was exceeded and the type
    /// ignored the resulting error.
    #[inline]
    pub fn finish<T>(self, outcome: Result<T, impl fmt::Display>) -> Result<T, CodecFault> {
        self.finish_by(outcome, |_| None)
    }

    /// Converts a codec's result like `finish`, but uses the message from `describe` if `describe`
    /// returns `Some`. Such a message must quote neither the input nor a type's error message.
    ///
    /// # Errors
    /// Returns the same errors as [`finish`](Self::finish).
    #[inline]
    pub fn finish_by<T, E: fmt::Display>(
        self,
        outcome: Result<T, E>,
        describe: impl FnOnce(&E) -> Option<String>,
    ) -> Result<T, CodecFault> {
        match outcome {
            Ok(value) if self.is_within_budget() => {
                self.keys.finish();
                Ok(value)
            }
            Ok(_) => Err(self.decode_fault("", None)),
            Err(error) => Err(self.decode_fault(&error, describe(&error))),
        }
    }

    #[cold]
    #[inline(never)]
    fn decode_fault(&self, error: impl fmt::Display, description: Option<String>) -> CodecFault {
        match self.exceeded.get() {
            Some(limit) => self.fault(limit),
            None => {
                let message =
                    description.unwrap_or_else(|| self.location().describe(&shorten(error)));
                CodecFault::Decode(shorten(message))
            }
        }
    }

    /// Records that a `T` failed to decode. The innermost type is recorded first and takes
    /// precedence.
    // This function is instantiated for each type, and kept out of line to minimize the cost on the
    // success path.
    #[cold]
    #[inline(never)]
    fn record_type<T, E>(&self, error: E) -> E {
        self.location.set(Some(self.location().within(ErrorLocation::of::<T>())));
        error
    }

    /// Records that a struct or an enum failed to decode, with the names of its fields or variants.
    #[cold]
    #[inline(never)]
    fn record_container<E>(
        &self,
        error: E,
        name: &'static str,
        parts: &'static [&'static str],
    ) -> E {
        self.location.set(Some(self.location().within(ErrorLocation::named(name, parts))));
        error
    }

    fn location(&self) -> ErrorLocation {
        self.location.get().unwrap_or_default()
    }

    /// Charges a `T` to the element and memory budgets, for a list that is not read through this
    /// guard.
    pub(super) fn charge<T, E: Error>(&self) -> Result<(), E> {
        self.charge_element()?;
        self.charge_memory::<T, E>()
    }

    /// Charges `count` elements of `size` bytes each, if the budgets cover them and the end of their
    /// sequence. Otherwise charges nothing, and returns `false`.
    #[inline]
    pub(super) fn try_charge(&self, count: usize, size: usize) -> bool {
        let elements = self.elements.get().saturating_sub(count);
        let memory = self.memory.get().saturating_sub(count.saturating_mul(size));
        let is_covered = elements > 0 && memory >= size;
        if is_covered {
            self.elements.set(elements);
            self.memory.set(memory);
        }
        is_covered
    }

    /// Charges an element to the element budget.
    #[inline]
    fn charge_element<E: Error>(&self) -> Result<(), E> {
        let Some(remaining) = self.elements.get().checked_sub(1) else {
            return Err(self.exceed(Limit::Elements));
        };
        self.elements.set(remaining);
        Ok(())
    }

    /// Charges the size of a `T` to the memory budget.
    #[inline]
    fn charge_memory<T, E: Error>(&self) -> Result<(), E> {
        let Some(remaining) = self.memory.get().checked_sub(size_of::<T>()) else {
            return Err(self.exceed(Limit::Memory));
        };
        self.memory.set(remaining);
        Ok(())
    }

    #[inline]
    fn reserve(&self, claimed: usize) -> usize {
        let remaining = self.budget.reserved.saturating_sub(self.reserved.get());
        let granted = claimed.min(remaining).min(self.budget.reserved_each);
        self.reserved.set(self.reserved.get() + granted);
        granted
    }

    /// Records the first exceeded limit, because serde errors cannot carry the limit, and returns
    /// an error.
    #[cold]
    fn exceed<E: Error>(&self, limit: Limit) -> E {
        let first = self.exceeded.get().unwrap_or(limit);
        self.exceeded.set(Some(first));
        E::custom(self.fault(first))
    }

    #[cold]
    fn fault(&self, limit: Limit) -> CodecFault {
        match limit {
            Limit::Depth => CodecFault::TooDeep { limit: self.budget.depth },
            Limit::Elements => CodecFault::TooManyElements { limit: self.budget.elements },
            Limit::Memory => CodecFault::TooMuchMemory { limit: self.budget.memory },
        }
    }
}

/// The current nesting level. The level is passed by value, so that the compiler can optimize the
/// depth tracking away when it inlines a type's deserialization.
#[derive(Clone, Copy)]
struct Level<'g> {
    guard: &'g Guard,
    /// The number of further levels allowed below this level.
    remaining: usize,
}

impl Level<'_> {
    #[inline]
    fn descend<E: Error>(self) -> Result<Self, E> {
        match self.remaining.checked_sub(1) {
            Some(remaining) => Ok(Self { remaining, ..self }),
            None => Err(self.guard.exceed(Limit::Depth)),
        }
    }
}

/// Wraps a seed, a deserializer or a codec's accessor with a guard.
struct Guarded<'g, T> {
    inner: T,
    level: Level<'g>,
}

// Each layer that is a separate call moves the value again, so the guard's layers are always
// inlined. Inlining of the type's own code is left to the compiler.

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Guarded<'_, S> {
    type Value = S::Value;

    #[inline(always)]
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        let level = self.level;
        let inner = Guarded { inner: deserializer, level };
        self.inner.deserialize(inner).map_err(|error| level.guard.record_type::<S::Value, _>(error))
    }
}

/// Forwards `Deserializer` methods to the codec with a guarded visitor.
macro_rules! forward_deserialize {
    ($shape:ident: $($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'de>>(
            self, $($name: $type,)* visitor: V
        ) -> Result<V::Value, D::Error> {
            let Self { inner, level } = self;
            inner.$method($($name,)* GuardedVisitor::<V, $shape> { visitor, level })
        }
    )*};
}

/// Forwards the `Deserializer` methods for structs and enums, and records the type's name if
/// decoding fails.
macro_rules! forward_named {
    ($($shape:ident: $method:ident)*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'de>>(
            self, name: &'static str, parts: &'static [&'static str], visitor: V
        ) -> Result<V::Value, D::Error> {
            let Self { inner, level } = self;
            level.guard.keys.note_plain(name);
            if $shape == OPEN {
                level.guard.variants.set(parts);
            }
            let value = inner.$method(name, parts, GuardedVisitor::<V, $shape> { visitor, level });
            value.map_err(|error| level.guard.record_container(error, name, parts))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Guarded<'_, D> {
    type Error = D::Error;

    forward_deserialize! { OPEN:
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_bytes() deserialize_option() deserialize_unit()
        deserialize_unit_struct(name: &'static str) deserialize_newtype_struct(name: &'static str)
        deserialize_seq() deserialize_map()
    }

    forward_deserialize! { FIXED:
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
    }

    forward_deserialize! { NAME: deserialize_identifier() }

    forward_named! { FIXED: deserialize_struct OPEN: deserialize_enum }

    #[inline(always)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let Self { inner, level } = self;
        ignored::report_buffered();
        level.guard.keys.note_buffered();
        inner.deserialize_any(GuardedVisitor::<V, ANY> { visitor, level })
    }

    #[inline(always)]
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let Self { inner, level } = self;
        ignored::report_ignored(level.remaining);
        inner.deserialize_ignored_any(GuardedVisitor::<V, OPEN> { visitor, level })
    }

    // For an owned string, codecs allocate the claimed length before checking the length against
    // the input. Request the borrowed form instead.
    #[inline(always)]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_str(visitor)
    }

    #[inline(always)]
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_bytes(visitor)
    }

    #[inline(always)]
    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Wraps a type's visitor, so that all nested values are guarded.
///
/// The shape is a const parameter, so that the compiler omits element counting for fixed shapes.
struct GuardedVisitor<'g, V, const SHAPE: u8> {
    visitor: V,
    level: Level<'g>,
}

/// The shape of a value whose element count depends on the input. Every element is charged to the
/// budget.
const OPEN: u8 = 0;

/// The shape of a value whose element count is fixed by the Rust type. The elements are not charged
/// to the budget.
const FIXED: u8 = 1;

/// The shape of the name of a field or variant, which is otherwise open.
const NAME: u8 = 2;

/// The shape of a value that the type buffers, which is otherwise open.
const ANY: u8 = 3;

/// Forwards the `Visitor` methods for strings and bytes, and reports names.
macro_rules! forward_text {
    ($($method:ident($type:ty))*) => {$(
        #[inline(always)]
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.level.guard.keys.note_text(value.as_ref(), SHAPE);
            if SHAPE == NAME {
                ignored::report_name(value.as_ref(), self.level.remaining);
                ignored::report_variant(value.as_ref(), self.level.guard.variants.take());
            }
            self.visitor.$method(value)
        }
    )*};
}

/// Forwards the `Visitor` methods for scalar values.
macro_rules! forward_visit {
    ($($method:ident($type:ty))*) => {$(
        #[inline(always)]
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.visitor.$method(value)
        }
    )*};
}

impl<'de, V: Visitor<'de>, const SHAPE: u8> Visitor<'de> for GuardedVisitor<'_, V, SHAPE> {
    type Value = V::Value;

    forward_visit! {
        visit_bool(bool) visit_char(char) visit_f32(f32) visit_f64(f64)
        visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128)
    }
    forward_text! {
        visit_str(&str) visit_borrowed_str(&'de str) visit_string(String)
        visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8]) visit_byte_buf(Vec<u8>)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    #[inline(always)]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_none()
    }

    #[inline(always)]
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_unit()
    }

    #[inline(always)]
    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        let level = self.level.descend()?;
        self.visitor.visit_some(Guarded { inner, level })
    }

    #[inline(always)]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        let level = self.level.descend()?;
        self.visitor.visit_newtype_struct(Guarded { inner, level })
    }

    #[inline(always)]
    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let level = self.level.descend()?;
        match SHAPE {
            FIXED => self.visitor.visit_seq(Guarded { inner: access, level }),
            _ => self.visitor.visit_seq(Elements::new(access, level)),
        }
    }

    #[inline(always)]
    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let level = self.level.descend()?;
        match SHAPE {
            FIXED => self.visitor.visit_map(Guarded { inner: access, level }),
            ANY => self.visitor.visit_map(Entries::new(access, level, Expected::Text)),
            _ => self.visitor.visit_map(Entries::new(access, level, Expected::Name)),
        }
    }

    #[inline(always)]
    fn visit_enum<A: EnumAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_enum(Guarded { inner, level: self.level })
    }
}

impl<'de, 'g, A: EnumAccess<'de>> EnumAccess<'de> for Guarded<'g, A> {
    type Error = A::Error;
    type Variant = Guarded<'g, A::Variant>;

    #[inline(always)]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let level = self.level;
        // The name lies below that of the field which holds the enum.
        let below = Level { remaining: level.remaining.saturating_sub(1), ..level };
        let (name, inner) = self.inner.variant_seed(Guarded { inner: seed, level: below })?;
        Ok((name, Guarded { inner, level }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Guarded<'_, A> {
    type Error = A::Error;

    #[inline(always)]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline(always)]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let level = self.level.descend()?;
        self.inner.newtype_variant_seed(Guarded { inner: seed, level })
    }

    #[inline(always)]
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let Self { inner, level } = self;
        inner.tuple_variant(len, GuardedVisitor::<V, FIXED> { visitor, level })
    }

    #[inline(always)]
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let Self { inner, level } = self;
        inner.struct_variant(fields, GuardedVisitor::<V, FIXED> { visitor, level })
    }
}

/// Access to the fields of a fixed shape. No `size_hint` is provided, because the type knows its
/// field count.
impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Guarded<'_, A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(Guarded { inner: seed, level: self.level })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Guarded<'_, A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(Guarded { inner: seed, level: self.level })
    }

    #[inline(always)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(Guarded { inner: seed, level: self.level })
    }
}

/// Access to the elements of a sequence or map. Charges each element to the budget, and caps the
/// claimed length.
struct Elements<'g, A> {
    fields: Guarded<'g, A>,
    /// The number of preallocated elements. The reservation is released on drop, when decoded
    /// elements have taken its place.
    granted: OnceCell<usize>,
}

impl<'g, A> Elements<'g, A> {
    #[inline]
    fn new(inner: A, level: Level<'g>) -> Self {
        Self { fields: Guarded { inner, level }, granted: OnceCell::new() }
    }

    /// Charges the next element before decoding it. Charging afterwards would be exact, but would
    /// move each element again between the codec and the type, and those moves would dominate the
    /// guard's overhead.
    #[inline]
    fn charge_next<T, E: Error>(&self) -> Result<(), E> {
        self.fields.level.guard.charge_element()?;
        self.fields.level.guard.charge_memory::<T, E>()
    }

    #[inline]
    fn grant(&self, claimed: Option<usize>) -> Option<usize> {
        claimed
            .map(|claimed| *self.granted.get_or_init(|| self.fields.level.guard.reserve(claimed)))
    }
}

impl<A> Drop for Elements<'_, A> {
    #[inline]
    fn drop(&mut self) {
        let granted = self.granted.get().copied().unwrap_or(0);
        let reserved = &self.fields.level.guard.reserved;
        reserved.set(reserved.get().saturating_sub(granted));
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Elements<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.charge_next::<S::Value, _>()?;
        self.fields.next_element_seed(seed)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.grant(self.fields.inner.size_hint())
    }
}

/// Access to the entries of a map, which also notes the buffered keys.
struct Entries<'g, A> {
    elements: Elements<'g, A>,
    expected: Expected,
    record: Record,
}

impl<'g, A> Entries<'g, A> {
    #[inline]
    fn new(inner: A, level: Level<'g>, expected: Expected) -> Self {
        Self { elements: Elements::new(inner, level), expected, record: Record::default() }
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Entries<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.elements.charge_next::<S::Value, _>()?;
        let keys = &self.elements.fields.level.guard.keys;
        let read = || self.elements.fields.next_key_seed(seed);
        let key = keys.read_key(&mut self.record, self.expected, read);
        if matches!(key, Ok(None)) {
            keys.end_record(&mut self.record);
        }
        key
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.elements.fields.level.guard.charge_memory::<S::Value, _>()?;
        self.elements.fields.next_value_seed(seed)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.elements.grant(self.elements.fields.inner.size_hint())
    }
}
