//! Seeds file: a list of seeds that other programs may rewrite while the node runs. See
//! [`SeedsFile`].

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use crate::address::Address;
use crate::node::cluster::seeds::{SeedError, SeedRules, add_seed, split_seeds};

/// A text file of seeds, with the rules for validating the seeds.
#[derive(Debug, Clone)]
pub(crate) struct SeedsFile {
    pub(crate) path: PathBuf,
    pub(crate) rules: SeedRules,
}

impl SeedsFile {
    /// Reads the current seeds from the file. A `#` starts a comment that runs to the end of the
    /// line.
    pub(crate) fn read(&self) -> Result<Vec<Address>, SeedError> {
        let file_error = |reason: String| SeedError::File { path: self.path.clone(), why: reason };
        // Old editors end lines with only a carriage return.
        let text = self.read_text().map_err(file_error)?.replace("\r\n", "\n").replace('\r', "\n");
        let mut seeds = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            for item in split_seeds(line) {
                let seed = self.rules.parse([&item]).map_err(|error| {
                    if may_be_secret(&item) {
                        file_error(format!(
                            "line {number} is not an address such as `tcp://host:2551`"
                        ))
                    } else {
                        file_error(with_line_number(number, &error))
                    }
                })?;
                for seed in seed {
                    add_seed(&mut seeds, seed)
                        .map_err(|error| file_error(with_line_number(number, &error)))?;
                }
            }
        }
        Ok(seeds)
    }

    /// Reads the file as text, in any encoding. Undecodable characters are replaced; valid
    /// addresses contain no such characters.
    pub(crate) fn read_text(&self) -> Result<String, String> {
        let describe = |error: std::io::Error| error.to_string();
        // Reading from a pipe could block forever.
        if !std::fs::metadata(&self.path).map_err(describe)?.is_file() {
            return Err("not a regular file".to_owned());
        }
        let mut bytes = Vec::new();
        let file = File::open(&self.path).map_err(describe)?;
        file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(describe)?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(format!("larger than {MAX_FILE_BYTES} bytes"));
        }
        Ok(decode(&bytes))
    }
}

/// Returns whether a text should be omitted from error messages, because the configured path may
/// point to a secret file by mistake.
fn may_be_secret(item: &str) -> bool {
    !item.contains(':')
}

fn with_line_number(number: usize, error: &SeedError) -> String {
    format!("line {number}: {error}")
}

/// Decodes UTF-8, or UTF-16 as written by some Windows editors, with or without a byte order mark.
/// In any other encoding, addresses have the same bytes as in UTF-8.
fn decode(bytes: &[u8]) -> String {
    let decode_utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        String::from_utf16_lossy(&units.collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [_, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, _, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// The maximum size of a seeds file, in bytes. Even 64 seeds with long names and comments need only
/// a fraction of the limit.
pub(super) const MAX_FILE_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `bytes` to a temporary file, and parses the file as a seeds file.
    fn read(name: &str, bytes: &[u8]) -> Result<Vec<String>, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(format!("tellwire-seeds-{name}"));
        std::fs::write(&path, bytes).unwrap();
        let rules =
            SeedRules { own_address: "tcp://Shop@own:1".parse().unwrap(), schemes: vec!["tcp"] };
        let read = SeedsFile { path, rules }.read();
        let texts = |seeds: Vec<Address>| seeds.iter().map(ToString::to_string).collect();
        read.map(texts).map_err(|error| error.to_string())
    }

    #[test]
    fn comments_and_lists_are_parsed_in_common_encodings() {
        let text = "# the shop\r\ntcp://a:1 # first\r\n\r\n TCP://B:2/, tcp://Shop@a:1\r\n";
        let seeds = Ok(vec!["tcp://Shop@a:1".to_owned(), "tcp://Shop@b:2".to_owned()]);
        assert_eq!(read("plain", text.as_bytes()), seeds);
        assert_eq!(read("marked", format!("\u{feff}{text}").as_bytes()), seeds);
        let marked: Vec<u16> = format!("\u{feff}{text}").encode_utf16().collect();
        let little: Vec<u8> = marked.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = marked.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        assert_eq!((read("little", &little), read("big", &big)), (seeds.clone(), seeds.clone()));
        let unmarked = (read("little", &little[2..]), read("big", &big[2..]));
        assert_eq!(unmarked, (seeds.clone(), seeds.clone()));
        let latin = [&b"# caf\xe9\r\n"[..], text.as_bytes()].concat();
        assert_eq!(read("latin", &latin), seeds);
        assert_eq!(read("old", text.replace("\r\n", "\r").as_bytes()), seeds);
        assert_eq!(read("empty", b""), Ok(vec![]));
    }

    #[test]
    fn error_names_file_line_and_cause() {
        let error = read("odd", b"tcp://a:1\ntcp://b\n").unwrap_err();
        assert!(error.contains("tellwire-seeds") && error.contains("line 2: "), "{error}");
        assert!(error.contains("\"b\" has no `:port`"), "{error}");
        let error = read("secret", b"213a224eed5cd0503c22b275d371e74b\n").unwrap_err();
        assert!(error.contains("line 1 is not an address") && !error.contains("213a"), "{error}");
        assert!(read("long", &[b'#'; 64 * 1024 + 1]).unwrap_err().contains("65536 bytes"));
        assert!(read("latin", b"tcp://a:1\ncaf\xe9:1").unwrap_err().contains("line 2: "));
        let rules =
            SeedRules { own_address: "tcp://Shop@own:1".parse().unwrap(), schemes: vec!["tcp"] };
        let folder = SeedsFile { path: std::env::temp_dir(), rules };
        assert!(folder.read().unwrap_err().to_string().contains("not a regular file"));
    }
}
