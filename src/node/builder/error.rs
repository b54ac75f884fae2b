//! Startup errors; see [`StartError`].

use std::path::PathBuf;

use crate::address::{Address, AddressError, Endpoint};
use crate::codec::RegistryError;
use crate::files::display_path;
use crate::membership::machine::JoinError;
use crate::membership::profile::ProfileError;
use crate::membership::settings::ClusterSettingsError;
use crate::node::cluster::seeds::SeedError;
use crate::node::mailbox::directory::RegisterError;
use crate::settings::SettingsError;
use crate::transport::{TransportError, missing_transport_hint, with_causes};

/// The error returned when a node fails to start. No part of the node is left running.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// Neither `listen` nor `client` was called.
    #[error("no endpoint to listen on: call `listen`, or `client` for a node that only dials out")]
    NoEndpoint,
    /// A client was also configured to listen. This is a configuration error.
    #[error("a client cannot listen: remove either `client`, or `listen` and `advertise`")]
    ClientListens,
    /// An endpoint or the system name is malformed. This is a configuration error.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// No transport supports the endpoint's scheme. Add a transport with `transport`, or enable the
    /// Cargo feature that provides the scheme.
    #[error("no transport for scheme `{scheme}`: {}", missing_transport_hint(scheme))]
    UnknownScheme {
        /// The unsupported scheme.
        scheme: String,
    },
    /// Two transports have the same scheme. This is a configuration error.
    #[error("two transports for scheme `{scheme}`")]
    DuplicateScheme {
        /// The duplicate scheme.
        scheme: &'static str,
    },
    /// The node's address is unspecified, such as `0.0.0.0`, so peers cannot dial the node. Set a
    /// reachable address with `advertise`.
    #[error("peers cannot dial {address}: call `advertise` with a reachable address")]
    NotDialable {
        /// The address that would have been advertised.
        address: Address,
    },
    /// The transport is unencrypted, and the endpoint is not on the loopback interface. Choose
    /// another transport, or accept the risk with `allow_plaintext`.
    #[error(
        "{endpoint} is not on loopback and the transport is unencrypted: call `allow_plaintext` \
         if this is intended"
    )]
    Plaintext {
        /// The unencrypted endpoint.
        endpoint: Endpoint,
    },
    /// The endpoint is unencrypted, although the node has an encrypted transport or a database URL.
    /// Choose the encrypted scheme, or accept the risk with `allow_plaintext`.
    #[error(
        "{endpoint} is not encrypted, and this node has an encrypted transport or a database URL: \
         use the encrypted scheme, or call `allow_plaintext` if this is intended"
    )]
    Unencrypted {
        /// The unencrypted endpoint.
        endpoint: Endpoint,
    },
    /// A setting is out of range. This is a configuration error.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The shared secret is invalid, for example too short, or the file with the user's secret is
    /// invalid or open to all users. This is a configuration error.
    #[error("invalid shared secret: {why}")]
    Secret {
        /// The reason why the secret is invalid.
        why: String,
    },
    /// The [lease backend](crate::node::NodeBuilder::lease) refused the request or did not answer.
    #[error("the request to the lease backend failed: {why}")]
    Lease {
        /// The backend's error message.
        why: String,
    },
    /// The URL of the node's database is invalid, conflicts with another option, or names a
    /// database that cannot be opened.
    #[error("cannot use the database: {why}")]
    Database {
        /// The cause, which never contains a password.
        why: String,
    },
    /// A cluster setting is out of range. This is a configuration error.
    #[error(transparent)]
    Cluster(#[from] ClusterSettingsError),
    /// A role, version or data centre is not a valid label, or there are more than 24 roles. This
    /// is a configuration error.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// A seed is invalid. This is a configuration error.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// The [members file](crate::node::NodeBuilder::members_file) is unreadable or invalid, or its
    /// location cannot be written. The file is unchanged.
    #[error("cannot use the members file `{}`: {why}", display_path(path))]
    MembersFile {
        /// The path of the file.
        path: PathBuf,
        /// The cause and the remedy.
        why: String,
    },
    /// The node cannot start joining through the given seeds. This is a configuration error.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Seeds were given to a node with a gossip sink, which cannot join a cluster. This is a
    /// configuration error.
    #[error("a node with a custom gossip sink cannot join a cluster")]
    NoMembership,
    /// The codec registry cannot be built, or lacks a required entry.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// An actor passed to the builder cannot be registered. This is a configuration error.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// The transport cannot listen on the endpoint.
    #[error("{}", with_causes(.0))]
    Transport(#[from] TransportError),
    /// The [dashboard](crate::node::NodeBuilder::dashboard) cannot be served at the given address.
    #[cfg(feature = "page")]
    #[error("cannot serve the dashboard at {at}: {why}")]
    Page {
        /// The dashboard's address.
        at: String,
        /// The reason for the failure.
        why: String,
    },
    /// `offset_store` was called with two different stores. This is a configuration error.
    #[error("a node has one offset store: call `offset_store` only once")]
    TwoOffsetStores,
    /// The node was started outside a tokio runtime.
    #[error("a node must be started inside a tokio runtime")]
    NoRuntime,
    /// `wrap_sink` was called twice, or together with `sink`.
    #[error("a node has one custom sink: nest the sinks in a single call of `wrap_sink`")]
    SeveralSinks,
}

debug_in_words!(StartError);
