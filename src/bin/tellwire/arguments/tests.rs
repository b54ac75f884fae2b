//! Generates `docs/reference/command-line.md` from the help texts.

#[path = "../../../../tests/common/generated.rs"]
mod generated;

use std::time::Duration;

use clap::{Arg, Command, CommandFactory, Parser};

use super::{Arguments, EXIT_CODES};

#[test]
fn wait_takes_seconds_or_a_duration() {
    let wait = |text| {
        let arguments = Arguments::try_parse_from(["tellwire", "members", "--wait", text]);
        arguments.ok().map(|arguments| arguments.options.wait)
    };
    for (text, millis) in
        [("5", 5_000), ("0.5", 500), ("2 s", 2_000), ("500ms", 500), ("1m", 60_000)]
    {
        assert_eq!(wait(text), Some(Duration::from_millis(millis)), "{text}");
    }
    assert_eq!(["", "soon", "nan", "5 potatoes"].map(wait), [None; 4]);
}

#[test]
fn command_line_reference_is_current() {
    let mut root = Arguments::command().name("tellwire").disable_help_subcommand(true);
    root.build();
    let mut page = String::from("## Global options\n\n");
    page += &table(root.get_arguments().filter(|argument| argument.is_global_set()));
    page += "## Exit codes\n\n| Code | Meaning |\n|---:|---|\n";
    for (code, meaning) in EXIT_CODES.lines().filter_map(|line| line.trim().split_once("  ")) {
        page += &format!("| {code} | {meaning} |\n");
    }
    page += "\n## Commands\n\n";
    page.extend(root.get_subcommands().map(section));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/command-line.md");
    generated::check_or_update(path.as_ref(), &page);
}

fn section(command: &Command) -> String {
    if command.has_subcommands() {
        return command.get_subcommands().map(section).collect();
    }
    let about = command.get_about().expect("every command has a help text");
    let usage = command.clone().render_usage().to_string();
    let is_local = |argument: &&Arg| !argument.is_global_set() && argument.get_id() != "help";
    format!(
        "### {}\n\n{}\n\n```text\n{}\n```\n\n{}",
        command.get_bin_name().expect("the commands are built"),
        generated::wrap(&format!("{about}.")),
        usage.trim_start_matches("Usage: "),
        table(command.get_arguments().filter(is_local)),
    )
}

fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = arguments.filter(|argument| !argument.is_hide_set()).map(row).collect();
    if rows.is_empty() { rows } else { format!("| Argument | Description |\n|---|---|\n{rows}\n") }
}

fn row(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = argument.get_help().expect("every argument has a help text");
    // Markdown would take the angle bracket of a generic type for an HTML tag.
    let mut text = format!("{help}.").replace('<', "\\<");
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let names: Vec<_> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !names.is_empty() {
            text += &format!(" Values: {}.", names.join(", "));
        }
        if let Some(default) = argument.get_default_values().first() {
            text += &format!(" Default: `{}`.", default.to_string_lossy());
        }
    }
    if let Some(variable) = argument.get_env() {
        text += &format!(" Environment: `{}`.", variable.to_string_lossy());
    }
    format!("| `{short}{argument}` | {text} |\n")
}
