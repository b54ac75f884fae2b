//! The networks of the command line, on which a node is dialled where it was found.
//!
//! A node has an address of its own. From here its name may lead elsewhere, or nowhere; and who
//! comes by the name is no user of the node's machine to it, as one is who comes by the loopback.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tellwire::admin::{Admin, AdminError};
use tellwire::event::NodeEvent;
use tellwire::node::{NodeBuilder, Observed};
use tellwire::transport::{Link, Listener, Privacy, TcpTransport, Tls, Transport, TransportError};
use tellwire::{Address, Endpoint, Node};
use tokio::time::timeout;

use crate::trouble::Trouble;

/// The networks, and where nodes were found.
#[derive(Debug, Clone)]
pub(crate) struct Ways {
    tcp: TcpTransport,
    /// None without certificates.
    tls: Option<Tls>,
    /// What to dial for the address of a node.
    found: Arc<Mutex<HashMap<Address, Address>>>,
    /// Whether the command only talks to actors, which others than operators may do too.
    pub(crate) is_for_actors: bool,
}

/// The way to nodes whose addresses have one scheme. They may listen by other ones too.
#[derive(Debug)]
struct Scheme {
    name: &'static str,
    ways: Ways,
}

impl Ways {
    pub(crate) fn new(tls: Option<Tls>) -> Self {
        Self { tcp: TcpTransport::new(), tls, found: Arc::default(), is_for_actors: false }
    }

    /// Returns the scheme of nodes that are named without one.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "tls" } else { "tcp" }
    }

    /// Refuses a scheme by which nobody can be dialled.
    pub(crate) fn check(&self, scheme: &str) -> Result<(), Trouble> {
        match scheme {
            "tcp" => Ok(()),
            "tls" if self.tls.is_some() => Ok(()),
            "tls" => Err(Trouble::usage("tls:// needs --ca, and mostly --cert and --key too")),
            other => {
                Err(Trouble::usage(format!("no way to {other}://; there are tcp:// and tls://")))
            }
        }
    }

    /// Gives a client these networks. Its own address has the scheme of the node that it is for.
    pub(crate) fn begin(&self, mut builder: NodeBuilder, of: &str) -> NodeBuilder {
        let (first, others): (Vec<_>, Vec<_>) = SCHEMES.into_iter().partition(|name| *name == of);
        for name in first.into_iter().chain(others) {
            builder = builder.transport(Scheme { name, ways: self.clone() });
        }
        // Which network it is, the user has said.
        builder.allow_plaintext()
    }

    /// Returns the address of the node that answers at this one, and has it dialled here from then
    /// on.
    pub(crate) async fn meet(&self, node: &Node, at: Address) -> Result<Address, Trouble> {
        let answered = self.who_answers(node, &at).await?;
        if answered == at {
            return Ok(at);
        }
        // A name may stand for many nodes, of which one is to answer all that follows.
        let places = self.tcp.places(&at).await;
        for place in places.into_iter().filter(|place| *place != at) {
            if let Ok(answered) = self.who_answers(node, &place).await {
                self.found.lock().insert(answered.clone(), place);
                return Ok(answered);
            }
        }
        self.found.lock().insert(answered.clone(), at);
        Ok(answered)
    }

    /// Asks the node at an address, which says so if that is not its own.
    async fn who_answers(&self, node: &Node, at: &Address) -> Result<Address, Trouble> {
        let mut events = node.events();
        let answer = self.greet(node, at).await;
        while let Ok(Some(event)) = timeout(Duration::ZERO, events.next()).await {
            if let Observed::Item(NodeEvent::Introduced { asked, answered }) = event {
                if asked == *at {
                    return Ok(answered);
                }
            }
        }
        answer.map(|()| at.clone())
    }

    /// Waits until there is a link, and the node there has dealt with all that came before.
    pub(crate) async fn greet(&self, node: &Node, at: &Address) -> Result<(), Trouble> {
        // Not always: earlier versions make a dead letter of a question for no service.
        let admin = if self.is_for_actors { Admin::of_no_service } else { Admin::new };
        match admin(node, at).map_err(Trouble::usage)?.ping().await {
            Err(error @ AdminError::Ask { .. }) => Err(error.into()),
            // Whatever it answers, it is there.
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Transport for Scheme {
    fn scheme(&self) -> &'static str {
        self.name
    }

    fn privacy(&self) -> Privacy {
        if self.name == "tcp" { Privacy::Plaintext } else { Privacy::Encrypted }
    }

    async fn listen(&self, _: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        Err(TransportError::Closed)
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let to = self.ways.found.lock().get(to).unwrap_or(to).clone();
        match &self.ways.tls {
            Some(tls) if to.scheme() == "tls" => tls.dial(&to).await,
            _ => self.ways.tcp.dial(&to).await,
        }
    }
}

/// The schemes that the address of a node may have.
const SCHEMES: [&str; 4] = ["tcp", "tls", "quic", "unix"];
