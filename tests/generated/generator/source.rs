//! The Rust source of the pairs: types with serde's derives, their meanings, and samples.

use crate::edits::Pair;
use crate::model::{Definition, Member, Role, Type};
use crate::samples::samples;

/// Returns a module for each pair, the list of the pairs, and the paths of all ignored fields.
pub(crate) fn of_pairs(pairs: &[Pair]) -> String {
    let modules: String = pairs.iter().map(of_pair).collect();
    let list = join(pairs, |pair| format!("{0} => pair{0}", pair.number));
    let ignored = join(pairs.iter().flat_map(|pair| &pair.ignored), |path| format!("{path:?}"));
    format!(
        "{modules}\npairs!({list});\n\
         macro_rules! with_ignored {{ ($then:ident) => {{ $then!({ignored}); }} }}\n\
         pub(crate) use with_ignored;\n"
    )
}

/// Returns the fields of a variant that is declared as a struct variant.
pub(crate) fn inline_fields(variant: &Member) -> Option<&Definition> {
    match &variant.content {
        Type::Named(fields) if !fields.is_enum && fields.id % 2 == 0 => Some(fields),
        _ => None,
    }
}

fn of_pair(pair: &Pair) -> String {
    let Pair { number, old, new, ignored, quirk, edits } = pair;
    let old_module = module("old", *number, [old, new], ignored);
    let new_module = if old == new {
        "pub(super) use self::old as new;\n".to_owned()
    } else {
        module("new", *number, [new, old], &[])
    };
    let summary = format!("quirk {quirk:?}, edits {edits:?}");
    format!(
        "mod pair{number} {{\npub(super) const SUMMARY: &str = {summary:?};\n\
         pub(super) const IS_EDITED: bool = {};\n{old_module}{new_module}}}\n",
        old != new
    )
}

/// Returns the module of a writer's type. `ignored` is the reader's list.
fn module(name: &str, pair: usize, [writer, reader]: [&Type; 2], ignored: &[String]) -> String {
    let mut items = Items::default();
    let root = items.name(writer);
    let Items { declarations, meanings } = items;
    let samples = samples(pair, [writer, reader], ignored).join(", ");
    format!(
        "pub(super) mod {name} {{\nuse super::super::*;\n\
         pub(crate) type Root = {root};\npub(crate) const SOURCE: &str = {:?};\n\
         {declarations}{meanings}\
         pub(crate) fn blank() -> Value {{ Value::new({}) }}\n\
         pub(crate) fn samples() -> Vec<Sample> {{ vec![{samples}] }}\n}}\n",
        declarations.replace(DERIVE, "").replace("pub(crate) ", ""),
        blank(writer),
    )
}

#[derive(Default)]
struct Items {
    declarations: String,
    meanings: String,
}

impl Items {
    /// Returns the name of a type, and declares the structs and enums in it.
    fn name(&mut self, named: &Type) -> String {
        match named {
            Type::Unit => "()".to_owned(),
            Type::Number(number) => number.name.to_owned(),
            Type::Text => "String".to_owned(),
            Type::Flag => "bool".to_owned(),
            Type::Currency => "Currency".to_owned(),
            Type::Cents => "Cents".to_owned(),
            Type::Option(inner) => format!("Option<{}>", self.name(inner)),
            Type::List(inner) => format!("Vec<{}>", self.name(inner)),
            Type::Map(inner) => format!("BTreeMap<u16, {}>", self.name(inner)),
            Type::Tuple(first, second) => format!("({}, {})", self.name(first), self.name(second)),
            Type::Named(definition) => self.declare(definition),
        }
    }

    fn declare(&mut self, definition: &Definition) -> String {
        let name = format!("T{}", definition.id);
        let members = &definition.members;
        let (keyword, body, arms) = if definition.is_enum {
            ("enum", join(members, |variant| self.variant(variant)), join(members, variant_arm))
        } else {
            let (pattern, meaning) = fields_meaning(definition);
            ("struct", self.fields(definition), format!("Self {pattern} => {meaning}"))
        };
        let attribute = attribute(&[definition.attribute]);
        self.declarations +=
            &format!("{DERIVE}{attribute}pub(crate) {keyword} {name} {{ {body} }}\n");
        self.meanings += &format!(
            "impl Meaningful for {name} {{ \
             fn meaning(&self) -> Meaning {{ match self {{ {arms} }} }} }}\n"
        );
        name
    }

    fn fields(&mut self, definition: &Definition) -> String {
        join(&definition.members, |field| {
            format!("{}{}: {}", member_attribute(field), field.name, self.name(&field.content))
        })
    }

    fn variant(&mut self, variant: &Member) -> String {
        let content = match (&variant.content, inline_fields(variant)) {
            (_, Some(fields)) => format!(" {{ {} }}", self.fields(fields)),
            (Type::Unit, _) => String::new(),
            (tuple @ Type::Tuple(..), _) => self.name(tuple),
            (content, _) => format!("({})", self.name(content)),
        };
        format!("{}{}{content}", member_attribute(variant), variant.name)
    }
}

/// Returns a pattern that binds the fields, and the expression of their meaning. A field that serde
/// never reads has no meaning.
fn fields_meaning(definition: &Definition) -> (String, String) {
    let fields = || definition.members.iter().filter(|field| field.is_read());
    let names: String = fields().map(|field| field.name.clone() + ", ").collect();
    let meanings = join(fields(), |field| format!("({}, {})", field.id, field.name));
    (format!("{{ {names}.. }}"), format!("Meaning::fields(&[{meanings}])"))
}

fn variant_arm(variant: &Member) -> String {
    let (pattern, content) = match (&variant.content, inline_fields(variant)) {
        (_, Some(fields)) => fields_meaning(fields),
        (Type::Unit, _) => (String::new(), "Meaning::Nothing".to_owned()),
        (Type::Tuple(..), _) => ("(a, b)".to_owned(), "Meaning::list(&[a, b])".to_owned()),
        _ => ("(content)".to_owned(), "content.meaning()".to_owned()),
    };
    let Member { id, name, absorbed, .. } = variant;
    format!("Self::{name} {pattern} => Meaning::variant({id}, {absorbed:?}, {content})")
}

fn member_attribute(member: &Member) -> String {
    let role = match member.role {
        Role::Plain => "",
        Role::Skipped => "skip",
        Role::OmittedIfNone => r#"default, skip_serializing_if = "Option::is_none""#,
        Role::WrittenSigned => r#"serialize_with = "signed""#,
        Role::WriteOnly => "skip_deserializing",
        Role::ReadOnly => "skip_serializing",
    };
    let alias = member.alias.as_ref().map(|alias| format!("alias = {alias:?}"));
    attribute(&[role, &alias.unwrap_or_default(), if member.has_default { "default" } else { "" }])
}

fn attribute(arguments: &[&str]) -> String {
    let list = join(arguments.iter().filter(|it| !it.is_empty()), |it| (*it).to_owned());
    if list.is_empty() { list } else { format!("#[serde({list})] ") }
}

/// Returns the expression of an entity's initial state, which avoids the effects of the quirks.
fn blank(of: &Type) -> String {
    let fields = |definition: &Definition| {
        let field = |field: &Member| match field.role {
            Role::OmittedIfNone => format!("{}: Some(String::new())", field.name),
            _ => format!("{}: {}", field.name, blank(&field.content)),
        };
        format!("{{ {} }}", join(&definition.members, field))
    };
    match of {
        Type::Unit => String::new(),
        Type::Currency => "Currency(String::from(\"SEK\"))".to_owned(),
        Type::Cents => "Cents(0)".to_owned(),
        Type::Tuple(first, second) => format!("({}, {})", blank(first), blank(second)),
        Type::Named(definition) if definition.is_enum => {
            let variant = &definition.members[0];
            let content = match (&variant.content, inline_fields(variant)) {
                (_, Some(inline)) => fields(inline),
                (content @ (Type::Unit | Type::Tuple(..)), _) => blank(content),
                (content, _) => format!("({})", blank(content)),
            };
            format!("T{}::{}{content}", definition.id, variant.name)
        }
        Type::Named(definition) => format!("T{} {}", definition.id, fields(definition)),
        _ => "Default::default()".to_owned(),
    }
}

fn join<T>(items: impl IntoIterator<Item = T>, text: impl FnMut(T) -> String) -> String {
    items.into_iter().map(text).collect::<Vec<_>>().join(", ")
}

const DERIVE: &str = "#[derive(Serialize, Deserialize)] ";
