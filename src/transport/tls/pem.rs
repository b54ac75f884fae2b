//! Parsing of certificate and key files, in PEM or DER.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate;
use crate::config::decode_text_lossy;
use crate::files::display_path;

/// The error returned when an identity cannot be loaded from the given files or bytes. A failed
/// load has no effect.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file cannot be read.
    #[error("cannot read {file}: {source}")]
    Unreadable {
        /// The name of the file.
        file: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file lacks a required item.
    #[error("{file} contains no {wanted}; it contains {found}")]
    Missing {
        /// The name of the file.
        file: String,
        /// A description of the required item.
        wanted: &'static str,
        /// A description of the file's actual contents.
        found: String,
    },
    /// The private key is protected by a passphrase.
    #[error(
        "the key in {file} is encrypted; remove the passphrase with `openssl pkey -in KEY -out \
         PLAIN`"
    )]
    Encrypted {
        /// The name of the key file.
        file: String,
    },
    /// The private key is damaged, or has a type or size that peers do not accept.
    #[error(
        "the key in {file} is malformed or unsupported; peers accept RSA with 2048 to 8192 bits, \
         P-256, P-384, P-521 and Ed25519"
    )]
    UselessKey {
        /// The name of the key file.
        file: String,
    },
    /// The certificate has a defect for which every peer would reject the certificate.
    #[error("the certificate in {file} {why}")]
    UselessCertificate {
        /// The name of the certificate file.
        file: String,
        /// A description of the defect.
        why: String,
    },
    /// A PEM block or certificate cannot be parsed.
    #[error("{file} is malformed: {why}")]
    Damaged {
        /// The name of the file.
        file: String,
        /// A description of the parse error.
        why: String,
    },
    /// A reload found a certificate that peers would reject for a reason that does not apply to the
    /// previous certificate.
    #[error("the certificate in the changed files {why}")]
    Useless {
        /// The reason for the rejection.
        why: String,
    },
    /// No certificate matches the private key.
    #[error("the key in {key} does not match any certificate in {certificate}")]
    Unfitting {
        /// The name of the certificate file.
        certificate: String,
        /// The name of the key file.
        key: String,
    },
}

debug_in_words!(IdentityError);

/// The inputs of an identity, as either file paths or file contents.
#[derive(Debug, Clone, Hash)]
pub(super) struct Sources<T> {
    /// The certificate and its private key, or `None` for an anonymous identity.
    pub(super) key_pair: Option<[T; 2]>,
    pub(super) authorities: T,
}

/// The contents of a file.
#[derive(Hash)]
pub(super) struct Contents {
    /// The name used in error messages.
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

impl IdentityError {
    /// Returns the index of the file that caused the error. `files` lists the certificate, key and
    /// CA files in this order, and may contain the same path more than once.
    pub(crate) fn file_index(&self, files: [&str; 3]) -> usize {
        let (file, is_key_error) = match self {
            Self::Missing { wanted: AUTHORITY, .. } => return 2,
            Self::Missing { file, wanted, .. } => (file, *wanted == PRIVATE_KEY),
            Self::Encrypted { file } | Self::UselessKey { file } => (file, true),
            Self::Unreadable { file, .. }
            | Self::UselessCertificate { file, .. }
            | Self::Damaged { file, .. } => (file, false),
            Self::Unfitting { key, .. } => (key, true),
            Self::Useless { .. } => return 0,
        };
        let search_order = if is_key_error { [1, 0, 2] } else { [0, 1, 2] };
        let matches_file = |index: &usize| display_path(Path::new(files[*index])) == *file;
        search_order.into_iter().find(matches_file).unwrap_or_default()
    }
}

/// The `wanted` description when no CA certificate is found.
pub(super) const AUTHORITY: &str = "CA certificate";
/// The `wanted` description when no private key is found.
pub(super) const PRIVATE_KEY: &str = "private key";

impl Sources<PathBuf> {
    pub(super) fn read(&self) -> Result<Sources<Contents>, IdentityError> {
        let read = |file: &PathBuf| {
            let name = display_path(file);
            match std::fs::read(file) {
                Ok(bytes) => Ok(Contents { name, bytes }),
                Err(source) => Err(IdentityError::Unreadable { file: name, source }),
            }
        };
        let key_pair = match &self.key_pair {
            Some([certificate, key]) => Some([read(certificate)?, read(key)?]),
            None => None,
        };
        Ok(Sources { key_pair, authorities: read(&self.authorities)? })
    }
}

impl Contents {
    pub(super) fn malformed(&self, reason: &dyn fmt::Display) -> IdentityError {
        IdentityError::Damaged { file: self.name.clone(), why: reason.to_string() }
    }
}

/// The certificates and keys parsed from a file.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) keys: Vec<PrivateKeyDer<'static>>,
    /// Descriptions of all items in the file, for error messages.
    found: Vec<String>,
}

impl Blocks {
    pub(super) fn read(contents: &Contents) -> Result<Self, IdentityError> {
        let bytes = contents.bytes.as_slice();
        let text = decode_text_lossy(bytes);
        if bytes.first() == Some(&DER_SEQUENCE) && !text.contains(BEGIN) {
            return Ok(Self::from_der(bytes));
        }
        if text.contains("Proc-Type: 4,ENCRYPTED") || text.contains("BEGIN ENCRYPTED PRIVATE KEY") {
            return Err(IdentityError::Encrypted { file: contents.name.clone() });
        }
        if text.split(['\r', '\n']).any(hides_block) {
            return Err(contents.malformed(
                &"each `-----BEGIN …-----` must be on a line of its own, without indentation",
            ));
        }
        let mut blocks = Self::default();
        let labels = text.lines().filter_map(|line| line.strip_prefix(BEGIN)).map(label);
        blocks.found.extend(labels.map(|label| format!("a {label}")));
        for block in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            let (kind, der) = block.map_err(|error| contents.malformed(&describe(&error)))?;
            match kind {
                SectionKind::Certificate => blocks.certificates.push(der.into()),
                _ => blocks.keys.extend(PrivateKeyDer::from_pem(kind, der)),
            }
        }
        let labelled = blocks.found.iter().filter(|item| item.ends_with("CERTIFICATE")).count();
        if labelled > blocks.certificates.len() {
            tracing::warn!(
                file = contents.name,
                "ignoring a certificate that is not labelled `BEGIN CERTIFICATE`; convert it with \
                 `openssl x509`"
            );
        }
        Ok(blocks)
    }

    fn from_der(bytes: &[u8]) -> Self {
        let mut blocks = Self::default();
        if certificate::parse(bytes).is_some() {
            blocks.certificates.push(bytes.to_vec().into());
            blocks.found.push("a certificate".to_owned());
        } else if bytes.get(4..7) == Some(PKCS_12) {
            let hint = "a PKCS#12 archive; convert it to PEM with `openssl pkcs12 -nodes`";
            blocks.found.push(hint.to_owned());
        } else if let Ok(key) = PrivateKeyDer::try_from(bytes.to_vec()) {
            blocks.keys.push(key);
            blocks.found.push("a private key".to_owned());
        }
        blocks
    }

    /// Returns the error for a file that lacks the item `wanted`.
    pub(super) fn missing(&self, contents: &Contents, wanted: &'static str) -> IdentityError {
        let found = match self.found.as_slice() {
            [] => "no PEM or DER data".to_owned(),
            found => found.join(", "),
        };
        IdentityError::Missing { file: contents.name.clone(), wanted, found }
    }
}

/// Returns whether a line has the start of a block that the parser would silently skip, as after
/// concatenating files without a final newline.
fn hides_block(line: &str) -> bool {
    let is_comment = line.trim_start().starts_with('#');
    !is_comment && line.contains(BEGIN) && (!line.starts_with(BEGIN) || line.contains(END))
}

/// Describes a PEM error. The error's own message would print the offending line as a list of byte
/// values.
fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { end_marker } => {
            let label = label(String::from_utf8_lossy(end_marker).trim_start_matches(END));
            format!("the file is truncated before the line `-----END {label}-----`")
        }
        pem::Error::IllegalSectionStart { .. } => {
            "a line that begins with `-----BEGIN` does not end with `-----`".to_owned()
        }
        pem::Error::Base64Decode(_) => {
            "the text between `-----BEGIN` and `-----END` is not valid Base64: characters were \
             added or are missing"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Returns the PEM label at the start of `text`, excluding any key material that follows on the
/// same line.
fn label(text: &str) -> String {
    let is_label_char = |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit();
    let words = text.split('-').next().unwrap_or_default().split(' ');
    let words = words
        .take_while(|word| word.len() <= MAX_LABEL_WORD_LEN && word.chars().all(is_label_char));
    words.collect::<Vec<_>>().join(" ")
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
/// The maximum length of a word in a PEM label, which is the length of `CERTIFICATE`.
const MAX_LABEL_WORD_LEN: usize = 11;
/// The ASN.1 `SEQUENCE` tag, which is the first byte of DER certificates and keys.
const DER_SEQUENCE: u8 = 0x30;
/// The encoded version field (3) of PKCS#12 archives (`.p12`, `.pfx`), as created by Windows and
/// Java. Private keys have lower version numbers.
const PKCS_12: &[u8] = &[2, 1, 3];

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<usize, String> {
        let contents = Contents { name: "node.key".to_owned(), bytes: text.into() };
        let blocks = Blocks::read(&contents).map_err(|error| error.to_string())?;
        match blocks.keys.len() {
            0 => Err(blocks.missing(&contents, PRIVATE_KEY).to_string()),
            keys => Ok(keys),
        }
    }

    #[test]
    fn concatenated_files_are_fully_parsed_or_refused() {
        let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
        assert_eq!(read(&key.repeat(3)), Ok(3));
        let comment: String = key.lines().map(|line| format!("# {line}\n")).collect();
        assert_eq!(read(&format!("{comment}{key}")), Ok(1));
        for file in [key.trim_end().to_owned(), format!("\u{feff}{key}"), format!("{key}  ")] {
            assert!(read(&file.repeat(3)).unwrap_err().contains("a line of its own"));
        }
    }

    #[test]
    fn single_line_key_is_refused_without_being_shown() {
        let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
        let key_prefix = &key.lines().nth(1).unwrap()[..12];
        for separator in [" ", "", "\\n"] {
            let line = key.replace('\n', separator);
            for damaged in [
                &line,
                &line[..line.len() / 2],
                &format!("# {line}"),
                &line.replacen("KEY-----", "KEY", 1),
                &line.replace("Y-----", "Y--"),
            ] {
                let message = read(damaged).unwrap_err();
                assert!(!message.contains(key_prefix), "{message}");
            }
        }
    }
}
