//! Which of the certificates in its files a node shows, whatever their order.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};

use super::certificate::{INVALID, is_signed_by, read};
use super::error_text;

type Der = CertificateDer<'static>;

/// Finds the certificate that belongs to a key: of a renewed one and the former one, that which is
/// of more use. If there is none, returns what is wrong with one that cannot even be compared.
pub(super) fn find_own<'a>(
    known: &'a [Der],
    key: &Arc<dyn SigningKey>,
) -> Result<&'a Der, Option<String>> {
    let compare = |der: &Der| CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match();
    let fault = |der| error_text::of_certificate(&compare(der).err()?);
    let fitting = known.iter().filter(|der| compare(der).is_ok());
    fitting.min_by_key(|der| rank(der)).ok_or_else(|| known.iter().find_map(fault))
}

/// Returns a certificate, who has signed it, who has signed that, and so on, without the last ones,
/// which peers must know by themselves. Where there are several ways up, all are shown: peers may
/// know the end of any.
pub(super) fn chain(own: &Der, known: &[Der], provider: &CryptoProvider) -> Vec<Der> {
    let mut chain = vec![own];
    for place in 0..MOST_SHOWN {
        let Some(signed) = chain.get(place) else { break };
        for signer in signers(signed, known, provider) {
            if !chain.contains(&signer) && !is_root(signer, provider) {
                chain.push(signer);
            }
        }
    }
    chain.into_iter().take(MOST_SHOWN).cloned().collect()
}

/// Returns the certificates of who has signed one. Those that are of no use are among them only if
/// there are no others, so that peers can say what is wrong.
fn signers<'a>(signed: &Der, known: &'a [Der], provider: &CryptoProvider) -> Vec<&'a Der> {
    let issuer = read(signed).map(|it| it.issuer);
    let mut named = Vec::from_iter(
        known.iter().filter(|der| read(der).is_some_and(|it| Some(it.subject) == issuer)),
    );
    prefer(&mut named, |der| is_signed_by(signed, der, provider) == Some(true));
    // The dates of a root do not count.
    prefer(&mut named, |der| rank(der) != INVALID || is_root(der, provider));
    named
}

fn prefer(among: &mut Vec<&Der>, is_better: impl Fn(&&Der) -> bool) {
    if among.iter().any(&is_better) {
        among.retain(is_better);
    }
}

fn is_root(der: &Der, provider: &CryptoProvider) -> bool {
    read(der).is_some_and(|it| {
        // An authority may have signed its next key under the same name.
        let is_next_key =
            || it.may_sign == Some(true) && is_signed_by(der, der, provider) == Some(false);
        it.subject == it.issuer && !is_next_key()
    })
}

fn rank(der: &Der) -> u8 {
    read(der).map_or(INVALID, |it| it.rank(SystemTime::now()))
}

/// The most certificates that a node shows: twice the longest chain that peers follow.
const MOST_SHOWN: usize = 14;
