//! Generates `docs/reference/settings.md`: names and values come from the serialized presets, and
//! descriptions from the doc comments.

use std::fs;

use serde_json::Value;
use tellwire::Settings;
use tellwire::membership::ClusterSettings;
use tellwire::settings::Preset;

use crate::generated;

#[test]
fn settings_reference_is_current() {
    let presets = [Preset::Lan, Preset::Local, Preset::Wan];
    let node = presets.map(|preset| serde_json::to_value(Settings::from(preset)).unwrap());
    let cluster =
        presets.map(|preset| serde_json::to_value(ClusterSettings::from(preset)).unwrap());
    let sources = Sources::read();
    let page = [
        sources.section("## Node settings", "Settings", "", node.each_ref()),
        sources.section("## Cluster settings", "ClusterSettings", "", cluster.each_ref()),
    ];
    let path = crate::repository().join("docs/reference/settings.md");
    generated::check_or_update(&path, &page.concat());
}

/// The values of a setting, or of a group of settings, in the presets `lan`, `local` and `wan`.
type Presets<'a> = [&'a Value; 3];

/// The source text of the files that define settings.
struct Sources(String);

/// A struct or an enum.
struct Definition {
    docs: String,
    members: Vec<Member>,
}

/// A field or a variant.
struct Member {
    name: String,
    /// The type of a field, or the content of a tuple variant.
    type_name: String,
    docs: String,
}

impl Sources {
    fn read() -> Self {
        let root = crate::repository().join("proto/src");
        Self(FILES.iter().map(|file| fs::read_to_string(root.join(file)).unwrap()).collect())
    }

    /// Renders a struct: a table of its settings, then a section for each nested struct.
    fn section(&self, heading: &str, type_name: &str, prefix: &str, values: Presets<'_>) -> String {
        let definition = self.find("struct", type_name).unwrap();
        assert_eq!(definition.members.len(), values[0].as_object().unwrap().len(), "{type_name}");
        let mut rows = String::new();
        let mut choices = String::new();
        let mut groups = String::new();
        for field in &definition.members {
            let path = format!("{prefix}{}", field.name);
            let values = values.map(|group| &group[&field.name]);
            groups += &self.group(&field.type_name, &path, values);
            if self.find("struct", &field.type_name).is_some() {
                continue;
            }
            rows += &row(&path, &field.docs, values);
            let Some(choice) = self.find("enum", &field.type_name) else { continue };
            choices += &format!("| Value of `{path}` | Meaning |\n|---|---|\n");
            for variant in &choice.members {
                let name = kebab_case(&variant.name);
                choices += &format!("| `{name}` | {} |\n", variant.docs);
                let values = values.map(|value| &value[&name]);
                groups += &self.group(&variant.type_name, &format!("{path}.{name}"), values);
            }
            choices.push('\n');
        }
        if !rows.is_empty() {
            rows = format!("| Setting | Default | Description |\n|---|---|---|\n{rows}\n");
        }
        format!("{heading}\n\n{}\n\n{rows}{choices}{groups}", generated::wrap(&definition.docs))
    }

    /// Renders the section of a nested struct, and nothing for any other type.
    fn group(&self, type_name: &str, path: &str, values: Presets<'_>) -> String {
        if self.find("struct", type_name).is_none() {
            return String::new();
        }
        self.section(&format!("### {path}"), type_name, &format!("{path}."), values)
    }

    /// Parses a definition, relying on rustfmt's layout.
    fn find(&self, keyword: &str, name: &str) -> Option<Definition> {
        let (before, rest) = self.0.split_once(&format!("\npub {keyword} {name} {{"))?;
        let mut docs: Vec<_> = before.lines().rev().take_while(|line| !line.is_empty()).collect();
        docs.reverse();
        let mut members = Vec::new();
        let mut comment = Vec::new();
        for line in rest.lines().take_while(|line| *line != "}") {
            let Some(line) = line.strip_prefix("    ") else { continue };
            if line.starts_with("///") {
                comment.push(line);
            } else if line.starts_with(char::is_alphabetic) {
                let mut words = line.trim_start_matches("pub ").split([':', ' ', ',', '(', ')']);
                let name = words.next().unwrap().to_owned();
                let type_name = words.find(|word| !word.is_empty()).unwrap_or_default().to_owned();
                members.push(Member { name, type_name, docs: plain_text(&comment) });
                comment.clear();
            }
        }
        Some(Definition { docs: plain_text(&docs), members })
    }
}

/// Renders a setting. The actual values replace the "Default:" sentence of the doc comment.
fn row(path: &str, docs: &str, [lan, local, wan]: Presets<'_>) -> String {
    let (description, rest) = docs.split_once(" Default: ").unwrap_or((docs, ""));
    let range = rest.find(" Range: ").map_or("", |start| &rest[start..]);
    let mut default =
        if lan == "" { "Empty".to_owned() } else { format!("`{}`", format_value(lan)) };
    for (preset, value) in [("local", local), ("wan", wan)] {
        if format_value(value) != format_value(lan) {
            default += &format!("<br>{preset}: `{}`", format_value(value));
        }
    }
    format!("| `{path}` | {default} | {description}{range} |\n")
}

/// Writes a value as it appears in an environment variable.
fn format_value(value: &Value) -> String {
    match (value, value.as_object().and_then(|map| map.iter().next())) {
        (Value::String(text), _) => text.clone(),
        (_, Some((variant, Value::Object(_)))) => variant.clone(),
        (_, Some((variant, content))) => format!("{variant}={}", format_value(content)),
        _ => value.to_string(),
    }
}

/// Joins the lines of a doc comment, and replaces each rustdoc link with its text.
fn plain_text(lines: &[&str]) -> String {
    let comment = lines.iter().filter_map(|line| line.strip_prefix("///"));
    let mut text = comment.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    while let Some(start) = text.find("`](") {
        let end = start + text[start..].find(')').unwrap();
        text.replace_range(start + 2..=end, "");
    }
    text.replace("[`", "`").replace("`]", "`")
}

fn kebab_case(variant: &str) -> String {
    let mut name = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

const FILES: &[&str] = &[
    "settings.rs",
    "membership/settings.rs",
    "membership/heartbeat.rs",
    "membership/detector.rs",
    "membership/failover.rs",
    "membership/leader.rs",
    "membership/downing/timer.rs",
];
