//! Certificate chain building: selects the chain that a node presents from the certificates in its
//! files, in any order. See [`CertificatePool`].

use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};

use super::certificate::{CertificateInfo, INVALID_RANK, is_signed_by, parse};

type Der = CertificateDer<'static>;

/// The pool of all certificates in a node's files.
#[derive(Debug)]
pub(super) struct CertificatePool {
    entries: Vec<PoolEntry>,
    key: Arc<dyn SigningKey>,
    provider: Arc<CryptoProvider>,
}

/// A certificate in the pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PoolEntry {
    der: Der,
    pub(super) info: CertificateInfo,
    /// Whether a path of signatures leads from the certificate to a CA that this node trusts,
    /// ignoring validity periods.
    pub(super) is_rooted: bool,
}

/// The certificate chain that a node currently presents.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) key: Arc<CertifiedKey>,
    /// The node's own certificate, followed by the intermediate certificates.
    pub(super) presented: Vec<PoolEntry>,
    pool: Arc<CertificatePool>,
    selected_at: SystemTime,
}

impl CertificatePool {
    /// Creates a pool from `certificates`, skipping certificates that cannot be parsed.
    pub(super) fn new(
        certificates: &[Der],
        authorities: &[Der],
        key: Arc<dyn SigningKey>,
        provider: Arc<CryptoProvider>,
    ) -> Self {
        let to_entry = |der: &Der| {
            Some(PoolEntry {
                der: der.clone(),
                info: parse(der)?,
                is_rooted: authorities.contains(der),
            })
        };
        let mut entries = Vec::from_iter(certificates.iter().filter_map(to_entry));
        let mut signers = Vec::from_iter(entries.iter().filter(|entry| entry.is_rooted).cloned());
        while let Some(signer) = signers.pop() {
            for entry in entries
                .iter_mut()
                .filter(|entry| !entry.is_rooted && entry.is_issued_by(&signer, &provider))
            {
                entry.is_rooted = true;
                signers.push(entry.clone());
            }
        }
        Self { entries, key, provider }
    }

    /// Returns the currently best-ranked chain for the private key, or `None` if no certificate
    /// matches the key.
    pub(super) fn select_chain(self: Arc<Self>) -> Option<Chain> {
        let now = SystemTime::now();
        let matching =
            self.entries.iter().filter(|entry| check_key_match(&entry.der, &self.key).is_ok());
        let chains = matching.map(|leaf| self.build_chain(leaf, now));
        let presented = chains.min_by_key(|chain| rank(chain, now))?;
        let certificates = presented.iter().map(|entry| entry.der.clone()).collect();
        let key = Arc::new(CertifiedKey::new(certificates, Arc::clone(&self.key)));
        Some(Chain { key, presented, pool: self, selected_at: now })
    }

    /// Returns `leaf` followed by its issuers, excluding root certificates, which peers must
    /// already trust.
    ///
    /// If several paths to a root exist, all paths are included, because a peer may trust any of
    /// the roots.
    fn build_chain(&self, leaf: &PoolEntry, now: SystemTime) -> Vec<PoolEntry> {
        let mut presented = vec![leaf];
        for index in 0..MAX_CHAIN_LEN {
            let Some(signed) = presented.get(index) else { break };
            for signer in self.signers(signed, now) {
                if !presented.contains(&signer) && !signer.is_root(&self.provider) {
                    presented.push(signer);
                }
            }
        }
        presented.into_iter().take(MAX_CHAIN_LEN).cloned().collect()
    }

    /// Returns the issuer certificates of `signed`.
    ///
    /// An issuer outside its validity period is included only if no valid copy can replace the
    /// issuer, so that peers can report the actual problem.
    fn signers(&self, signed: &PoolEntry, now: SystemTime) -> Vec<&PoolEntry> {
        let candidates =
            self.entries.iter().filter(|entry| entry.info.subject == signed.info.issuer);
        let (verified, unverified): (Vec<_>, _) =
            candidates.partition(|entry| signed.is_issued_by(entry, &self.provider));
        let candidates = if verified.is_empty() { unverified } else { verified };
        // The validity period of a root certificate is not checked.
        let is_usable = |entry: &&PoolEntry| entry.is_valid(now) || entry.is_root(&self.provider);
        let (usable, mut others): (Vec<_>, Vec<_>) = candidates.into_iter().partition(is_usable);
        others.retain(|other| !usable.iter().any(|entry| entry.can_replace(other)));
        [usable, others].concat()
    }
}

impl PoolEntry {
    /// Returns whether this certificate can replace the copy `other`, which requires a path to a
    /// trusted CA if `other` has such a path.
    fn can_replace(&self, other: &Self) -> bool {
        self.is_rooted || !other.is_rooted
    }

    fn is_issued_by(&self, signer: &Self, provider: &CryptoProvider) -> bool {
        self.info.issuer == signer.info.subject
            && is_signed_by(&self.der, &signer.der, provider) == Some(true)
    }

    fn is_valid(&self, now: SystemTime) -> bool {
        self.info.rank(now) != INVALID_RANK
    }

    fn is_root(&self, provider: &CryptoProvider) -> bool {
        let Self { der, info, .. } = self;
        // A self-issued certificate is not a root if a CA has signed its successor key under the
        // same name.
        let is_key_rollover =
            || info.is_ca == Some(true) && is_signed_by(der, der, provider) == Some(false);
        info.subject == info.issuer && !is_key_rollover()
    }
}

impl Chain {
    /// Selects a new chain if the validity rank of any certificate has changed since the last
    /// selection. Otherwise returns `None`.
    pub(super) fn reselect(&self) -> Option<Self> {
        let now = SystemTime::now();
        self.pool
            .entries
            .iter()
            .find(|entry| entry.info.rank(now) != entry.info.rank(self.selected_at))?;
        Arc::clone(&self.pool).select_chain()
    }

    /// Returns the chain that remains after the intermediate `old` expires, or `None` if no renewed
    /// copy outlasts `old`.
    pub(super) fn after_expiry(&self, old: &PoolEntry) -> Option<Vec<Der>> {
        let is_copy = |entry: &PoolEntry| {
            (&entry.info.subject, &entry.info.issuer) == (&old.info.subject, &old.info.issuer)
        };
        let (leaf, intermediates) = self.presented.split_first()?;
        let remaining = intermediates
            .iter()
            .filter(|entry| !is_copy(entry) || entry.info.not_after > old.info.not_after);
        remaining.clone().find(|entry| is_copy(entry) && entry.can_replace(old))?;
        Some([leaf].into_iter().chain(remaining).map(|entry| entry.der.clone()).collect())
    }
}

/// The sort key of a chain, lower being better. The fields are compared in declaration order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChainRank {
    is_leaf_invalid: bool,
    has_invalid_certificate: bool,
    is_leaf_unrooted: bool,
    /// The sum of the certificates' validity ranks.
    validity_rank: usize,
}

fn rank(chain: &[PoolEntry], now: SystemTime) -> ChainRank {
    let ranks = chain.iter().map(|entry| entry.info.rank(now));
    let leaf = chain.first();
    ChainRank {
        is_leaf_invalid: !leaf.is_some_and(|entry| entry.is_valid(now)),
        has_invalid_certificate: ranks.clone().any(|rank| rank == INVALID_RANK),
        is_leaf_unrooted: !leaf.is_some_and(|entry| entry.is_rooted),
        validity_rank: ranks.map(usize::from).sum(),
    }
}

/// Checks that a certificate matches the private key.
pub(super) fn check_key_match(der: &Der, key: &Arc<dyn SigningKey>) -> Result<(), rustls::Error> {
    CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match()
}

/// The maximum number of certificates that a node presents: twice the longest chain that peers
/// verify.
pub(super) const MAX_CHAIN_LEN: usize = 14;
