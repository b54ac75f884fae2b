//! Client nodes, which only dial out. A client has an address like any other node, but the address
//! cannot be dialled.

use async_trait::async_trait;

use crate::address::{AddressError, Endpoint, NOWHERE, UniqueAddress};
use crate::node::mailbox::sink::GossipSink;
use crate::transport::{Link, Listener, TransportError};

/// The listener of a client, which never accepts a connection.
#[derive(Debug)]
pub(super) struct ClientListener(Endpoint);

/// Discards gossip. A client cannot be a member, because other members could not dial the client.
#[derive(Debug)]
pub(super) struct NoGossip;

impl ClientListener {
    /// Creates a listener with a random endpoint, which is unique among clients.
    pub(super) fn new(scheme: &str, random: u64) -> Result<Self, AddressError> {
        Ok(Self(Endpoint::new(scheme, &format!("client-{random:016x}{NOWHERE}"), 1)?))
    }
}

#[async_trait]
impl Listener for ClientListener {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        std::future::pending().await
    }
}

impl GossipSink for NoGossip {
    fn receive(&self, _: &UniqueAddress, _: &[u8]) {}

    fn generation(&self) -> Option<u64> {
        Some(0)
    }
}
