//! Parser for libpq's password file, whose lines are `host:port:database:user:password`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::config::decode_text;

/// Returns the password in the first line that matches a host, port, database and user.
pub(super) fn find(file: &Path, wanted: [&str; 4]) -> io::Result<Option<Vec<u8>>> {
    let metadata = match fs::metadata(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    if !metadata.is_file() {
        return Ok(None);
    }
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 != 0 {
        return Err(io::Error::other("other users have access to it; its mode must be 0600"));
    }
    let bytes = fs::read(file)?;
    let text = decode_text(&bytes);
    // As in libpq, a password need not be text.
    let contents = text.as_deref().map_or(&*bytes, str::as_bytes);
    let lines = contents.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    let mut lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    Ok(lines.find_map(|line| password(line, wanted)))
}

fn password(mut line: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    for wanted in wanted {
        let is_wildcard = line.starts_with(b"*:");
        let (field, rest) = split_field(line);
        if !is_wildcard && field != wanted.as_bytes() {
            return None;
        }
        line = rest?;
    }
    Some(split_field(line).0)
}

/// Returns the unescaped first field, and the rest of the line after the `:` separator.
fn split_field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut field = Vec::new();
    let mut bytes = line.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (field, Some(bytes.as_slice())),
            b'\\' => field.push(*bytes.next().unwrap_or(byte)),
            _ => field.push(*byte),
        }
    }
    (field, None)
}
