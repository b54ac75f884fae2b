//! Shared secret authentication: a challenge-response exchange in which two nodes prove to each
//! other that they know the cluster's secret.
//!
//! This module belongs to layer 1 and defines the PDUs and the proofs; `node/link/proof.rs` sends
//! them. The exchange takes place between `Hello` and `Welcome`, and only if both sides have a
//! secret. A node announces a secret through the highest version in its `Hello`.
//!
//! ```text
//! dialler               acceptor
//!    |--- HELLO ----------->|
//!    |<-- Challenge --------|   the acceptor's identity and nonce
//!    |--- Answer ---------->|   the dialler's nonce, and a proof for each of its secrets
//!    |<-- Proof ------------|   a proof for the secret that both know, followed by Welcome
//! ```
//!
//! Each proof is an HMAC-SHA256 over both nonces, both node identities and the versions, so a proof
//! cannot be replayed later or used by another node.

use std::fmt;
use std::net::SocketAddr;

use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::address::UniqueAddress;
use crate::config::decode_text;

/// A secret shared by all nodes of a cluster. Nodes that do not know the secret are refused.
///
/// ```
/// use tellwire::SharedSecret;
///
/// let secret = SharedSecret::new("6f1ed002ab5595859014ebf0951522d9");
/// // During a rotation, accept the previous secret as well.
/// let both = SharedSecret::new("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5")
///     .or("6f1ed002ab5595859014ebf0951522d9");
/// ```
#[derive(Clone)]
pub struct SharedSecret {
    secrets: Vec<Vec<u8>>,
    #[doc(hidden)]
    pub is_optional: bool,
}

/// A message of the shared secret exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum ProofPdu {
    /// The acceptor requests a proof.
    Challenge { from: UniqueAddress, number: Number },
    /// The dialler sends a proof for each of its secrets.
    Answer { number: Number, codes: Vec<Code> },
    /// The acceptor proves knowledge of one of the dialler's secrets.
    Proof { code: Code },
}

/// The handshake transcript that the proofs of a link authenticate.
#[derive(Debug, Clone, Serialize)]
pub struct Greeting {
    /// The node that opened the connection.
    pub dialler: UniqueAddress,
    /// The node that accepted the connection.
    pub acceptor: UniqueAddress,
    /// The lowest and highest protocol versions in the `Hello`.
    pub versions: (u8, u8),
    /// The nonces of the `Challenge` and the `Answer`, in this order.
    pub numbers: (Number, Number),
}

/// The side that produces a proof. The side is part of the HMAC input, so that a node cannot
/// reflect the peer's proof back.
#[derive(Debug, Clone, Copy, Serialize)]
pub enum Side {
    /// The node that opened the connection.
    Dialler,
    /// The node that accepted the connection.
    Acceptor,
    /// The node that opened the connection, when it proves the secret of the acceptor's user.
    SameUser {
        /// The socket address to which the node has connected, or `None` if any route is allowed.
        dialled: Option<SocketAddr>,
    },
    /// The node that opened the connection, when it proves the shared secret at a socket address
    /// that the acceptor does not advertise.
    DiallerAt {
        /// The socket address to which the node has connected.
        dialled: SocketAddr,
    },
}

/// A random nonce.
pub type Number = [u8; 32];
/// The HMAC of a `Greeting`.
pub type Code = [u8; 32];

impl SharedSecret {
    /// Creates a shared secret, for example from the output of `openssl rand -hex 32`.
    ///
    /// Surrounding white space is ignored, so a secret file may end with a newline. The file may
    /// also have a byte order mark or Windows line ends, be in UTF-16, or hold arbitrary bytes.
    pub fn new(secret: impl AsRef<[u8]>) -> Self {
        Self { secrets: keys(secret.as_ref()), is_optional: false }
    }

    /// Accepts `former` as an additional valid secret, for use during secret rotation.
    #[must_use]
    pub fn or(mut self, former: impl AsRef<[u8]>) -> Self {
        self.secrets.extend(keys(former.as_ref()));
        self
    }

    /// Also admits nodes that have no secret, for use while introducing a secret to a running
    /// cluster.
    #[must_use]
    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// Returns the reason why the secrets are invalid, or `None` if they are valid.
    #[doc(hidden)]
    pub fn fault(&self) -> Option<String> {
        if let Err(reason) = self.check_expanded() {
            return Some(reason.to_owned());
        }
        let shortest = self.secrets.iter().map(Vec::len).min().unwrap_or_default();
        if shortest < MIN_SECRET_BYTES {
            return Some(format!(
                "too short ({shortest} bytes); expected at least {MIN_SECRET_BYTES} bytes"
            ));
        }
        (self.secrets.len() > MAX_SECRETS)
            .then(|| format!("too many secrets (limit {MAX_SECRETS})"))
    }

    /// Fails if a secret is a reference to a variable, which anyone can guess.
    #[doc(hidden)]
    pub fn check_expanded(&self) -> Result<(), &'static str> {
        if self.secrets.iter().any(|key| is_variable_reference(key)) {
            return Err("the text is a reference to a variable that was not expanded; pass the \
                        variable's value");
        }
        Ok(())
    }

    /// Computes the proofs of `side`, one for each secret.
    #[doc(hidden)]
    pub fn codes(&self, side: Side, transcript: &Greeting) -> Vec<Code> {
        self.macs(side, transcript).map(|mac| mac.finalize().into_bytes().into()).collect()
    }

    /// Verifies the peer's `codes`, and returns the first local secret that matches any code.
    #[doc(hidden)]
    pub fn proved(&self, side: Side, transcript: &Greeting, codes: &[Code]) -> Option<Self> {
        let codes = codes.get(..MAX_SECRETS).unwrap_or(codes);
        let is_known = |mac: &Hmac<Sha256>| {
            // `verify_slice` compares in constant time.
            codes.iter().any(|code| mac.clone().verify_slice(code).is_ok())
        };
        let index = self.macs(side, transcript).position(|mac| is_known(&mac))?;
        Some(Self { secrets: vec![self.secrets.get(index)?.clone()], is_optional: false })
    }

    fn macs(&self, side: Side, transcript: &Greeting) -> impl Iterator<Item = Hmac<Sha256>> {
        let config = bincode::config::standard();
        // Encoding addresses and nonces cannot fail.
        let bytes = bincode::serde::encode_to_vec((DOMAIN_TAG, side, transcript), config);
        let bytes = bytes.unwrap_or_default();
        let keyed = self.secrets.iter().filter_map(|key| Hmac::<Sha256>::new_from_slice(key).ok());
        keyed.map(move |mac| mac.chain_update(&bytes))
    }
}

impl<T: AsRef<[u8]>> From<T> for SharedSecret {
    fn from(secret: T) -> Self {
        Self::new(secret)
    }
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSecret").field("secrets", &self.secrets.len()).finish_non_exhaustive()
    }
}

/// Returns the keys of a secret: its bytes, and its text in UTF-8 with Unix line ends if that
/// differs.
///
/// The bytes always remain a key, because a random secret may happen to be valid UTF-16, and
/// because a peer may prove only that key.
fn keys(secret: &[u8]) -> Vec<Vec<u8>> {
    let bytes = secret.strip_prefix("\u{feff}".as_bytes()).unwrap_or(secret);
    let mut keys = vec![bytes.trim_ascii().to_vec()];
    keys.extend(decode_text(secret).map(|text| text.trim_ascii().replace("\r\n", "\n").into()));
    keys.dedup();
    keys
}

/// Returns whether `key` has the form `${NAME}`, `$(NAME)` or `$NAME`, possibly in quotes.
fn is_variable_reference(key: &[u8]) -> bool {
    match key {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => is_unquoted_reference(inner),
        _ => is_unquoted_reference(key),
    }
}

fn is_unquoted_reference(key: &[u8]) -> bool {
    match key {
        [b'$', b'{', .., b'}'] | [b'$', b'(', .., b')'] => true,
        [b'$', name @ ..] => {
            // A generated password may start with `$` too, but mixes upper and lower case.
            let is_name = |is_letter: fn(&u8) -> bool| {
                name.iter().all(|byte| is_letter(byte) || byte.is_ascii_digit() || *byte == b'_')
            };
            name.first().is_some_and(|first| !first.is_ascii_digit())
                && (is_name(u8::is_ascii_uppercase) || is_name(u8::is_ascii_lowercase))
        }
        _ => false,
    }
}

/// The highest version in the `Hello` of a node that has a secret. Denotes version 1 plus the PDUs
/// of this module.
pub const VERSION_WITH_PROOFS: u8 = 2;
/// The minimum length of a secret, in bytes. Guessing 16 random bytes is infeasible.
const MIN_SECRET_BYTES: usize = 16;
/// The maximum number of secrets that are valid at the same time.
const MAX_SECRETS: usize = 4;
/// The domain separation tag of the HMAC, in case the secret is also used elsewhere.
const DOMAIN_TAG: &str = "tellwire link";

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn saved_text_shares_a_key_with_the_clean_text() {
        for clean in ["6f1ed002ab5595859014ebf0951522d9", "6f1ed002ab559585\ngrüße-9014ebf0"] {
            let windows = format!("{clean}\n").replace('\n', "\r\n");
            for saved in [
                format!("\u{feff}{clean}\n").into_bytes(),
                utf16(&windows, u16::to_le_bytes),
                utf16(&windows, u16::to_be_bytes),
                windows.into_bytes(),
            ] {
                assert!(keys(&saved).contains(&clean.into()), "{saved:?}");
            }
            assert_eq!(keys(clean.as_bytes()), [clean.as_bytes()]);
        }
    }

    #[test]
    fn bytes_are_always_the_first_key() {
        let binary = b"\x80\x81\xc3\x28\0\r\n\xff\xfe\xa0\xa1\xe2\x28\xa1\xf0\x28";
        assert_eq!(keys(binary), [binary], "malformed text must not yield a weaker key");
        assert_eq!(keys(&[&b"\xef\xbb\xbf"[..], binary, b"\r\n"].concat()), [binary]);
        for secret in [
            [&b"\xff\xfe"[..], binary].concat(),
            utf16("6f1ed002ab5595859014ebf0951522d9\r\n", u16::to_le_bytes),
            b"6f1ed002ab559585\r\n9014ebf0951522d9".to_vec(),
        ] {
            assert_eq!(keys(&secret)[0], secret);
            assert_eq!(SharedSecret::new(&secret).or(&secret).fault(), None);
        }
    }

    #[test]
    fn utf16_does_not_lengthen_a_short_secret() {
        assert!(SharedSecret::new(utf16("6f1ed002ab", u16::to_le_bytes)).fault().is_some());
    }
}
