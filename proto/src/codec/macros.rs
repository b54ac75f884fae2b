//! Message type registration at compile time and link time.
//!
//! [`remote_messages!`](crate::remote_messages) is the only place where a type is associated with
//! its wire names. Each line expands to constants, which are concatenated into a table. Linking the
//! table into a program registers its types.

use std::fmt;

use super::CodecEntry;

/// Registers message types under explicit wire names.
///
/// The macro implements `RemoteMessage` for each type, registers each type for
/// [`CodecRegistry::linked`](crate::codec::CodecRegistry::linked), and defines a `static` table of
/// the entries for explicit registration. A manifest is 1 to 200 bytes of `[A-Za-z0-9._-]` with a
/// version segment: `.v1.` in the middle, `v1.` at the start or `.v1` at the end. Any other
/// manifest is a compile error.
///
/// A generic type needs a separate line for each concrete type that is sent.
///
/// A crate that is listed in `Cargo.toml` but never referenced in code is not linked, so its types
/// are not registered. Add `use that_crate as _;`, or refer to the crate's table.
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use tellwire::codec::{self, CodecRegistry};
///
/// #[derive(Serialize, Deserialize, PartialEq, Debug)]
/// struct Greet {
///     name: String,
/// }
///
/// tellwire::remote_messages! {
///     /// The messages that a greeter accepts.
///     pub table HELLO, codec = tellwire::codec::Bincode;
///     "hello.v1.Greet" => Greet,
/// }
///
/// let mut bytes = Vec::new();
/// codec::encode(&Greet { name: "Ada".into() }, &mut bytes)?;
/// let registry = CodecRegistry::from_tables(&[HELLO])?;
/// let greet: Greet = registry.decode("bincode:hello.v1.Greet", &bytes)?;
/// assert_eq!(greet.name, "Ada");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A manifest without a version does not compile:
///
/// ```compile_fail,E0080
/// tellwire::remote_messages! {
///     table NUMBERS, codec = tellwire::codec::Bincode;
///     "number" => Number,
/// }
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Number(u8);
/// ```
///
/// # Multiple codecs
///
/// Write `codecs = [Bincode, Json]` instead of `codec = Bincode` to accept all listed codecs. Each
/// peer is sent the first listed codec that the peer accepts.
///
/// # Per-type options
///
/// Options follow the type in braces, separated by commas:
///
/// | Option | Meaning |
/// |---|---|
/// | `codec = Json` or `codecs = [Json, Bincode]` | Overrides the table's codecs. |
/// | `schema = 0x1f3a` | Sets the schema hash. Without `evolve`, two nodes with different hashes reject each other's messages of this type. |
/// | `evolve` | Lets the type change in place: builds match fields and variants by name, and do not compare schema hashes. |
/// | `ignore("coupon", "lines.discount")` | Discards these fields, which the type no longer has. Implies `evolve`. |
/// | `earlier = "…"` | Gives the [format](crate::codec::stored_format) of values that were stored without a layout. A schema hash in it also declares that the parts which cannot be traced are unchanged since that hash. |
/// | `by_position` | Accepts a type with an incomplete layout in bincode or Postcard, or a stored Postcard type without a schema hash. Nodes do not compare the layouts of such a type unless it is a bincode type. A change of either type can be misread. |
/// | `until understood "shop.v1.AddItem" => AddItemV1` | Sends the given older version to each peer that is not known to accept this version. |
///
/// # Unknown fields in JSON, MessagePack and CBOR
///
/// These codecs write the names of fields, so their values have no layout. A node checks each value
/// instead:
///
/// | Value | Refused if it has |
/// |---|---|
/// | An entity's state or row | An unknown field |
/// | A fold's snapshot, which is then rebuilt | An unknown or a missing field |
/// | A message, a reply, a shared value, or another stored value | A renamed field |
///
/// A field is *unknown* if it is not null, `ignore` does not list it, and neither another type of
/// value nor its absence affects decoding. A field is *missing* if the value lacks it under all of
/// its aliases, although this build reads it and writes its default. An unknown field counts as
/// *renamed* if its struct has a missing field, or if a field of the same name is missing in
/// another struct.
///
/// In these codecs, a path in `ignore` must match exactly. The path consists of the names of fields
/// and of externally tagged variants, without positions and keys of maps. A variant that
/// `#[serde(other)]` would replace counts as an unknown field, with a path such as `status.Held`.
/// In a `Result`, `Option` or `Vec` of messages, the path starts at the part.
///
/// Outside of states, rows and snapshots, a field whose default is not written, as with
/// `skip_serializing_if = "Option::is_none"`, is never missing, because a peer that adds one field
/// and omits an empty one sends the same bytes. Give such a field `#[serde(alias = "old_name")]`
/// when you rename it, or it gets its default. A hand-written conversion that replaces a text is
/// the type's own decision, which the check need not notice.
///
/// **A value that the check cannot clear is refused.** Add an alias, list the field in `ignore`, or
/// use bincode if a value has one of the following:
///
/// - An unknown field within a field or variant with `skip_serializing`. There, the entries of a
///   map that takes values of any type look unknown, unless `ignore` lists the map.
/// - An unknown field whose name this build adds to more than 32 other records.
/// - A field with both `skip_deserializing` and `skip_serializing_if`, which looks unknown. The
///   turn that would store it fails.
/// - More differences from this build's output than the check can probe in linear time.
///
/// # Versions
///
/// To receive an old version, write `"shop.v1.AddItem" => AddItemV1 as AddItem`. The node decodes
/// the old version and converts the message with `From`, so actors handle only the newest version.
/// `V1 as V2 as V3` converts in several steps.
///
/// To send an old version, add `until understood`, which requires `From<&AddItem> for AddItemV1`.
/// List several older versions from newest to oldest. The version is chosen per peer: a peer
/// receives the new version as soon as its registry is known to accept the version, which is
/// immediately after the peer restarts with the new build.
///
/// Once no node runs the old build, both declarations can be deleted.
///
/// ```standalone_crate
/// use serde::{Deserialize, Serialize};
/// use tellwire::codec::{Bincode, CodecRegistry};
///
/// #[derive(Serialize, Deserialize)]
/// struct AddItem {
///     sku: String,
///     count: u32,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct AddItemV1 {
///     sku: String,
/// }
///
/// impl From<AddItemV1> for AddItem {
///     fn from(old: AddItemV1) -> Self {
///         Self { sku: old.sku, count: 1 }
///     }
/// }
///
/// impl From<&AddItem> for AddItemV1 {
///     fn from(new: &AddItem) -> Self {
///         Self { sku: new.sku.clone() }
///     }
/// }
///
/// tellwire::remote_messages! {
///     table SHOP, codec = Bincode;
///     "shop.v2.AddItem" => AddItem { until understood "shop.v1.AddItem" => AddItemV1 },
///     "shop.v1.AddItem" => AddItemV1 as AddItem,
/// }
///
/// let registry = CodecRegistry::from_tables(&[SHOP])?;
/// let item: AddItem = registry.decode("bincode:shop.v1.AddItem", b"\x03tea")?;
/// assert_eq!((item.sku.as_str(), item.count), ("tea", 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[macro_export]
macro_rules! remote_messages {
    (
        $(#[$attribute:meta])*
        $visibility:vis table $table:ident, codec = $codec:ty;
        $($lines:tt)*
    ) => {
        $crate::remote_messages! {
            $(#[$attribute])*
            $visibility table $table, codecs = [$codec];
            $($lines)*
        }
    };
    (
        $(#[$attribute:meta])*
        $visibility:vis table $table:ident, codecs = $codecs:tt;
        $($manifest:literal => $message:ty $(as $newer:ty)* $({ $($options:tt)* })?),* $(,)?
    ) => {
        $($crate::__remote_message! {
            items $codecs [::core::option::Option::None; ] [] { $($($options)*)? }
            ($manifest, $message, [$($newer),*])
        })*

        $(#[$attribute])*
        ///
        /// Lists the codec entries of these messages, for explicit registration:
        $(#[doc = ::core::concat!("`", $manifest, "`")])*
        $visibility static $table: &[$crate::codec::CodecEntry] = {
            const LINES: &[&[$crate::codec::CodecEntry]] = &[$($crate::__remote_message! {
                entries $codecs [::core::option::Option::None; ] [] { $($($options)*)? }
                ($manifest, $message, [$($newer),*])
            }),*];
            const ALL: [$crate::codec::CodecEntry; $crate::__private::count(LINES)] =
                $crate::__private::concat(LINES);
            &ALL
        };

        $crate::__private::inventory::submit! { $crate::__private::Linked(|| $table) }
    };
}

/// Expands a single line of `remote_messages!`. The macro first sorts the options into their slots
/// (codecs, schema and evolution, and older versions), and then emits the output selected by the
/// first token.
#[doc(hidden)]
#[macro_export]
macro_rules! __remote_message {
    ($output:ident $codecs:tt $schema:tt $older:tt
        { codecs = $value:tt $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! { $output $value $schema $older { $($($rest)*)? } $line }
    };
    ($output:ident $codecs:tt $schema:tt $older:tt
        { codec = $value:ty $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! { $output [$value] $schema $older { $($($rest)*)? } $line }
    };
    ($output:ident $codecs:tt [$schema:expr; $($evolution:tt)*] $older:tt
        { schema = $value:expr $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs [::core::option::Option::Some($value); $($evolution)*] $older
            { $($($rest)*)? } $line
        }
    };
    ($output:ident $codecs:tt [$($schema:tt)*] $older:tt
        { evolve $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs [$($schema)* .evolve()] $older { $($($rest)*)? } $line
        }
    };
    ($output:ident $codecs:tt [$($schema:tt)*] $older:tt
        { by_position $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs [$($schema)* .by_position()] $older { $($($rest)*)? } $line
        }
    };
    ($output:ident $codecs:tt [$($schema:tt)*] $older:tt
        { ignore($($path:expr),* $(,)?) $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs [$($schema)* .ignore(&[$($path),*])] $older { $($($rest)*)? } $line
        }
    };
    ($output:ident $codecs:tt [$($schema:tt)*] $older:tt
        { earlier = $format:expr $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs [$($schema)* .earlier($format)] $older { $($($rest)*)? } $line
        }
    };
    ($output:ident $codecs:tt $schema:tt [$($older:tt)*]
        { until understood $manifest:literal => $old:ty $(, $($rest:tt)*)? } $line:tt) => {
        $crate::__remote_message! {
            $output $codecs $schema [$($older)* ($manifest, $old)] { $($($rest)*)? } $line
        }
    };
    (items $codecs:tt $schema:tt $older:tt { $($unknown:tt)+ } $line:tt) => {
        ::core::compile_error!(
            "the options of a message are `codec = …`, `codecs = […]`, `schema = …`, `evolve`, \
             `ignore(…)`, `earlier = …`, `by_position` and `until understood \"…\" => …`"
        );
    };
    (entries $codecs:tt $schema:tt $older:tt { $($unknown:tt)+ } $line:tt) => {
        &[]
    };
    (items $codecs:tt [$schema:expr; $($evolution:tt)*] [$($older:tt)*] {}
        ($manifest:literal, $message:ty, [])) => {
        const _: () = $crate::__private::assert_manifest($manifest);

        impl $crate::codec::RemoteMessage for $message {
            const MANIFEST: &'static str = $manifest;
            type Codec = $crate::__remote_message!(first $codecs);
            const SCHEMA: ::core::option::Option<u64> = $schema;
            const EVOLUTION: $crate::__private::Evolution =
                $crate::__private::Evolution::NONE $($evolution)*;
            const WORDS: fn(&Self) -> ::core::option::Option<::std::string::String> =
                $crate::__words!();
            const ENCODINGS: &'static [&'static [$crate::codec::Encoding<Self>]] = &[
                $crate::__remote_message!(own $codecs $manifest),
                $($crate::__remote_message!(older $codecs $older)),*
            ];
        }
    };
    (items $codecs:tt $schema:tt [] {} ($manifest:literal, $message:ty, $newer:tt)) => {
        const _: () = $crate::__private::assert_manifest($manifest);
    };
    (items $codecs:tt $schema:tt $older:tt {} $line:tt) => {
        ::core::compile_error!("`until understood` belongs to the line of the newest version");
    };
    (entries [$($codec:ty),+ $(,)?] [$schema:expr; $($evolution:tt)*] $older:tt {}
        ($manifest:literal, $message:ty, $newer:tt)) => {{
        const EVOLUTION: $crate::__private::Evolution =
            $crate::__private::Evolution::NONE $($evolution)*;
        &$crate::__private::ranked([$(
            $crate::codec::CodecEntry::reading::<
                $message,
                $codec,
                $crate::__remote_message!(upgrade $newer),
            >(
                $manifest,
                $crate::codec::Origin::new(
                    ::core::file!(),
                    ::core::line!(),
                    ::core::module_path!(),
                ),
            )
            .with_schema($schema)
            .evolving(EVOLUTION)
        ),+])
    }};
    (first [$first:ty $(, $other:ty)* $(,)?]) => {
        $first
    };
    (own [$($codec:ty),+ $(,)?] $manifest:literal) => {
        &[$($crate::codec::Encoding::new::<$codec>($manifest, Self::SCHEMA)
            .evolving(Self::EVOLUTION)),+]
    };
    (older [$($codec:ty),+ $(,)?] ($manifest:literal, $old:ty)) => {{
        const _: () = $crate::__private::assert_manifest($manifest);
        &[$($crate::codec::Encoding::<Self>::older::<$old, $codec>($manifest)),+]
    }};
    (upgrade []) => {
        ()
    };
    (upgrade [$next:ty $(, $newer:ty)*]) => {
        ($next, $crate::__remote_message!(upgrade [$($newer),*]))
    };
}

/// Expands to a function that returns a message's `Display` text, or `None` if the type does not
/// implement `Display`.
///
/// The compiler chooses where the concrete type is known: the inherent method of [`Said`] takes
/// precedence over the trait method of `Wordless`.
#[doc(hidden)]
#[macro_export]
macro_rules! __words {
    () => {
        |message| {
            #[allow(unused_imports, reason = "unused if the type implements `Display`")]
            use $crate::__private::Wordless as _;
            $crate::__private::Said(message).words()
        }
    };
}

/// A wrapper for detecting whether a message implements `Display`.
#[derive(Debug)]
pub struct Said<'a, M>(pub &'a M);

impl<M: fmt::Display> Said<'_, M> {
    /// Returns the message's `Display` text.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

/// The fallback for messages that do not implement `Display`.
pub trait Wordless {
    /// Returns `None`.
    fn words(&self) -> Option<String> {
        None
    }
}

impl<M> Wordless for Said<'_, M> {}

/// Items used by the expansion of [`remote_messages!`](crate::remote_messages).
pub mod private {
    pub use inventory;

    pub use super::{Linked, Said, Upgrade, Wordless, concat, count, ranked};
    pub use crate::codec::format::Evolution;
    pub use crate::codec::grammar::assert_manifest;
}

/// The link-time registration of a table.
#[derive(Debug)]
pub struct Linked(pub fn() -> &'static [CodecEntry]);

inventory::collect!(Linked);

/// An upgrade chain, which converts an old message version `O` step by step into the version that
/// actors handle.
///
/// `()` is the empty chain. `(N, V)` converts to `N`, and then continues with the chain `V`.
pub trait Upgrade<O>: 'static {
    /// The final type of the chain.
    type Last: 'static;

    /// Applies all conversions of the chain.
    fn upgrade(old: O) -> Self::Last;
}

impl<O: 'static> Upgrade<O> for () {
    type Last = O;

    fn upgrade(old: O) -> O {
        old
    }
}

impl<O, N: From<O> + 'static, V: Upgrade<N>> Upgrade<O> for (N, V) {
    type Last = V::Last;

    fn upgrade(old: O) -> V::Last {
        V::upgrade(N::from(old))
    }
}

/// Sets the rank of each entry of a line to the entry's index.
pub const fn ranked<const N: usize>(mut entries: [CodecEntry; N]) -> [CodecEntry; N] {
    assert!(N <= MAX_CODECS, "a message has at most 16 codecs");
    let mut index = 0;
    let mut rank = 0;
    while index < N {
        entries[index] = entries[index].with_rank(rank);
        index += 1;
        rank += 1;
    }
    entries
}

/// Counts the entries of all lines.
pub const fn count(lines: &[&[CodecEntry]]) -> usize {
    let mut count = 0;
    let mut index = 0;
    while index < lines.len() {
        count += lines[index].len();
        index += 1;
    }
    count
}

/// Concatenates the entries of all lines. `N` must be the total number of entries.
pub const fn concat<const N: usize>(lines: &[&[CodecEntry]]) -> [CodecEntry; N] {
    let mut all = [CodecEntry::PLACEHOLDER; N];
    let mut filled = 0;
    let mut line = 0;
    while line < lines.len() {
        let mut index = 0;
        while index < lines[line].len() {
            all[filled] = lines[line][index];
            filled += 1;
            index += 1;
        }
        line += 1;
    }
    all
}

/// The maximum number of codecs per message. The limit exists because the version and codec
/// chosen for a peer are stored in a single byte.
const MAX_CODECS: usize = 16;
