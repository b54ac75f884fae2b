//! The generator's description of a type.

/// The permanent identity of a type, field or variant. A rename keeps the identity.
pub(crate) type Id = usize;

#[derive(Clone, PartialEq)]
pub(crate) enum Type {
    /// The content of a unit variant.
    Unit,
    Number(Number),
    Text,
    Flag,
    /// A validated text, which rejects every sample of the tracer.
    Currency,
    /// A number that is written as a `u64`, and converted from a `u32` when it is read.
    Cents,
    Option(Box<Type>),
    List(Box<Type>),
    Map(Box<Type>),
    Tuple(Box<Type>, Box<Type>),
    Named(Definition),
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Number {
    pub(crate) name: &'static str,
    /// The range in which the type holds every integer.
    pub(crate) min: i128,
    pub(crate) max: i128,
}

pub(crate) const U64: Number = Number { name: "u64", min: 0, max: (1 << 64) - 1 };
pub(crate) const I64: Number = Number { name: "i64", min: -(1 << 63), max: (1 << 63) - 1 };
pub(crate) const NUMBERS: [Number; 8] = [
    Number { name: "u8", min: 0, max: 255 },
    Number { name: "u16", min: 0, max: 65_535 },
    Number { name: "u32", min: 0, max: (1 << 32) - 1 },
    U64,
    Number { name: "i8", min: -128, max: 127 },
    Number { name: "i32", min: -(1 << 31), max: (1 << 31) - 1 },
    I64,
    Number { name: "f64", min: -(1 << 53), max: 1 << 53 },
];

/// A struct or an enum.
#[derive(Clone, PartialEq)]
pub(crate) struct Definition {
    pub(crate) id: Id,
    pub(crate) is_enum: bool,
    /// The arguments of the type's serde attribute.
    pub(crate) attribute: &'static str,
    pub(crate) members: Vec<Member>,
}

/// A field or a variant.
#[derive(Clone, PartialEq)]
pub(crate) struct Member {
    pub(crate) id: Id,
    pub(crate) name: String,
    pub(crate) alias: Option<String>,
    /// The variant that was merged into this variant.
    pub(crate) absorbed: Option<Id>,
    pub(crate) content: Type,
    pub(crate) has_default: bool,
    pub(crate) role: Role,
}

/// The way in which serde treats a member.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Plain,
    Skipped,
    OmittedIfNone,
    /// A `u64` that is written as an `i64`.
    WrittenSigned,
    WriteOnly,
    ReadOnly,
}

impl Type {
    /// Returns the type inside all containers. For a tuple, that is the last element.
    pub(crate) fn innermost(&mut self) -> &mut Self {
        match self {
            Self::Option(inner) | Self::List(inner) | Self::Map(inner) | Self::Tuple(_, inner) => {
                inner.innermost()
            }
            other => other,
        }
    }

    /// Returns the IDs of the structs and enums in this type.
    pub(crate) fn ids(&mut self) -> Vec<Id> {
        let Self::Named(definition) = self.innermost() else { return Vec::new() };
        let mut ids = vec![definition.id];
        ids.extend(definition.members.iter_mut().flat_map(|member| member.content.ids()));
        ids
    }

    /// Returns a struct or an enum, and the names of the members that lead to it.
    pub(crate) fn find(&mut self, id: Id) -> Option<(&mut Definition, Vec<String>)> {
        let Self::Named(definition) = self.innermost() else { return None };
        if definition.id == id {
            return Some((definition, Vec::new()));
        }
        definition.members.iter_mut().find_map(|member| {
            let (found, mut path) = member.content.find(id)?;
            path.insert(0, member.name.clone());
            Some((found, path))
        })
    }

    pub(crate) fn is_leaf(&self) -> bool {
        matches!(self, Self::Number(_) | Self::Text | Self::Flag)
    }
}

impl Definition {
    /// Returns whether a skipped variant precedes the variant, which serde then writes with
    /// another index than it reads.
    pub(crate) fn is_after_skipped(&self, id: Id) -> bool {
        let mut earlier = self.members.iter().take_while(|member| member.id != id);
        earlier.any(|member| member.role == Role::Skipped)
    }
}

impl Member {
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.alias)
    }

    pub(crate) fn shares_name_with(&self, other: &Self) -> bool {
        self.names().any(|name| other.names().any(|other| name == other))
    }

    /// Returns whether the type's `Deserialize` knows the member.
    pub(crate) fn is_read(&self) -> bool {
        !matches!(self.role, Role::Skipped | Role::WriteOnly)
    }
}
