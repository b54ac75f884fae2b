//! Schema compatibility checks. Compares a registry with a table kept in version control, so that
//! an incompatible change fails a project's tests instead of breaking its cluster.
//!
//! A table has a line for each manifest, in sorted order. A line contains the manifest, the codecs
//! with the preferred codec first, and the schema hash or `-` for no hash. Lines that start with
//! `#` are comments.
//!
//! ```text
//! shop.v1.AddItem bincode,json 7c0f3a2b91e45d68
//! shop.v1.Checkout bincode -
//! ```
//!
//! Generate the table with [`SchemaTable::of`] and [`Display`](fmt::Display), and compare the table
//! with the current registry in a test:
//!
//! ```standalone_crate
//! use tellwire::codec::CodecRegistry;
//! use tellwire::codec::schema::{Change, SchemaTable};
//!
//! let committed: SchemaTable = "shop.v1.AddItem bincode -\n".parse()?;
//! let linked = SchemaTable::of(&CodecRegistry::linked()?);
//! let changes = committed.changes_to(&linked);
//! assert!(changes.iter().any(Change::is_incompatible));
//! assert_eq!(changes[0].to_string(), "`shop.v1.AddItem` was removed");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! To also learn which fields and variants of a bincode type the two builds would refuse, commit
//! the text of [`SchemaTable::with_layouts`].
//!
//! To also check the rows of a protocol, add it with [`SchemaTable::protocol`]. Each row is a line
//! with the name of the protocol, the message, the reply and the refusal:
//!
//! ```text
//! protocol stock stock.v1.Take => tellwire.v1.u32 | stock.v1.SoldOut
//! protocol stock stock.v1.History => stream stock.v1.Sale
//! ```
//!
//! This module depends only on the registry and reads no files, so the caller decides where to
//! store the table.

mod change;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use litemap::LiteMap;
use thiserror::Error;

pub use self::change::{Build, Change, RowChange, Scope};
pub use self::rows::{Outlined, Rows};
use super::accepted::parse_schema;
use super::format::{Refusal, TypeOutline};
use super::grammar::{is_codec_name, is_manifest};
use super::{CodecRegistry, shorten};

/// A table of manifests with their codecs and schema hashes.
#[derive(Debug, Clone, Default)]
pub struct SchemaTable {
    rows: LiteMap<String, ManifestRow>,
    protocols: BTreeMap<String, Rows>,
    /// The manifests that may change in place. The text form lacks them, so they are not compared.
    evolving: BTreeSet<String>,
    /// The bincode types by manifest. Only `with_layouts` prints them, so they are not compared.
    outlines: BTreeMap<String, TypeOutline>,
}

impl PartialEq for SchemaTable {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows && self.protocols == other.protocols
    }
}

impl Eq for SchemaTable {}

/// The codecs and the schema hash of a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ManifestRow {
    /// The codec names, with the preferred codec first.
    codecs: Vec<String>,
    schema: Option<u64>,
}

/// An error parsing a line of a schema table.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "line {line} is not `manifest codec,… hash` with a hash of 16 digits or `-`, or the row of a \
     protocol: `{text}`"
)]
pub struct TableError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The text of the line, truncated if necessary.
    pub text: String,
}

impl SchemaTable {
    /// Creates the table of a registry's entries, and traces the layouts of its bincode types.
    #[must_use]
    pub fn of(registry: &CodecRegistry) -> Self {
        let mut entries: Vec<_> = registry.iter().collect();
        entries.sort_by_key(|entry| (entry.manifest(), entry.rank(), entry.codec()));
        let mut rows = LiteMap::<String, ManifestRow>::new();
        let mut evolving = BTreeSet::new();
        let mut outlines = BTreeMap::new();
        for entry in entries {
            let descriptor = entry.descriptor();
            if entry.rank() == 0 && descriptor.evolution.is_marked && descriptor.can_evolve() {
                evolving.insert(entry.manifest().to_owned());
            }
            if let Some(outline) =
                (entry.rank() == 0).then(|| TypeOutline::of(descriptor)).flatten()
            {
                outlines.insert(entry.manifest().to_owned(), outline);
            }
            let new = || ManifestRow { codecs: Vec::new(), schema: entry.schema() };
            let row = rows.entry(entry.manifest().to_owned()).or_insert_with(new);
            row.codecs.push(entry.codec().to_owned());
        }
        Self { rows, protocols: BTreeMap::new(), evolving, outlines }
    }

    /// Adds the rows of a protocol, so that [`changes_to`](Self::changes_to) reports their changes.
    ///
    /// `name` identifies the protocol in the table, so renaming its Rust type changes nothing.
    /// Whitespace in the name becomes `-`.
    #[must_use]
    pub fn protocol<P: Outlined>(mut self, name: &str, _protocol: P) -> Self {
        let mut rows = Rows::default();
        P::outline(&mut rows);
        if rows != Rows::default() {
            self.protocols.insert(name.replace(char::is_whitespace, "-"), rows);
        }
        self
    }

    /// Returns the text of the table, followed by a comment line with the layout of each bincode
    /// type.
    ///
    /// A table that is parsed from this text lets [`changes_to`](Self::changes_to) report the
    /// fields and variants that either build would refuse.
    #[must_use]
    pub fn with_layouts(&self) -> String {
        let lines = self.outlines.iter();
        let lines = lines.map(|(manifest, outline)| format!("{LAYOUT_LINE}{manifest} {outline}\n"));
        [self.to_string()].into_iter().chain(lines).collect()
    }

    /// Returns the changes from this table to `later`, ordered by manifest.
    ///
    /// The result omits the refusals that concern only some values, because nearly every new
    /// variant has such a refusal.
    #[must_use]
    #[inline]
    pub fn changes_to(&self, later: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (manifest, before) in &self.rows {
            match later.rows.get(manifest) {
                None => changes.push(Change::Gone { manifest: manifest.clone() }),
                Some(after) => before.changes_to(after, manifest, &mut changes),
            }
        }
        for change in &mut changes {
            if matches!(change, Change::Schema { .. }) && later.evolving.contains(change.manifest())
            {
                *change = Change::Evolved { manifest: change.manifest().to_owned() };
            }
        }
        // Two builds do not compare layouts if they refuse each other's codecs or schema hashes.
        let mut refusals = self.refusals_between(later);
        refusals.retain(|refusal| {
            let is_cause =
                |it: &Change| it.manifest() == refusal.manifest() && it.is_incompatible();
            !matches!(refusal, Change::Refused { scope: Scope::SomeValues, .. })
                && !changes.iter().any(is_cause)
        });
        changes.extend(refusals);
        let added = later.rows.keys().filter(|manifest| !self.rows.contains_key(*manifest));
        changes.extend(added.map(|manifest| Change::Added { manifest: manifest.clone() }));
        let none = Rows::default();
        for name in BTreeSet::from_iter(self.protocols.keys().chain(later.protocols.keys())) {
            let [before, after] = [self, later].map(|it| it.protocols.get(name).unwrap_or(&none));
            changes.extend(before.changes_to(after, name));
        }
        changes.sort_by(|a, b| a.manifest().cmp(b.manifest()));
        changes
    }

    /// Returns a [`Change::Refused`] for each field or variant that this build or `later` refuses,
    /// for the types whose layouts both tables have.
    ///
    /// Unlike [`changes_to`](Self::changes_to), the result includes [`Scope::SomeValues`], which is
    /// the usual consequence of a new variant or a wider number.
    #[must_use]
    pub fn refusals_between(&self, later: &Self) -> Vec<Change> {
        let mut refusals = Vec::new();
        for manifest in self.outlines.keys() {
            refusals.extend(later.refusals(Build::Later, self, manifest).unwrap_or_default());
            refusals.extend(self.refusals(Build::Earlier, later, manifest).unwrap_or_default());
        }
        refusals
    }

    /// Returns what this build refuses in the values of `writer`, or `None` without both layouts.
    fn refusals(&self, reader: Build, writer: &Self, manifest: &str) -> Option<Vec<Change>> {
        let schemas = writer.rows.get(manifest)?.schema.zip(self.rows.get(manifest)?.schema);
        let refusals =
            self.outlines.get(manifest)?.refusals(writer.outlines.get(manifest)?, schemas);
        let change = |Refusal { obstacle, is_for_states }| {
            let scope = if is_for_states {
                Scope::States
            } else if obstacle.is_total {
                Scope::Always
            } else {
                Scope::SomeValues
            };
            let manifest = manifest.to_owned();
            Change::Refused {
                manifest,
                reader,
                path: obstacle.path,
                scope,
                reason: obstacle.reason,
            }
        };
        Some(refusals.into_iter().map(change).collect())
    }
}

impl ManifestRow {
    #[inline]
    fn changes_to(&self, after: &Self, manifest: &str, changes: &mut Vec<Change>) {
        let name = || manifest.to_owned();
        match (self.schema, after.schema) {
            (Some(before), after) if after != Some(before) => {
                changes.push(Change::Schema { manifest: name(), before, after });
            }
            (None, Some(_)) => changes.push(Change::SchemaAdded { manifest: name() }),
            (Some(_) | None, _) => {}
        }
        if let (Some(before), Some(after)) = (self.codecs.first(), after.codecs.first()) {
            if before != after {
                let before = before.clone();
                let after = after.clone();
                changes.push(Change::FirstCodec { manifest: name(), before, after });
            }
        }
        let difference = |left: &Self, right: &Self| -> Vec<String> {
            left.codecs.iter().filter(|codec| !right.codecs.contains(codec)).cloned().collect()
        };
        let gone = difference(self, after).into_iter();
        changes.extend(gone.map(|codec| Change::CodecGone { manifest: name(), codec }));
        let added = difference(after, self).into_iter();
        changes.extend(added.map(|codec| Change::CodecAdded { manifest: name(), codec }));
    }

    fn parse(line: &str) -> Option<(String, Self)> {
        let mut fields = line.split_whitespace();
        let manifest = fields.next()?;
        let codecs = fields.next()?;
        let schema = fields.next()?;
        let schema = if schema == "-" { None } else { Some(parse_schema(schema)?) };
        let is_valid = is_manifest(manifest)
            && codecs.split(',').all(is_codec_name)
            && fields.next().is_none();
        let codecs = codecs.split(',').map(str::to_owned).collect();
        is_valid.then(|| (manifest.to_owned(), Self { codecs, schema }))
    }
}

impl fmt::Display for SchemaTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (manifest, ManifestRow { codecs, schema }) in &self.rows {
            write!(f, "{manifest} {} ", codecs.join(","))?;
            match schema {
                Some(schema) => writeln!(f, "{schema:016x}")?,
                None => writeln!(f, "-")?,
            }
        }
        for (name, rows) in &self.protocols {
            for row in rows.iter() {
                writeln!(f, "{PROTOCOL_LINE}{name} {row}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for SchemaTable {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        let mut rows = LiteMap::new_vec();
        let mut protocols = BTreeMap::<String, Rows>::new();
        let mut outlines = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            outlines.extend(parse_layout_line(line));
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let error = || TableError { line: number, text: shorten(line) };
            if let Some(rest) = line.strip_prefix(PROTOCOL_LINE) {
                let (name, row) = rest.split_once(' ').ok_or_else(error)?;
                let words: Vec<_> = row.split_whitespace().collect();
                protocols.entry(name.to_owned()).or_default().parse(&words).ok_or_else(error)?;
                continue;
            }
            let row = ManifestRow::parse(line).filter(|(manifest, _)| !rows.contains_key(manifest));
            let (manifest, row) = row.ok_or_else(error)?;
            rows.insert(manifest, row);
        }
        Ok(Self { rows, protocols, evolving: BTreeSet::new(), outlines })
    }
}

/// Returns `None` for any other line, including a comment that only resembles a layout.
fn parse_layout_line(line: &str) -> Option<(String, TypeOutline)> {
    let (manifest, outline) = line.strip_prefix(LAYOUT_LINE)?.split_once(' ')?;
    Some((manifest.to_owned(), TypeOutline::parse(outline)?))
}

const LAYOUT_LINE: &str = "# layout ";
const PROTOCOL_LINE: &str = "protocol ";

#[cfg(test)]
mod tests {
    use super::{Change, SchemaTable};

    fn table(text: &str) -> SchemaTable {
        text.parse().unwrap()
    }

    fn changes(before: &str, after: &str) -> Vec<(bool, String)> {
        let changes = table(before).changes_to(&table(after));
        changes.iter().map(|change| (change.is_incompatible(), change.to_string())).collect()
    }

    #[test]
    fn table_round_trips_through_text() {
        let text = "a.v1.A bincode,json 00000000000000ff\nb.v1.B json -\n";
        assert_eq!(table(text).to_string(), text);
        assert_eq!(table("# note\n\nb.v1.B json -").to_string(), "b.v1.B json -\n");
    }

    #[test]
    fn parse_error_reports_invalid_line() {
        for line in [
            "a.v1.A json",
            "a.v1.A json - more",
            "noversion json -",
            "a.v1.A JSON -",
            "a.v1.A json, -",
            "a.v1.A json ff",
            "b.v1.B json -",
        ] {
            let error = format!("b.v1.B json -\n{line}\n").parse::<SchemaTable>().unwrap_err();
            assert_eq!((error.line, error.text.as_str()), (2, line));
        }
    }

    #[test]
    fn changes_that_break_old_peers_are_incompatible() {
        let before = "a.v1.A json 0000000000000001\nb.v1.B json,cbor -\nc.v1.C json -\n";
        let after = "a.v1.A json 0000000000000002\nb.v1.B cbor -\n";
        let incompatible = |text: &str| (true, text.to_owned());
        let expected = [
            incompatible(
                "`a.v1.A` has changed its schema from 0000000000000001 to 0000000000000002",
            ),
            incompatible("`b.v1.B` is sent as cbor, no longer as json"),
            incompatible("`b.v1.B` is no longer accepted as json"),
            incompatible("`c.v1.C` was removed"),
        ];
        assert_eq!(changes(before, after), expected);
        let lost = changes("a.v1.A json 0000000000000001", "a.v1.A json -");
        assert_eq!(lost, [incompatible("`a.v1.A` has lost its schema 0000000000000001")]);
    }

    #[test]
    fn additions_are_compatible() {
        let after = "a.v1.A json,cbor 0000000000000001\na.v2.A json -\n";
        let compatible = |text: &str| (false, text.to_owned());
        let expected = [
            compatible("`a.v1.A` has gained a schema"),
            compatible("`a.v1.A` is accepted as cbor too"),
            compatible("`a.v2.A` is new"),
        ];
        assert_eq!(changes("a.v1.A json -", after), expected);
        assert_eq!(table(after).changes_to(&table(after)), Vec::<Change>::new());
    }
}
