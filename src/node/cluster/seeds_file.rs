//! Seeds file: a list of seeds that other programs may rewrite while the node runs. See
//! [`SeedsFile`].

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use crate::address::Address;
use crate::config::decode_text_lossy;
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

    /// Reads and decodes the file.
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
        Ok(decode_text_lossy(&bytes).into_owned())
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

/// The maximum size of a seeds file, in bytes. Even 64 seeds with long names and comments need only
/// a fraction of the limit.
pub(super) const MAX_FILE_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::saved_forms::saved_forms;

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
    fn comments_and_lists_are_parsed_in_every_saved_form() {
        let text = "tcp://a:1 # the café\n\n# others\n TCP://B:2/, tcp://Shop@a:1\n";
        let seeds = Ok(vec!["tcp://Shop@a:1".to_owned(), "tcp://Shop@b:2".to_owned()]);
        for form in saved_forms(text) {
            assert_eq!(read("saved", &form), seeds, "{form:?}");
        }
        assert_eq!(read("old", text.replace('\n', "\r").as_bytes()), seeds);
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
        let error = read("latin", b"tcp://a:1 # caf\xe9\ntcp://caf\xe9:1").unwrap_err();
        assert!(error.contains("seeds-latin") && error.contains("line 2"), "{error}");
        let rules =
            SeedRules { own_address: "tcp://Shop@own:1".parse().unwrap(), schemes: vec!["tcp"] };
        let folder = SeedsFile { path: std::env::temp_dir(), rules };
        assert!(folder.read().unwrap_err().to_string().contains("not a regular file"));
    }
}
