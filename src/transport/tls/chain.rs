//! Certificate chain building: selects the chain that a node presents from the certificates in its
//! files, in any order. See [`Stock`].

use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};

use super::certificate::{Facts, INVALID, is_signed_by, read};

type Der = CertificateDer<'static>;

/// The pool of all certificates in a node's files.
#[derive(Debug)]
pub(super) struct Stock {
    all: Vec<Stocked>,
    key: Arc<dyn SigningKey>,
    provider: Arc<CryptoProvider>,
}

/// A certificate in the pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stocked {
    der: Der,
    pub(super) facts: Facts,
    /// Whether a path of signatures leads from the certificate to a CA that this node trusts,
    /// ignoring validity periods.
    pub(super) is_rooted: bool,
}

/// The certificate chain that a node currently presents.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) key: Arc<CertifiedKey>,
    /// The node's own certificate, followed by the intermediate certificates.
    pub(super) shown: Vec<Stocked>,
    stock: Arc<Stock>,
    chosen_at: SystemTime,
}

impl Stock {
    /// Creates a pool from `known`, skipping certificates that cannot be parsed.
    pub(super) fn new(
        known: &[Der],
        authorities: &[Der],
        key: Arc<dyn SigningKey>,
        provider: Arc<CryptoProvider>,
    ) -> Self {
        let stocked = |der: &Der| {
            Some(Stocked {
                der: der.clone(),
                facts: read(der)?,
                is_rooted: authorities.contains(der),
            })
        };
        let mut all = Vec::from_iter(known.iter().filter_map(stocked));
        let mut signers = Vec::from_iter(all.iter().filter(|it| it.is_rooted).cloned());
        while let Some(signer) = signers.pop() {
            for it in all.iter_mut().filter(|it| !it.is_rooted && it.is_of(&signer, &provider)) {
                it.is_rooted = true;
                signers.push(it.clone());
            }
        }
        Self { all, key, provider }
    }

    /// Returns the currently best-ranked chain for the private key, or `None` if no certificate
    /// matches the key.
    pub(super) fn choose(self: Arc<Self>) -> Option<Chain> {
        let now = SystemTime::now();
        let fitting = self.all.iter().filter(|it| compare(&it.der, &self.key).is_ok());
        let chains = fitting.map(|own| self.above(own, now));
        let shown = chains.min_by_key(|chain| rank(chain, now))?;
        let certificates = shown.iter().map(|it| it.der.clone()).collect();
        let key = Arc::new(CertifiedKey::new(certificates, Arc::clone(&self.key)));
        Some(Chain { key, shown, stock: self, chosen_at: now })
    }

    /// Returns `own` followed by its issuers, excluding root certificates, which peers must already
    /// trust.
    ///
    /// If several paths to a root exist, all paths are included, because a peer may trust any of
    /// the roots.
    fn above(&self, own: &Stocked, now: SystemTime) -> Vec<Stocked> {
        let mut shown = vec![own];
        for place in 0..MOST_SHOWN {
            let Some(signed) = shown.get(place) else { break };
            for signer in self.signers(signed, now) {
                if !shown.contains(&signer) && !signer.is_root(&self.provider) {
                    shown.push(signer);
                }
            }
        }
        shown.into_iter().take(MOST_SHOWN).cloned().collect()
    }

    /// Returns the issuer certificates of `signed`.
    ///
    /// An issuer outside its validity period is included only if no valid copy can replace the
    /// issuer, so that peers can report the actual problem.
    fn signers(&self, signed: &Stocked, now: SystemTime) -> Vec<&Stocked> {
        let named = self.all.iter().filter(|it| it.facts.subject == signed.facts.issuer);
        let (right, wrong): (Vec<_>, _) = named.partition(|it| signed.is_of(it, &self.provider));
        let named = if right.is_empty() { wrong } else { right };
        // The validity period of a root certificate is not checked.
        let is_of_use = |it: &&Stocked| it.is_valid(now) || it.is_root(&self.provider);
        let (of_use, mut others): (Vec<_>, Vec<_>) = named.into_iter().partition(is_of_use);
        others.retain(|other| !of_use.iter().any(|it| it.stands_in_for(other)));
        [of_use, others].concat()
    }
}

impl Stocked {
    /// Returns whether this certificate can replace the copy `other`, which requires a path to a
    /// trusted CA if `other` has such a path.
    fn stands_in_for(&self, other: &Self) -> bool {
        self.is_rooted || !other.is_rooted
    }

    fn is_of(&self, signer: &Self, provider: &CryptoProvider) -> bool {
        self.facts.issuer == signer.facts.subject
            && is_signed_by(&self.der, &signer.der, provider) == Some(true)
    }

    fn is_valid(&self, now: SystemTime) -> bool {
        self.facts.rank(now) != INVALID
    }

    fn is_root(&self, provider: &CryptoProvider) -> bool {
        let Self { der, facts, .. } = self;
        // A self-issued certificate is not a root if a CA has signed its successor key under the
        // same name.
        let is_next_key =
            || facts.may_sign == Some(true) && is_signed_by(der, der, provider) == Some(false);
        facts.subject == facts.issuer && !is_next_key()
    }
}

impl Chain {
    /// Selects a new chain if the validity rank of any certificate has changed since the last
    /// selection. Otherwise returns `None`.
    pub(super) fn chosen_anew(&self) -> Option<Self> {
        let now = SystemTime::now();
        self.stock.all.iter().find(|it| it.facts.rank(now) != it.facts.rank(self.chosen_at))?;
        Arc::clone(&self.stock).choose()
    }

    /// Returns the chain that remains after the intermediate `old` expires, or `None` if no renewed
    /// copy outlasts `old`.
    pub(super) fn after(&self, old: &Stocked) -> Option<Vec<Der>> {
        let is_copy = |it: &Stocked| {
            (&it.facts.subject, &it.facts.issuer) == (&old.facts.subject, &old.facts.issuer)
        };
        let (own, above) = self.shown.split_first()?;
        let left = above.iter().filter(|it| !is_copy(it) || it.facts.until > old.facts.until);
        left.clone().find(|it| is_copy(it) && it.stands_in_for(old))?;
        Some([own].into_iter().chain(left).map(|it| it.der.clone()).collect())
    }
}

/// Returns the sort key of a chain, lower being better.
fn rank(chain: &[Stocked], now: SystemTime) -> (bool, bool, bool, usize) {
    let ranks = chain.iter().map(|it| it.facts.rank(now));
    let own = chain.first();
    (
        !own.is_some_and(|it| it.is_valid(now)),
        ranks.clone().any(|it| it == INVALID),
        !own.is_some_and(|it| it.is_rooted),
        ranks.map(usize::from).sum(),
    )
}

/// Checks that a certificate matches the private key.
pub(super) fn compare(der: &Der, key: &Arc<dyn SigningKey>) -> Result<(), rustls::Error> {
    CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match()
}

/// The maximum number of certificates that a node presents: twice the longest chain that peers
/// verify.
pub(super) const MOST_SHOWN: usize = 14;
