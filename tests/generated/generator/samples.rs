//! Sample values, each with the differences between the two types that the value contains.
//!
//! This module is the reference for the rules of the messages guide. It compares identities and
//! names in the generator's model, and knows nothing of serde's calls or of layouts.

use std::collections::BTreeSet;

use crate::model::{Definition, Member, Number, Role, Type};
use crate::random::Random;
use crate::source::inline_fields;

/// Returns the expressions of a few `Sample`s, which cover as much of the writer's type and of the
/// differences as possible. `ignored` is the reader's `ignore` list.
pub(crate) fn samples(
    pair: usize,
    [writer, reader]: [&Type; 2],
    ignored: &[String],
) -> Vec<String> {
    let seeds = (0..CANDIDATES).map(|index| (pair * CANDIDATES + index) as u64);
    let candidates: Vec<_> =
        seeds.map(|seed| Sampler::draw(writer, reader, ignored, seed)).collect();
    let mut covered = BTreeSet::new();
    let mut chosen = Vec::new();
    for round in candidates.chunks(CANDIDATES / SAMPLES) {
        let gain = |candidate: &&Candidate| candidate.features.difference(&covered).count();
        if let Some(best) = round.iter().max_by_key(gain) {
            covered.extend(best.features.iter().cloned());
            chosen.push(best.expression.clone());
        }
    }
    chosen
}

struct Candidate {
    expression: String,
    features: BTreeSet<String>,
}

/// The writer of a value's Rust expression.
struct Sampler<'a> {
    random: Random,
    /// The paths that the reader lists in `ignore`.
    ignored: &'a [String],
    last_leaf: i128,
    obstacles: Vec<String>,
    /// The members that the value contains, with the lengths of their collections.
    features: BTreeSet<String>,
}

/// The position of a value within a sample.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// The reader's type at this position, if the reader has the position.
    reader: Option<&'a Type>,
    /// The nearest field or variant, as the writer and as the reader have it.
    members: [Option<&'a Member>; 2],
    /// Whether only the fields of structs lead here.
    is_direct: bool,
}

impl<'a> Sampler<'a> {
    fn draw(writer: &Type, reader: &Type, ignored: &'a [String], seed: u64) -> Candidate {
        let mut sampler = Self {
            random: Random(seed),
            ignored,
            last_leaf: 1,
            obstacles: Vec::new(),
            features: BTreeSet::new(),
        };
        let place = Place { reader: Some(reader), members: [None; 2], is_direct: true };
        let value = sampler.value(writer, place);
        let obstacles = sampler.obstacles.join(", ");
        // A member counts again beside other obstacles, because one refusal hides the rest.
        let features = sampler.features.iter().map(|feature| format!("{feature} {obstacles}"));
        Candidate {
            expression: format!("Sample::new({value}, {value:?}, &[{obstacles}])"),
            features: features.collect(),
        }
    }

    fn value(&mut self, written: &Type, mut place: Place<'_>) -> String {
        match (written, place.reader) {
            (Type::Option(_), _) => {}
            (_, Some(Type::Option(inner))) => {
                place = Place { reader: Some(inner), is_direct: false, ..place };
            }
            _ => {}
        }
        let kind = std::mem::discriminant::<Type>;
        let is_unwrapped =
            matches!(written, Type::Option(_)) && !matches!(place.reader, Some(Type::List(_)));
        if place.reader.is_some_and(|reader| kind(reader) != kind(written)) && !is_unwrapped {
            self.note("Unconvertible", place.members);
            place.reader = None;
        }
        self.cover(place, 1);
        match written {
            Type::Unit => String::new(),
            Type::Number(number) => self.number(*number, place),
            Type::Text => format!("String::from(\"t{}\")", self.leaf()),
            Type::Flag => self.random.one_in(4).to_string(),
            Type::Currency => "Currency(String::from(\"CHF\"))".to_owned(),
            Type::Cents => format!("Cents({})", self.leaf()),
            Type::Option(inner) => self.option(inner, place),
            Type::List(inner) | Type::Map(inner) => self.collection(written, inner, place),
            Type::Tuple(first, second) => format!("({})", self.elements(first, second, place)),
            Type::Named(definition) if definition.is_enum => self.variant(definition, place),
            Type::Named(definition) => {
                format!("T{} {}", definition.id, self.fields(definition, place))
            }
        }
    }

    fn number(&mut self, number: Number, place: Place<'_>) -> String {
        let value = match self.random.below(10) {
            0 if number.min < 0 => number.min + self.leaf(),
            1 => number.max - self.leaf(),
            _ => self.leaf(),
        };
        if matches!(place.reader, Some(Type::Number(to)) if !(to.min..=to.max).contains(&value)) {
            self.note("Unconvertible", place.members);
        }
        format!("{value}{}", number.name)
    }

    fn option(&mut self, inner: &Type, place: Place<'_>) -> String {
        let is_required = place.reader.is_some_and(|reader| !matches!(reader, Type::Option(_)));
        if self.random.below(5) < 2 {
            if is_required {
                self.note("Unconvertible", place.members);
            }
            return "None".to_owned();
        }
        let reader = if is_required { place.reader } else { place.inside().reader };
        format!("Some({})", self.value(inner, Place { reader, ..place.inside() }))
    }

    fn collection(&mut self, collection: &Type, inner: &Type, place: Place<'_>) -> String {
        let is_map = matches!(collection, Type::Map(_));
        let mut items = Vec::new();
        let length = self.random.pick(&[0, 0, 1, 1, 1, 1, 1, 1, 2]);
        self.cover(place, length.min(1));
        for _ in 0..length {
            let item = self.value(inner, place.inside());
            items.push(if is_map { format!("({}, {item})", self.leaf()) } else { item });
        }
        format!("{}::from([{}])", if is_map { "BTreeMap" } else { "Vec" }, items.join(", "))
    }

    fn elements(&mut self, first: &Type, second: &Type, place: Place<'_>) -> String {
        if *first == Type::Currency {
            let is_changed = place.inside().reader.is_some_and(|reader| reader != second);
            self.note(if is_changed { "ChangedOpaque" } else { "Opaque" }, place.members);
        }
        let first = self.value(first, Place { reader: None, ..place });
        format!("{first}, {}", self.value(second, place.inside()))
    }

    fn fields(&mut self, written: &Definition, place: Place<'_>) -> String {
        let reader = place.definition();
        if let Some(reader) = reader {
            self.compare_fields(written, reader, place.is_direct);
        }
        let mut fields = Vec::new();
        for field in &written.members {
            let counterpart = reader.and_then(|it| it.members.iter().find(|it| it.id == field.id));
            let members = [Some(field), counterpart];
            let inner = Place { reader: counterpart.map(|it| &it.content), members, ..place };
            let value = match field.role {
                Role::Skipped | Role::ReadOnly => "0".to_owned(),
                _ => self.value(&field.content, inner),
            };
            let is_miswritten = match field.role {
                Role::Plain | Role::Skipped => false,
                Role::OmittedIfNone => value == "None",
                Role::WrittenSigned | Role::WriteOnly | Role::ReadOnly => true,
            };
            if is_miswritten {
                self.note("Miswritten", members);
            }
            fields.push(format!("{}: {value}", field.name));
        }
        format!("{{ {} }}", fields.join(", "))
    }

    fn compare_fields(&mut self, written: &Definition, reader: &Definition, is_direct: bool) {
        let unknown = unmatched(written, reader);
        let missing = unmatched(reader, written);
        for field in &unknown {
            let is_ignored = self.ignored.iter().any(|path| path.ends_with(&field.name));
            let kind = match (is_ignored, missing.is_empty(), is_direct) {
                (true, ..) => "IgnoredField",
                (false, false, _) => "Unconvertible",
                (false, true, true) => "UnknownField",
                (false, true, false) => "UnknownFieldInContainer",
            };
            self.note(kind, [Some(field), None]);
            for other in &missing {
                self.note("Replaced", [Some(field), Some(other)]);
            }
        }
        for field in missing {
            let is_optional = field.has_default || matches!(field.content, Type::Option(_));
            let kind = match (is_optional, is_direct) {
                (false, _) => "Unconvertible",
                (true, true) => "AddedField",
                (true, false) => "AddedFieldInContainer",
            };
            self.note(kind, [None, Some(field)]);
        }
    }

    fn variant(&mut self, written: &Definition, place: Place<'_>) -> String {
        let variants: Vec<_> = written.members.iter().filter(|it| it.is_read()).collect();
        let variant = self.random.pick(&variants);
        self.features.insert(variant.name.clone());
        if written.is_after_skipped(variant.id) {
            self.note("Miswritten", [Some(variant), place.members[0]]);
        }
        let counterpart = place.definition().and_then(|reader| self.match_variant(variant, reader));
        let reader = counterpart.map(|it| &it.content);
        let inner = Place { reader, members: [Some(variant), counterpart], is_direct: false };
        let content = match (&variant.content, inline_fields(variant)) {
            (_, Some(fields)) => self.fields(fields, inner.without_option()),
            (Type::Unit, _) => String::new(),
            (Type::Tuple(first, second), _) => format!("({})", self.elements(first, second, inner)),
            (content, _) => format!("({})", self.value(content, inner)),
        };
        format!("T{}::{}{content}", written.id, variant.name)
    }

    fn match_variant<'r>(
        &mut self,
        variant: &Member,
        reader: &'r Definition,
    ) -> Option<&'r Member> {
        let named = reader.members.iter().filter(|other| other.shares_name_with(variant));
        if named.count() != 1 {
            self.note("Unconvertible", [Some(variant), None]);
            self.note("Replaced", [Some(variant), None]);
        }
        let is_same =
            |other: &&Member| other.id == variant.id || other.absorbed == Some(variant.id);
        let counterpart = reader.members.iter().find(is_same)?;
        if let Some(absorbed) = counterpart.absorbed {
            let kind = if absorbed == variant.id { "AbsorbedVariant" } else { "AbsorbingVariant" };
            self.note(kind, [Some(variant), Some(counterpart)]);
        }
        // A conversion writes the value with the reader's type.
        if reader.is_after_skipped(counterpart.id) {
            self.note("Miswritten", [Some(variant), Some(counterpart)]);
        }
        Some(counterpart)
    }

    fn cover(&mut self, place: Place<'_>, length: usize) {
        self.features.extend(place.members[0].map(|member| format!("{} {length}", member.name)));
    }

    fn note(&mut self, kind: &str, members: [Option<&Member>; 2]) {
        let members = || members.into_iter().flatten();
        let id = members().next().map_or(0, |member| member.id);
        let names: Vec<_> = members().flat_map(Member::names).collect();
        self.obstacles
            .push(format!("Obstacle {{ kind: Kind::{kind}, id: {id}, names: &{names:?} }}"));
    }

    /// Returns a number that no other leaf of the sample has, and that fits into every type.
    fn leaf(&mut self) -> i128 {
        self.last_leaf += 1;
        self.last_leaf
    }
}

impl<'a> Place<'a> {
    fn inside(self) -> Self {
        let reader = match self.reader {
            Some(Type::Option(it) | Type::List(it) | Type::Map(it) | Type::Tuple(_, it)) => {
                Some(&**it)
            }
            _ => None,
        };
        Self { reader, is_direct: false, ..self }
    }

    fn without_option(self) -> Self {
        if matches!(self.reader, Some(Type::Option(_))) { self.inside() } else { self }
    }

    fn definition(self) -> Option<&'a Definition> {
        match self.reader {
            Some(Type::Named(definition)) => Some(definition),
            _ => None,
        }
    }
}

/// Returns the fields of `own` that share no name with a field of `other`.
fn unmatched<'a>(own: &'a Definition, other: &Definition) -> Vec<&'a Member> {
    let is_matched = |field: &Member| other.members.iter().any(|it| it.shares_name_with(field));
    own.members.iter().filter(|field| field.is_read() && !is_matched(field)).collect()
}

const SAMPLES: usize = 5;
const CANDIDATES: usize = 8 * SAMPLES;
