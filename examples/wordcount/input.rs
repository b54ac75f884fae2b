//! The input of `wordcount`: argument parsing and file reading.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use encoding_rs::UTF_8;
use unicode_normalization::UnicodeNormalization;

use crate::failure::Failure;

/// The command selected by the arguments.
#[derive(Debug)]
pub(crate) enum Command {
    /// Print the usage.
    Help,
    /// Count the words in `files`, or in the project's own files if the list is empty.
    Count { files: Vec<PathBuf>, kill_one: bool },
    /// Run as a worker for the coordinator at the address `seed`.
    Work { seed: String },
}

impl Command {
    /// Parses the arguments after the program's name.
    pub(crate) fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Self, Failure> {
        let mut files = Vec::new();
        let mut kill_one = false;
        let mut arguments = arguments;
        while let Some(argument) = arguments.next() {
            match argument.to_str() {
                Some("--") => files.extend(arguments.by_ref().map(PathBuf::from)),
                Some("-h" | "--help") => return Ok(Self::Help),
                Some("--kill-one") => kill_one = true,
                Some("--worker") => return Self::parse_worker(arguments.next()),
                Some(option) if option.starts_with('-') => {
                    return Err(Failure::usage(format!("unknown option `{option}`; {USAGE}")));
                }
                Some(_) | None => files.push(argument.into()),
            }
        }
        Ok(Self::Count { files, kill_one })
    }

    fn parse_worker(seed: Option<OsString>) -> Result<Self, Failure> {
        let seed = seed.and_then(|seed| seed.into_string().ok());
        seed.map(|seed| Self::Work { seed })
            .ok_or_else(|| Failure::usage("`--worker` requires a seed address"))
    }
}

/// Reads every file as text, normalized to Unicode NFC so that each accented letter has a single
/// representation.
pub(crate) fn read(files: &[PathBuf]) -> Result<Vec<String>, Failure> {
    let read = |path: &PathBuf| {
        let text = fs::read(path).map_err(|error| error.to_string()).and_then(|file| decode(&file));
        text.map_err(|reason| Failure::usage(format!("cannot read {}: {reason}", path.display())))
    };
    files.iter().map(read).collect()
}

/// Decodes a file as UTF-8, or in the encoding indicated by its byte-order mark.
fn decode(file: &[u8]) -> Result<String, String> {
    let (text, encoding, had_errors) = UTF_8.decode(file);
    // UTF-16 without a byte-order mark can be valid UTF-8, but then contains NUL characters.
    if had_errors || text.contains('\0') {
        return Err(format!("the file is not valid {} text; save it as UTF-8", encoding.name()));
    }
    Ok(text.nfc().collect())
}

/// Returns the project's own source and documentation files.
pub(crate) fn project_files() -> Result<Vec<PathBuf>, Failure> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let mut found = Vec::new();
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", root.display()));
    collect_files(root, &mut found).map_err(unreadable)?;
    found.sort();
    Ok(found)
}

fn collect_files(directory: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
        let name = path.file_name().unwrap_or_default();
        let is_hidden = name.as_encoded_bytes().starts_with(b".");
        let is_text =
            path.extension().is_some_and(|extension| extension == "md" || extension == "rs");
        if kind.is_dir() && !is_hidden && name != "target" {
            collect_files(&path, found)?;
        } else if kind.is_file() && is_text {
            found.push(path);
        }
    }
    Ok(())
}

/// The usage message of `wordcount`.
pub(crate) const USAGE: &str = "usage: wordcount [--kill-one] [FILE…]";
