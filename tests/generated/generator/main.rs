//! The build script that generates pairs of types, each with an old and a new version.
//!
//! A pair depends only on its number. `TELLWIRE_PAIRS` selects the numbers: `200` for the first 200
//! pairs, or a range such as `1000..1030`.

mod edits;
mod model;
mod random;
mod samples;
mod source;
mod types;

use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::{env, fs};

use crate::edits::Pair;

#[expect(clippy::print_stdout, reason = "Cargo reads the output of a build script")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=generator");
    println!("cargo::rerun-if-env-changed=TELLWIRE_PAIRS");
    let pairs: Vec<Pair> = numbers()?.map(Pair::generate).collect();
    let file = Path::new(&env::var("OUT_DIR")?).join("pairs.rs");
    Ok(fs::write(file, source::of_pairs(&pairs))?)
}

fn numbers() -> Result<Range<usize>, Box<dyn Error>> {
    let Ok(selection) = env::var("TELLWIRE_PAIRS") else { return Ok(0..DEFAULT_PAIRS) };
    let (start, end) = selection.split_once("..").unwrap_or(("0", &selection));
    Ok(start.parse()?..end.parse()?)
}

const DEFAULT_PAIRS: usize = 30;
