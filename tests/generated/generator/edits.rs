//! The edits that turn the old type of a pair into the new type.

use crate::model::{Definition, I64, Id, Member, NUMBERS, Role, Type};
use crate::types::{Maker, QUIRKS, Quirk};

pub(crate) struct Pair {
    pub(crate) number: usize,
    pub(crate) old: Type,
    pub(crate) new: Type,
    /// The paths of the removed fields that the new build lists in `ignore`.
    pub(crate) ignored: Vec<String>,
    pub(crate) quirk: Option<Quirk>,
    pub(crate) edits: Vec<Edit>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Edit {
    Reorder,
    AddField,
    /// Gives the position of a field or variant to another one.
    Replace,
    AddVariant,
    ChangeNumber,
    RenameWithAlias,
    RemoveIgnoredField,
    /// Removes a variant, and makes its name an alias of another variant.
    MergeVariants,
    Rename,
    MakeOptional,
    ChangeKind,
    Remove,
    AddRequiredField,
}

const EDITS: [Edit; 13] = [
    Edit::Reorder,
    Edit::AddField,
    Edit::Replace,
    Edit::AddVariant,
    Edit::ChangeNumber,
    Edit::RenameWithAlias,
    Edit::RemoveIgnoredField,
    Edit::MergeVariants,
    Edit::Rename,
    Edit::MakeOptional,
    Edit::ChangeKind,
    Edit::Remove,
    Edit::AddRequiredField,
];

struct Editor {
    maker: Maker,
    /// The members that an edit has changed or added, which no further edit changes.
    edited: Vec<Id>,
    ignored: Vec<String>,
}

impl Pair {
    /// Generates a pair. The quirk and the first edit take turns, so that few pairs cover them all.
    pub(crate) fn generate(number: usize) -> Self {
        let mut maker = Maker::new(number);
        let mut root = maker.root();
        let quirk = (number % 2 == 1).then(|| QUIRKS[number / 2 % QUIRKS.len()]);
        if let Some(quirk) = quirk {
            maker.add_quirk(&mut root, quirk);
        }
        let old = Type::Named(root);
        let mut new = old.clone();
        let mut edits = Vec::new();
        let counts: &[usize] = if quirk.is_some() { &[0, 0, 1, 2] } else { &[1, 1, 2, 3] };
        let drawn = maker.random.pick(counts);
        // The first pairs show each edit and each quirk alone.
        let is_basic = number < 2 * if quirk.is_some() { QUIRKS.len() } else { EDITS.len() };
        let count = if is_basic { usize::from(quirk.is_none()) } else { drawn };
        let mut editor = Editor { maker, edited: Vec::new(), ignored: Vec::new() };
        if number / 2 / QUIRKS.len() % 2 == 0 && change_validated_tuple(&mut new) {
            edits.push(Edit::ChangeNumber);
        }
        let mut edit = EDITS[number / 2 % EDITS.len()];
        while edits.len() < count {
            if (0..ATTEMPTS).any(|_| editor.try_edit(&mut new, edit).is_some()) {
                edits.push(edit);
            }
            edit = editor.maker.random.pick(&EDITS);
        }
        Self { number, old, new, ignored: editor.ignored, quirk, edits }
    }
}

/// Makes the number after a validated element signed. Returns whether the type has such a number.
fn change_validated_tuple(changed: &mut Type) -> bool {
    match changed {
        Type::Tuple(first, second) if **first == Type::Currency => {
            **second = Type::Number(I64);
            true
        }
        Type::Named(definition) => {
            definition.members.iter_mut().any(|member| change_validated_tuple(&mut member.content))
        }
        _ => false,
    }
}

impl Editor {
    /// Applies an edit at a random member. Returns `None` if the edit does not apply there.
    fn try_edit(&mut self, root: &mut Type, edit: Edit) -> Option<()> {
        let (definition, path) = {
            let id = self.maker.random.pick(&root.ids());
            root.find(id)?
        };
        let position = self.maker.random.below(definition.members.len());
        let member = &definition.members[position];
        let id = member.id;
        if member.role != Role::Plain || self.edited.contains(&id) {
            return None;
        }
        // An enum with a skipped variant keeps its first variant, for an entity's initial state.
        let has_skipped = definition.members.iter().any(|member| member.role == Role::Skipped);
        let is_outermost = position == 0 || position + 1 == definition.members.len();
        if definition.is_enum && has_skipped && is_outermost {
            return None;
        }
        if edit == Edit::RemoveIgnoredField {
            let name = member.name.clone();
            (!definition.is_enum).then(|| remove(definition, position))??;
            self.ignored.push([path, vec![name]].concat().join("."));
        } else {
            self.edit_members(definition, position, edit)?;
        }
        self.edited.push(id);
        Some(())
    }

    fn edit_members(&mut self, owner: &mut Definition, position: usize, edit: Edit) -> Option<()> {
        let is_enum = owner.is_enum;
        let next = (position + 1) % owner.members.len();
        match edit {
            Edit::Reorder if next != position => owner.members.swap(position, next),
            Edit::AddField | Edit::AddRequiredField | Edit::AddVariant
                if is_enum == (edit == Edit::AddVariant) =>
            {
                let content = self.maker.leaf();
                let added = self.add(is_enum, content, edit == Edit::AddField);
                owner.members.insert(self.maker.random.below(owner.members.len() + 1), added);
            }
            Edit::Remove => drop(remove(owner, position)?),
            Edit::MergeVariants if is_enum && next != position => {
                let target = &owner.members[next];
                let is_free = target.alias.is_none() && !self.edited.contains(&target.id);
                let is_alike = target.content == owner.members[position].content;
                let id =
                    (is_free && is_alike && target.role == Role::Plain).then_some(target.id)?;
                let merged = remove(owner, position)?;
                let target = owner.members.iter_mut().find(|member| member.id == id)?;
                target.alias = Some(merged.name);
                target.absorbed = Some(merged.id);
                self.edited.push(id);
            }
            _ => self.edit_member(&mut owner.members[position], is_enum, edit)?,
        }
        Some(())
    }

    fn edit_member(&mut self, member: &mut Member, is_variant: bool, edit: Edit) -> Option<()> {
        let content = member.content.clone();
        match edit {
            Edit::Replace if content.is_leaf() || content == Type::Unit => {
                *member = self.add(is_variant, content, !is_variant);
            }
            Edit::Rename | Edit::RenameWithAlias => {
                let old = std::mem::replace(&mut member.name, self.maker.name(is_variant));
                member.alias = (edit == Edit::RenameWithAlias).then_some(old);
            }
            Edit::MakeOptional if content.is_leaf() || matches!(content, Type::Named(_)) => {
                member.content = Type::Option(Box::new(content));
            }
            Edit::ChangeNumber => {
                let other = Type::Number(self.maker.random.pick(&NUMBERS));
                let leaf = member.content.innermost();
                (matches!(leaf, Type::Number(_)) && *leaf != other).then(|| *leaf = other)?;
            }
            Edit::ChangeKind => {
                member.content = match content {
                    Type::Number(_) => Type::Text,
                    Type::Text => Type::Number(I64),
                    Type::Option(inner) => Type::List(inner),
                    _ => return None,
                };
            }
            _ => return None,
        }
        Some(())
    }

    fn add(&mut self, is_variant: bool, content: Type, has_default: bool) -> Member {
        let member = Member { has_default, ..self.maker.member(is_variant, content) };
        self.edited.push(member.id);
        member
    }
}

/// Removes a member, unless it is the last plain member.
fn remove(owner: &mut Definition, position: usize) -> Option<Member> {
    let plain = owner.members.iter().filter(|member| member.role == Role::Plain).count();
    (plain > 1).then(|| owner.members.remove(position))
}

/// The number of random members at which an edit is tried, before another edit is drawn.
const ATTEMPTS: usize = 30;
