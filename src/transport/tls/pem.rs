//! Lenient PEM and DER parsing of certificate and key files.
//!
//! PEM input may have a byte order mark, any line endings or none, whitespace around lines, and
//! text between blocks. UTF-16 text and binary DER files are also accepted.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate;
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
        let text = decode_text(bytes);
        if bytes.first() == Some(&DER_SEQUENCE) && !text.contains(BEGIN) {
            return Ok(Self::from_der(bytes));
        }
        if text.contains("Proc-Type: 4,ENCRYPTED") || text.contains("BEGIN ENCRYPTED PRIVATE KEY") {
            return Err(IdentityError::Encrypted { file: contents.name.clone() });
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
        if labelled > blocks.certificates.len() || bytes.windows(6).any(begins_certificate) {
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

/// Returns whether `bytes` look like the start of a DER certificate: two nested sequences with
/// long-form lengths.
fn begins_certificate(bytes: &[u8]) -> bool {
    matches!(bytes, [DER_SEQUENCE, 0x82, _, _, DER_SEQUENCE, 0x81 | 0x82])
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

/// Restores the line breaks of PEM blocks that were joined on a single line, as by `echo $KEY` or
/// by concatenating files without a final newline. Returns other lines unchanged.
fn restore_line_breaks(line: &str) -> String {
    if !line.starts_with(BEGIN) && !line.starts_with(END) || line.matches(DASHES).count() % 2 == 1 {
        return format!("{line}\n");
    }
    let as_line = |(index, part): (usize, &str)| match index % 2 {
        0 => format!("{}\n", part.trim()),
        _ => format!("{DASHES}{part}{DASHES}\n"),
    };
    line.split(DASHES).enumerate().map(as_line).collect()
}

/// Decodes a file as text, and normalizes its lines for the PEM parser.
fn decode_text(bytes: &[u8]) -> String {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // Each of several concatenated files may start with a BOM. Environment variables often contain
    // newlines as the literal characters `\n`.
    let text = text.replace('\u{feff}', "").replace("\\n", "\n");
    text.lines().map(|line| restore_line_breaks(line.trim())).collect()
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let pairs = bytes.chunks_exact(2).filter_map(|pair| pair.try_into().ok());
    char::decode_utf16(pairs.map(unit))
        .map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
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
    fn concatenated_files_are_fully_parsed() {
        let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
        for file in [key.trim_end().to_owned(), format!("\u{feff}{key}")] {
            assert_eq!(read(&file.repeat(3)), Ok(3));
        }
    }

    #[test]
    fn single_line_key_is_accepted_and_errors_do_not_leak_key() {
        let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
        let key_prefix = &key.lines().nth(1).unwrap()[..12];
        for separator in [" ", ""] {
            let line = key.replace('\n', separator);
            assert_eq!(read(&line), Ok(1));
            assert_eq!(read(&line.repeat(2)), Ok(2));
            assert!(read(&format!("# {line}")).is_err(), "a commented-out key must be ignored");
            let truncated = &line[..line.len() / 2];
            for damaged in
                [truncated, &line.replacen("KEY-----", "KEY", 1), &line.replace("Y-----", "Y--")]
            {
                let message = read(damaged).unwrap_err();
                assert!(!message.contains(key_prefix), "{message}");
            }
        }
    }
}
