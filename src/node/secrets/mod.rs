//! The secrets with which a node admits its peers.
//!
//! - The shared secret applies to all links, and is required unless it is optional. A peer that
//!   proves it is `Peers::Authenticated`.
//! - The user's secret applies to plaintext links on this machine. A node without a shared secret
//!   or `allow_plaintext` requires it, both of its diallers and of the loopback listeners that it
//!   dials, because any user can bind a free port. All other nodes offer it.
//!
//! Both use the same exchange. A dialler sends the proofs of its shared secret, [`END_OF_SHARED`],
//! and the proofs of its user's secret. The latter also cover the dialled socket address, so that
//! another user cannot forward them from a port of their own.
//!
//! Every proof covers the acceptor's advertised address, and nodes and clients dial only that
//! address. The command also dials other addresses, where the proofs of its shared secret cover the
//! socket address as well. The released version cannot verify such proofs, so they are not used at
//! the advertised address.
//!
//! An acceptor without a shared secret sends the marker after its proof. To a node that does not
//! know the marker, it is a proof that does not match.

mod user;

use std::net::SocketAddr;
use std::sync::OnceLock;

use parking_lot::Mutex;

use self::user::UserSecret;
use crate::address::Address;
use crate::association::control::Refusal;
use crate::deterministic::HashSet;
use crate::secret::{Code, Greeting, SharedSecret, Side};
use crate::transport::is_loopback;

/// The secrets of a node.
pub(crate) struct Secrets {
    shared: Option<SharedSecret>,
    /// Set at the start if the node listens in plaintext. Otherwise the first link that can use the
    /// secret reads it, because a listener may create the file after this node has started.
    user: OnceLock<UserSecret>,
    is_user_required: bool,
    verifies_listeners: bool,
    always_verifies: bool,
    /// The addresses beyond loopback to which unverified listeners have referred this node.
    redirects: Mutex<HashSet<Address>>,
}

/// How a node uses plaintext, which decides where the user's secret applies.
#[derive(Clone, Copy)]
pub(crate) struct PlaintextUse {
    pub(crate) listener: PlaintextListener,
    /// Whether the node may dial plaintext, and has not asked for that with `allow_plaintext`.
    pub(crate) dials_by_default: bool,
    /// Whether the node verifies loopback listeners regardless of its other options.
    pub(crate) always_verifies: bool,
}

/// Whom the plaintext listeners of a node are meant for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlaintextListener {
    Absent,
    Private,
    Open,
}

/// The secrets that apply to one link.
#[derive(Clone, Copy)]
pub(crate) struct LinkSecrets<'a> {
    pub(crate) shared: Option<&'a SharedSecret>,
    pub(crate) user: Option<&'a SharedSecret>,
}

/// The socket address to which a dialler has connected, and which its proofs name.
#[derive(Clone, Copy)]
pub(crate) struct ProvedSocket {
    pub(crate) address: SocketAddr,
    /// Whether the acceptor advertises another address.
    pub(crate) is_rerouted: bool,
}

/// What the answer of a dialler proves.
pub(crate) enum Proved {
    Shared,
    User,
    Nothing,
}

/// The acceptor's evaluation of a dialler's answer.
pub(crate) struct Verdict {
    pub(crate) proved: Proved,
    /// Whether the dialler has a shared secret, which need not match.
    pub(crate) has_shared: bool,
    /// The acceptor's own proofs.
    pub(crate) reply: Vec<Code>,
}

impl Secrets {
    pub(crate) fn new(
        shared: Option<SharedSecret>,
        plaintext: PlaintextUse,
    ) -> Result<Self, String> {
        let PlaintextUse { listener, dials_by_default, always_verifies } = plaintext;
        let is_user_required = listener == PlaintextListener::Private && shared.is_none();
        let is_shared_required = shared.as_ref().is_some_and(|secret| !secret.is_optional);
        let verifies_listeners =
            !is_shared_required && (always_verifies || dials_by_default && shared.is_none());
        let user = if is_user_required {
            Some(UserSecret::find_or_create()?)
        } else if listener != PlaintextListener::Absent && !is_shared_required {
            // An open listener needs the secret only to prove it to the diallers of its user, whose
            // refusals name the file.
            UserSecret::find_or_create().ok()
        } else {
            None
        };
        if is_user_required && !user.as_ref().is_some_and(UserSecret::is_stored) {
            tracing::info!(
                "cannot create a secret file, so only this process can connect to its loopback \
                 endpoints; set TELLWIRE_SECRET_FILE to a writable path"
            );
        }
        let user = user.map(OnceLock::from).unwrap_or_default();
        let redirects = Mutex::default();
        Ok(Self { shared, user, is_user_required, verifies_listeners, always_verifies, redirects })
    }

    /// Returns whether every peer must know the shared secret.
    pub(crate) fn is_shared_required(&self) -> bool {
        self.shared.as_ref().is_some_and(|secret| !secret.is_optional)
    }

    /// Returns whether the plaintext listeners admit only peers that know the user's secret.
    pub(crate) fn is_user_required(&self) -> bool {
        self.is_user_required
    }

    /// Returns whether a dialled plaintext listener on loopback must prove a secret.
    pub(crate) fn verifies_listeners(&self) -> bool {
        self.verifies_listeners
    }

    /// Returns whether this node is the command's client, without `--allow-plaintext`.
    pub(crate) fn always_verifies(&self) -> bool {
        self.always_verifies
    }

    /// Records that a listener which must prove a secret has referred this node to `address`.
    ///
    /// The referral precedes all proofs, so the listener at `address` inherits the requirement.
    pub(crate) fn record_redirect(&self, address: &Address) {
        let mut redirects = self.redirects.lock();
        if !is_loopback(address.host()) && redirects.len() < MAX_REDIRECTS {
            redirects.insert(address.clone());
        }
    }

    /// Returns whether an unverified listener may have referred this node to `address`.
    pub(crate) fn may_be_redirect(&self, address: &Address) -> bool {
        let redirects = self.redirects.lock();
        redirects.len() == MAX_REDIRECTS || redirects.contains(address)
    }

    /// Returns the secrets for a link. The user's secret applies only to plaintext on this machine.
    pub(crate) fn for_link(&self, is_local_plaintext: bool) -> LinkSecrets<'_> {
        let applies = is_local_plaintext && !self.is_shared_required();
        let user = applies.then(|| self.user()).flatten();
        LinkSecrets { shared: self.shared.as_ref(), user: user.map(|user| &user.secret) }
    }

    /// Returns a text that explains at which addresses the command's shared secret is valid.
    pub(crate) fn route_hint(&self) -> Option<String> {
        let hint = "over tcp://, connect to the address that the node advertises, or pass \
                    `--allow-plaintext` if you trust the port forward or load balancer in between, \
                    or if the node runs an older version";
        (self.always_verifies && self.shared.is_some()).then(|| hint.to_owned())
    }

    /// Returns a text that explains a refused plaintext link on this machine.
    pub(crate) fn hint(&self) -> Option<String> {
        if self.is_shared_required() {
            return self.route_hint();
        }
        Some(UserSecret::describe(self.user.get()))
    }

    fn user(&self) -> Option<&UserSecret> {
        self.user.get().or_else(|| UserSecret::find().map(|found| self.user.get_or_init(|| found)))
    }
}

impl LinkSecrets<'_> {
    pub(crate) fn is_empty(self) -> bool {
        self.shared.is_none() && self.user.is_none()
    }

    /// Returns the dialler's proofs. With `socket`, the proofs of the user's secret are valid only
    /// for a node at that socket address, as are all proofs on a rerouted link.
    pub(crate) fn answer(self, greeting: &Greeting, socket: Option<ProvedSocket>) -> Vec<Code> {
        let side = match socket {
            Some(socket) if socket.is_rerouted => Side::DiallerAt { dialled: socket.address },
            _ => Side::Dialler,
        };
        let dialled = socket.map(|socket| socket.address);
        let shared_codes = self.shared.map(|secret| secret.codes(side, greeting));
        let mut codes = shared_codes.unwrap_or_default();
        codes.push(END_OF_SHARED);
        // An operator may pass the file of the acceptor's user as a shared secret.
        for secret in self.user.into_iter().chain(self.shared) {
            codes.extend(secret.codes(Side::SameUser { dialled }, greeting));
        }
        codes
    }

    /// Verifies the dialler's proofs, for a node at the socket addresses `own_sockets`.
    pub(crate) fn verify(
        self,
        greeting: &Greeting,
        own_sockets: impl Iterator<Item = SocketAddr> + Clone,
        codes: &[Code],
    ) -> Verdict {
        let mut parts = codes.split(|code| *code == END_OF_SHARED);
        let shared_codes = parts.next().unwrap_or_default();
        let user_codes = parts.next().unwrap_or_default();
        let check = |secret: Option<&SharedSecret>, side, codes| {
            let known = secret?.proved(side, greeting, codes)?;
            Some(known.codes(Side::Acceptor, greeting))
        };
        let rerouted = own_sockets.clone().map(|dialled| Side::DiallerAt { dialled });
        let check_user = || {
            let mut allowed = own_sockets.map(Some).chain([None]);
            allowed.find_map(|dialled| check(self.user, Side::SameUser { dialled }, user_codes))
        };
        let (proved, mut reply) = std::iter::once(Side::Dialler)
            .chain(rerouted)
            .find_map(|side| check(self.shared, side, shared_codes))
            .map(|reply| (Proved::Shared, reply))
            .or_else(|| check_user().map(|reply| (Proved::User, reply)))
            .unwrap_or((Proved::Nothing, Vec::new()));
        if self.shared.is_none() {
            reply.push(END_OF_SHARED);
        }
        Verdict { proved, has_shared: !shared_codes.is_empty(), reply }
    }

    /// Returns the refusal for a peer that has not proved a required secret.
    pub(crate) fn refusal(self, peer_has_shared: bool) -> Refusal {
        if self.shared.is_some() == peer_has_shared {
            Refusal::OtherSecret
        } else {
            Refusal::NoSecret
        }
    }
}

/// The marker after which no proof of a shared secret follows. No real proof has this value.
pub(crate) const END_OF_SHARED: Code = [0; 32];
/// The maximum number of recorded redirects. At this limit, every address counts as a redirect.
const MAX_REDIRECTS: usize = 1024;
