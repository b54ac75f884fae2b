//! Which of the certificates in its files a node shows, whatever their order: [`Stock`].

use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};

use super::certificate::{Facts, INVALID, is_signed_by, read};

type Der = CertificateDer<'static>;

/// All certificates in the files of a node.
#[derive(Debug)]
pub(super) struct Stock {
    all: Vec<Stocked>,
    key: Arc<dyn SigningKey>,
    provider: Arc<CryptoProvider>,
}

/// One of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stocked {
    der: Der,
    pub(super) facts: Facts,
    /// Whether signatures lead from it to an authority of this node, whatever their dates.
    pub(super) is_rooted: bool,
}

/// What a node shows for some time.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) key: Arc<CertifiedKey>,
    /// The own certificate, and those above it.
    pub(super) shown: Vec<Stocked>,
    stock: Arc<Stock>,
    chosen_at: SystemTime,
}

impl Stock {
    /// Takes those that can be read.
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

    /// Returns the chain for the key that is of most use now.
    pub(super) fn choose(self: Arc<Self>) -> Option<Chain> {
        let now = SystemTime::now();
        let fitting = self.all.iter().filter(|it| compare(&it.der, &self.key).is_ok());
        let chains = fitting.map(|own| self.above(own, now));
        let shown = chains.min_by_key(|chain| rank(chain, now))?;
        let certificates = shown.iter().map(|it| it.der.clone()).collect();
        let key = Arc::new(CertifiedKey::new(certificates, Arc::clone(&self.key)));
        Some(Chain { key, shown, stock: self, chosen_at: now })
    }

    /// Returns a certificate, who has signed it, who has signed that, and so on, without the last
    /// ones, which peers must know by themselves. Where there are several ways up, all are shown:
    /// peers may know the end of any.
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

    /// Returns the certificates of who has signed one. Those that are of no use are among them only
    /// if no other stands in for them, so that peers can say what is wrong.
    fn signers(&self, signed: &Stocked, now: SystemTime) -> Vec<&Stocked> {
        let named = self.all.iter().filter(|it| it.facts.subject == signed.facts.issuer);
        let (right, wrong): (Vec<_>, _) = named.partition(|it| signed.is_of(it, &self.provider));
        let named = if right.is_empty() { wrong } else { right };
        // The dates of a root do not count.
        let is_of_use = |it: &&Stocked| it.is_valid(now) || it.is_root(&self.provider);
        let (of_use, mut others): (Vec<_>, Vec<_>) = named.into_iter().partition(is_of_use);
        others.retain(|other| !of_use.iter().any(|it| it.stands_in_for(other)));
        [of_use, others].concat()
    }
}

impl Stocked {
    /// Returns whether it leads at least as far as another copy.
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
        // An authority may have signed its next key under the same name.
        let is_next_key =
            || facts.may_sign == Some(true) && is_signed_by(der, der, provider) == Some(false);
        facts.subject == facts.issuer && !is_next_key()
    }
}

impl Chain {
    /// Chooses again, if a date has passed since that may change the choice.
    pub(super) fn chosen_anew(&self) -> Option<Self> {
        let now = SystemTime::now();
        self.stock.all.iter().find(|it| it.facts.rank(now) != it.facts.rank(self.chosen_at))?;
        Arc::clone(&self.stock).choose()
    }

    /// Returns what is left to show when one has ended, if a renewed one outlasts it.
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

/// Returns how little use a chain is.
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

/// Checks that a certificate is for a key.
pub(super) fn compare(der: &Der, key: &Arc<dyn SigningKey>) -> Result<(), rustls::Error> {
    CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match()
}

/// The most certificates that a node shows: twice the longest chain that peers follow.
pub(super) const MOST_SHOWN: usize = 14;
