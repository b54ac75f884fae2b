//! Detects incompatible changes to message types before deployment, for use in CI.
//!
//! ```text
//! cargo run --example schema -- print --layouts
//! cargo run --example schema -- check examples/schema.txt
//! ```
//!
//! `print` lists the message types that the program accepts and the rows of its protocols, and
//! `--layouts` adds the fields of the types; commit the output. `check` compares the current build
//! with the committed list and prints each change. The exit code is 1 if the two builds would
//! refuse each other's messages, and 2 if the comparison fails.
//!
//! For your own messages, copy this program and add `use your_messages as _;`, or write a test with
//! `SchemaTable`.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::fs;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use tellwire::codec::schema::{Change, SchemaTable};
use tellwire::codec::{Bincode, CodecRegistry};
use tellwire_json::Json;

#[derive(Serialize, Deserialize)]
struct AddItem {
    sku: String,
    count: u32,
}

#[derive(Serialize, Deserialize)]
struct AddItemV1 {
    sku: String,
}

impl From<AddItemV1> for AddItem {
    fn from(old: AddItemV1) -> Self {
        Self { sku: old.sku, count: 1 }
    }
}

#[derive(Serialize, Deserialize)]
struct Checkout;

tellwire::remote_messages! {
    table SHOP, codecs = [Bincode, Json];
    "shop.v2.AddItem" => AddItem { schema = 0x5f2e_0b19_c4d7_8a36 },
    "shop.v1.AddItem" => AddItemV1 as AddItem { codec = Bincode },
    "shop.v1.Checkout" => Checkout,
}

tellwire::protocol! {
    Cart, trait CartActor {
        checkout: Checkout => u64,
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words[..] {
        ["print"] => linked().map(|table| print(&table.to_string())),
        ["print", "--layouts"] => linked().map(|table| print(&table.with_layouts())),
        ["check", file] => check(file),
        _ => Err("expected the command `print` or `check FILE`".into()),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn linked() -> Result<SchemaTable, Box<dyn Error>> {
    let registry = CodecRegistry::linked()?;
    registry.require(SHOP)?;
    Ok(SchemaTable::of(&registry).protocol("cart", Cart))
}

fn print(table: &str) -> ExitCode {
    print!("{table}");
    ExitCode::SUCCESS
}

fn check(file: &str) -> Result<ExitCode, Box<dyn Error>> {
    let text = fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    let committed: SchemaTable = text.parse().map_err(|error| format!("{file}: {error}"))?;
    let changes = committed.changes_to(&linked()?);
    for change in &changes {
        let verdict = if change.is_incompatible() { "incompatible" } else { "note" };
        println!("{verdict}: {change}");
    }
    let is_compatible = !changes.iter().any(Change::is_incompatible);
    Ok(if is_compatible { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
