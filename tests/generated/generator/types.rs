//! Random types, and the serde attributes that make writing and reading disagree.

use crate::model::{Definition, Id, Member, NUMBERS, Role, Type, U64};
use crate::random::Random;

/// A property that both types of a pair have.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Quirk {
    SkippedVariant,
    OmittedField,
    ValidatedElement,
    OneSidedSerializer,
    OneWayFields,
    /// Two enums with the same names, of which only the second has a skipped variant.
    Namesakes,
    SkippedField,
}

pub(crate) const QUIRKS: [Quirk; 7] = [
    Quirk::SkippedVariant,
    Quirk::OmittedField,
    Quirk::ValidatedElement,
    Quirk::OneSidedSerializer,
    Quirk::OneWayFields,
    Quirk::Namesakes,
    Quirk::SkippedField,
];

/// The source of the types, identities and names of one pair.
pub(crate) struct Maker {
    pub(crate) random: Random,
    pair: usize,
    last_id: Id,
}

impl Maker {
    pub(crate) fn new(pair: usize) -> Self {
        Self { random: Random(pair as u64), pair, last_id: 0 }
    }

    pub(crate) fn root(&mut self) -> Definition {
        let is_enum = self.random.one_in(4);
        self.definition(is_enum, 0)
    }

    /// Returns a name that no other name of any pair contains, so that an error's text identifies
    /// the member, and so that all pairs can share one `ignore` list.
    pub(crate) fn name(&mut self, is_variant: bool) -> String {
        let id = self.id();
        format!("{}{}n{id:03}", if is_variant { "V" } else { "f" }, self.pair)
    }

    pub(crate) fn member(&mut self, is_variant: bool, content: Type) -> Member {
        let name = self.name(is_variant);
        let role = Role::Plain;
        let id = self.last_id;
        Member { id, name, alias: None, absorbed: None, content, has_default: false, role }
    }

    pub(crate) fn leaf(&mut self) -> Type {
        match self.random.below(6) {
            0 => Type::Text,
            1 => Type::Flag,
            _ => Type::Number(self.random.pick(&NUMBERS)),
        }
    }

    /// Adds the members of a quirk to the root.
    pub(crate) fn add_quirk(&mut self, root: &mut Definition, quirk: Quirk) {
        let fields = self.fields_with(quirk);
        let position = self.random.below(root.members.len() + 1);
        if root.is_enum {
            let id = self.id();
            let content = Definition { id, is_enum: false, attribute: "", members: fields };
            root.members.insert(position, self.member(true, Type::Named(content)));
        } else {
            root.members.splice(position..position, fields);
        }
    }

    fn fields_with(&mut self, quirk: Quirk) -> Vec<Member> {
        let number = Type::Number(U64);
        let fields = match quirk {
            Quirk::SkippedVariant => {
                vec![(Role::Plain, Type::Named(self.uniform_enum("", Role::Skipped)))]
            }
            Quirk::OmittedField => {
                // The bytes of a list with one item are also those of a text and an empty list.
                let item = Type::Tuple(Box::new(Type::Text), Box::new(Type::Flag));
                let text = Type::Option(Box::new(Type::Text));
                vec![(Role::OmittedIfNone, text), (Role::Plain, Type::List(Box::new(item)))]
            }
            Quirk::ValidatedElement => {
                vec![(Role::Plain, Type::Tuple(Box::new(Type::Currency), Box::new(number)))]
            }
            Quirk::OneSidedSerializer => vec![(Role::WrittenSigned, number)],
            Quirk::OneWayFields => {
                vec![(Role::WriteOnly, number.clone()), (Role::ReadOnly, number)]
            }
            Quirk::Namesakes => self.namesakes().map(|content| (Role::Plain, content)).into(),
            Quirk::SkippedField => vec![(Role::Skipped, number)],
        };
        let field = |(role, content)| Member { role, ..self.member(false, content) };
        fields.into_iter().map(field).collect()
    }

    fn namesakes(&mut self) -> [Type; 2] {
        let plain = self.uniform_enum(NAMESAKE, Role::Plain);
        let mut skipping = self.uniform_enum(NAMESAKE, Role::Skipped);
        for (variant, other) in skipping.members.iter_mut().zip(&plain.members) {
            variant.name.clone_from(&other.name);
        }
        [plain, skipping].map(Type::Named)
    }

    /// Returns an enum whose variants all have the same content, and whose second variant has the
    /// given role.
    fn uniform_enum(&mut self, attribute: &'static str, second: Role) -> Definition {
        let content = if self.random.one_in(2) { Type::Unit } else { self.leaf() };
        let roles = [Role::Plain, second, Role::Plain, Role::Plain];
        let members = roles.map(|role| Member { role, ..self.member(true, content.clone()) });
        Definition { id: self.id(), is_enum: true, attribute, members: members.into() }
    }

    fn definition(&mut self, is_enum: bool, depth: usize) -> Definition {
        let count = 2 + self.random.below(2);
        // Each nested type costs compile time, so a type has at most one.
        let has_nested = depth == 0 || depth == 1 && self.random.one_in(3);
        let nested = has_nested.then(|| self.random.below(count));
        let mut members = Vec::new();
        for position in 0..count {
            let content = if nested == Some(position) {
                let is_enum = self.random.below(5) < 2;
                Type::Named(self.definition(is_enum, depth + 1))
            } else if self.random.one_in(12) {
                Type::Cents
            } else {
                self.leaf()
            };
            let is_unit = is_enum && nested != Some(position) && self.random.one_in(2);
            let content = if is_unit { Type::Unit } else { self.contained(content) };
            let mut member = self.member(is_enum, content);
            member.has_default = !is_enum && member.content.is_leaf() && self.random.one_in(2);
            member.alias = self.random.one_in(10).then(|| self.name(is_enum));
            members.push(member);
        }
        let attribute = self.random.pick(&["", "", "", "", NAMESAKE, WRITTEN_IN_CAPITALS]);
        Definition { id: self.id(), is_enum, attribute, members }
    }

    fn contained(&mut self, content: Type) -> Type {
        match self.random.below(10) {
            0 => Type::Option(Box::new(content)),
            1 => Type::List(Box::new(content)),
            2 => Type::Map(Box::new(content)),
            3 => Type::Tuple(Box::new(self.leaf()), Box::new(content)),
            _ => content,
        }
    }

    fn id(&mut self) -> Id {
        self.last_id += 1;
        self.last_id
    }
}

const NAMESAKE: &str = r#"rename = "Status""#;
const WRITTEN_IN_CAPITALS: &str = r#"rename_all(serialize = "UPPERCASE")"#;
