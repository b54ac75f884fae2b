//! Subcommands for the stored states of entities: `states`, `state` and `reindex`.

use std::fs::File;
use std::path::Path;

use clap::{ArgGroup, Args, value_parser};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use tellwire::admin::{
    Admin, AdminError, ListedRow, ListedState, RowFilter, StateFilter, StateReport, StateText,
};

use crate::connection::with_retry;
use crate::error::CliError;
use crate::input::read_within;
use crate::json_text::{compact, indented};
use crate::output::{json, line, lines, notice, table};

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// The entity kind
    kind: String,
    /// Select and sort by the values of this index
    #[arg(long, value_name = "NAME")]
    index: Option<String>,
    /// List only this index value
    #[arg(long, requires = "index", value_name = "VALUE")]
    equals: Option<String>,
    /// List only the index values that begin with this text
    #[arg(long, requires = "index", value_name = "TEXT")]
    prefix: Option<String>,
    /// List only this index value and higher values, compared as text
    #[arg(long, requires = "index", value_name = "VALUE")]
    from: Option<String>,
    /// List only the index values below this value
    #[arg(long, requires = "index", value_name = "VALUE")]
    before: Option<String>,
    /// List the index in descending order
    #[arg(long, requires = "index")]
    reverse: bool,
    /// The maximum number of states, up to 1,000; a page also ends at 4 MiB of states
    #[arg(long, default_value = "100", value_parser = value_parser!(u16).range(1..=1_000))]
    limit: u16,
    /// Continue after the page that printed this cursor
    #[arg(long)]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("edit").requires("if_version"))]
pub(crate) struct StateArgs {
    /// The entity kind
    kind: String,
    /// The entity key
    #[arg(value_name = "KEY")]
    entity: String,
    /// Keep printing the latest state when it changes, up to five times a second
    #[arg(short, long, conflicts_with_all = ["edit", "if_version"])]
    follow: bool,
    /// List the rows of this collection instead of the state
    #[arg(long, value_name = "COLLECTION", conflicts_with_all = ["follow", "edit", "if_version"])]
    rows: Option<String>,
    /// With --rows, list the highest IDs first
    #[arg(long, requires = "rows")]
    reverse: bool,
    /// With --rows, the maximum number of rows, up to 1,000 [default: 100]
    #[arg(long, requires = "rows", value_parser = value_parser!(u16).range(1..=1_000))]
    limit: Option<u16>,
    /// With --rows, continue after the row with this ID
    #[arg(long, requires = "rows", value_name = "ID", allow_hyphen_values = true)]
    after: Option<String>,
    /// Replace or delete only if the state still has this version; 0 stands for no state
    #[arg(long, requires = "edit", value_name = "VERSION")]
    if_version: Option<u64>,
    /// The new state as JSON, @FILE to read a file, or - to read from standard input
    #[arg(long, group = "edit", value_name = "JSON", allow_negative_numbers = true)]
    replace: Option<String>,
    /// Print bytes instead of field names; with --replace, also accept hexadecimal bytes
    #[arg(long, conflicts_with_all = ["delete", "erase"])]
    hex: bool,
    /// Print a bincode state by field name, even if that form is not valid input for --replace
    #[arg(long, conflicts_with_all = ["hex", "edit", "if_version"])]
    fields: bool,
    /// With --replace and --hex, the format of the bytes: the `hex_format` that --json printed with
    /// them, or `current` for the host's own type
    #[arg(long, requires_all = ["replace", "hex"], value_name = "FORMAT")]
    #[arg(conflicts_with_all = ["delete", "erase"])]
    written_as: Option<String>,
    /// With --replace, drop the keys that the state's Rust type does not have, instead of refusing
    #[arg(long, requires = "replace", conflicts_with_all = ["delete", "erase"])]
    ignore_unknown_fields: bool,
    /// Permanently delete the state, its rows and stored replies, and all messages for the entity
    #[arg(long, group = "edit")]
    delete: bool,
    /// Like --delete, but also cancel the entity's tasks, and drop the outcomes of its requests
    #[arg(long, group = "edit")]
    erase: bool,
}

/// The JSON output of `state`, in which the state is a nested document.
#[derive(Serialize)]
struct Document {
    #[serde(flatten)]
    report: StateReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Box<RawValue>>,
}

/// The JSON output of `state --rows`, in which each value is a nested document.
#[derive(Serialize)]
struct RowsDocument {
    rows: Vec<RowDocument>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Serialize)]
struct RowDocument {
    id: String,
    wire_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Box<RawValue>>,
}

pub(crate) async fn list(admin: &Admin, args: ListArgs, as_json: bool) -> Result<(), CliError> {
    let mut headings = vec!["KEY", "TYPE", ">BYTES"];
    headings.extend(args.index.is_some().then_some("VALUE"));
    let mut filter = StateFilter::default();
    filter.index = args.index;
    filter.equals = args.equals;
    filter.prefix = args.prefix;
    filter.from = args.from;
    filter.before = args.before;
    filter.is_reversed = args.reverse;
    filter.limit = Some(args.limit.into());
    filter.cursor = args.cursor;
    let listing = admin.states(&args.kind, filter).await?;
    if as_json {
        return json(&listing);
    }
    let row = |ListedState { key, wire_name, bytes, value, .. }| {
        [key, wire_name, bytes.to_string()].into_iter().chain(value).collect()
    };
    table(&headings, &listing.states.into_iter().map(row).collect::<Vec<_>>())?;
    if let Some(cursor) = listing.next {
        notice(&format!("more states follow; continue with --cursor {cursor}"));
    }
    Ok(())
}

pub(crate) async fn state(admin: &Admin, args: &StateArgs, as_json: bool) -> Result<(), CliError> {
    if let Some(version) = args.if_version {
        return edit(admin, args, version, as_json).await;
    }
    if let Some(collection) = &args.rows {
        return list_rows(admin, args, collection, as_json).await;
    }
    let StateArgs { kind, entity, .. } = args;
    let print = |report| if as_json { print_json(report) } else { print_text(report, args) };
    let first = admin.state(kind, entity).await?;
    let mut version = first.version;
    let collections = first.collections.join(", ");
    print(first)?;
    if !as_json && !collections.is_empty() {
        notice(&format!("collections: {collections}; list their rows with --rows"));
    }
    if !args.follow {
        return Ok(());
    }
    loop {
        let (next, _) = with_retry(async || admin.next_state(kind, entity, version).await).await?;
        if next.version != version {
            version = next.version;
            print(next)?;
        }
    }
}

pub(crate) async fn reindex(admin: &Admin, kind: &str, as_json: bool) -> Result<(), CliError> {
    let names = admin.reindex(kind).await.map_err(|error| advise(error, "repeat the command"))?;
    if as_json {
        json(&names)
    } else if names.is_empty() {
        line(&format!("`{kind}` has no indexes"))
    } else {
        line(&format!("rebuilding {}; `tellwire explain` shows the progress", names.join(", ")))
    }
}

async fn list_rows(
    admin: &Admin,
    args: &StateArgs,
    collection: &str,
    as_json: bool,
) -> Result<(), CliError> {
    let mut filter = RowFilter::default();
    filter.is_reversed = args.reverse;
    filter.limit = args.limit.map(usize::from);
    filter.after.clone_from(&args.after);
    let listing = admin.rows(&args.kind, &args.entity, collection, filter).await?;
    if as_json {
        let rows = listing.rows.into_iter().map(RowDocument::new).collect::<Result<_, _>>()?;
        return json(&RowsDocument { rows, next: listing.next });
    }
    let row = |ListedRow { id, wire_name, value, fields, .. }| match fields
        .filter(|_| !args.hex)
        .map_or(value, StateText::Json)
    {
        StateText::Json(text) => vec![id, compact(&text)],
        StateText::Hex(digits) => vec![id, format!("{wire_name} in hex: {digits}")],
        _ => vec![id, wire_name],
    };
    table(&["ID", "VALUE"], &listing.rows.into_iter().map(row).collect::<Vec<_>>())?;
    if let Some(id) = listing.next {
        notice(&format!("more rows follow; continue with --after {id}"));
    }
    Ok(())
}

impl RowDocument {
    fn new(ListedRow { id, wire_name, value, fields, .. }: ListedRow) -> Result<Self, CliError> {
        let (value, hex) = json_or_hex(Some(value))?;
        Ok(Self { id, wire_name, value, hex, fields: fields.as_deref().map(nested).transpose()? })
    }
}

async fn edit(
    admin: &Admin,
    args: &StateArgs,
    version: u64,
    as_json: bool,
) -> Result<(), CliError> {
    let StateArgs { kind, entity, .. } = args;
    let (result, verb) = match args.new_state()? {
        Some(state) if args.ignore_unknown_fields => {
            let replace = admin.replace_state_ignoring_unknown_fields(kind, entity, version, state);
            (replace.await, "replaced")
        }
        Some(state) => (admin.replace_state(kind, entity, version, state).await, "replaced"),
        None if args.erase => (admin.erase_state(kind, entity, version).await, "erased"),
        None => (admin.delete_state(kind, entity, version).await, "deleted"),
    };
    let advice = if args.erase {
        "read the state, and erase it again"
    } else {
        "read the state to find out"
    };
    if !result.map_err(|error| advise(error, advice))? {
        Err(CliError::Refused(format!(
            "the state of `{entity}` does not have the version {version}, so nothing was {verb}; \
             read the state again"
        )))
    } else if as_json {
        json(&true)
    } else if args.replace.is_none() && version == 0 {
        line(&format!(
            "`{entity}` has no stored state; its stored messages and replies, if any, were {verb}"
        ))
    } else {
        line(&format!("the state of `{entity}` was {verb}"))
    }
}

/// Replaces the general advice for an unknown outcome, which is about membership.
fn advise(error: AdminError, advice: &str) -> CliError {
    let AdminError::Unknown { node, why } = error else { return error.into() };
    CliError::Indeterminate(format!("{node}: the change may have been stored; {advice}: {why}"))
}

impl StateArgs {
    fn new_state(&self) -> Result<Option<StateText>, CliError> {
        let Some(argument) = &self.replace else { return Ok(None) };
        let text = match argument.strip_prefix('@').map(Path::new) {
            Some(file) => File::open(file)
                .and_then(|source| read_within(source, MAX_STATE_BYTES))
                .map_err(|error| CliError::in_file(file, error))?,
            None if argument == "-" => read_within(std::io::stdin(), MAX_STATE_BYTES)
                .map_err(|error| CliError::usage(format!("standard input: {error}")))?,
            None => Some(argument.clone()),
        };
        let text = text.ok_or_else(|| {
            CliError::Refused(format!("the new state exceeds the limit of {MAX_STATE_BYTES} bytes"))
        })?;
        self.parse_state(&text).map(Some)
    }

    fn parse_state(&self, text: &str) -> Result<StateText, CliError> {
        let digits = || text.split_whitespace().collect();
        if let Some(format) = &self.written_as {
            let format = (format != "current").then(|| format.clone());
            return Ok(StateText::Labeled { format, digits: digits() });
        }
        // A script may pass whatever `state` has printed back with `--hex`.
        match serde_json::from_str::<IgnoredAny>(text) {
            Ok(_) if !(self.hex && is_hex(text)) => Ok(StateText::Json(compact(text))),
            Err(error) if !self.hex => {
                Err(CliError::usage(format!("the new state is not valid JSON: {error}")))
            }
            _ => Ok(StateText::Hex(digits())),
        }
    }

    /// Chooses the form of a state. By default, it is valid input with and without `--hex`.
    fn printed_form(&self, report: &mut StateReport) -> Option<StateText> {
        let Some(fields) = report.fields.take().filter(|_| !self.hex) else {
            return report.state.take();
        };
        if self.fields || report.accepts_fields && !is_hex(&fields) {
            return Some(StateText::Json(fields));
        }
        notice("--fields shows the whole state by field name");
        report.state.take()
    }
}

/// Returns whether `--hex` takes a text for bytes, as it does the JSON `42`.
fn is_hex(text: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_hexdigit() || letter.is_whitespace())
}

fn print_text(mut report: StateReport, args: &StateArgs) -> Result<(), CliError> {
    let state = args.printed_form(&mut report);
    let StateReport { version, wire_name, bytes, error, .. } = report;
    let stored_type = wire_name.unwrap_or_default();
    let heading = format!("version {version}, stored as {stored_type} in {bytes} B");
    if let Some(error) = error {
        if state.is_none() {
            notice(&format!("the host cannot send this state: {error}"));
            return line(&heading);
        }
        notice(&format!("the host cannot decode this state: {error}"));
    }
    match state {
        Some(StateText::Json(text)) => line(&heading).and_then(|()| lines(&indented(&text))),
        Some(StateText::Hex(digits)) => {
            line(&format!("{heading}, shown in hex")).and_then(|()| line(&digits))
        }
        _ => line(&format!("version {version}, no state is stored")),
    }
}

fn print_json(mut report: StateReport) -> Result<(), CliError> {
    let (state, hex) = json_or_hex(report.state.take())?;
    let fields = report.fields.take().as_deref().map(nested).transpose()?;
    json(&Document { report, state, hex, fields })
}

fn nested(json: &str) -> Result<Box<RawValue>, CliError> {
    RawValue::from_string(compact(json)).map_err(CliError::usage)
}

fn json_or_hex(
    text: Option<StateText>,
) -> Result<(Option<Box<RawValue>>, Option<String>), CliError> {
    Ok(match text {
        Some(StateText::Json(text)) => (Some(nested(&text)?), None),
        Some(StateText::Hex(digits)) => (None, Some(digits)),
        _ => (None, None),
    })
}

/// The size above which a node refuses a request with a new state.
const MAX_STATE_BYTES: usize = 8 << 20;
