//! Connection from the command-line tool to the queried node.

use std::path::Path;
use std::time::Duration;

use tellwire::admin::{Admin, AdminError, MemberReport, probe_system};
use tellwire::node::{AssociationSnapshot, NodeBuilder};
use tellwire::transport::{Identity, LinkError, Tls};
use tellwire::{Address, AssociationState, Endpoint, Node, RemoteRef, SharedSecret};
use tokio::time::{Instant, sleep};

use crate::arguments::{Command, Place, split};
use crate::error::Trouble;
use crate::output::notice;
use crate::transports::Ways;

/// A client node, connected to the node that receives the queries.
pub(crate) struct Connection {
    pub(crate) node: Node,
    pub(crate) address: Address,
    pub(crate) admin: Admin,
    pub(crate) wait: Duration,
    ways: Ways,
    /// The scheme of the dialled address, which may differ from the node's advertised address.
    scheme: String,
}

/// The transports and credentials with which the client connects.
struct Pass {
    ways: Ways,
    secret: Option<SharedSecret>,
}

impl Connection {
    /// Connects to the node that the subcommand names, or otherwise to the node in the global
    /// options.
    pub(crate) async fn open(place: &Place, command: &Command) -> Result<Self, Trouble> {
        let mut pass = Pass::read(place)?;
        pass.ways.is_for_actors =
            matches!(command, Command::Tell(_) | Command::Ask(_) | Command::Replay { .. });
        let named = command.address().unwrap_or_else(|| place.node.clone());
        let advise = |trouble, link: Option<LinkError>| match trouble {
            Trouble::Silent(why) => {
                Trouble::Silent(why + place.advice(command, link.map(|link| link.code())))
            }
            trouble => trouble,
        };
        let mut link = None;
        let at =
            address(&named, &pass, &mut link).await.map_err(|trouble| advise(trouble, link))?;
        let scheme = at.scheme().to_owned();
        let builder = pass.begin(Node::builder(at.system()).client(), &scheme);
        let builder = match command {
            Command::Replay { .. } => builder.replies_in_any_format(),
            _ => builder.replies_in_json(),
        };
        let node = builder.start().await.map_err(Trouble::usage)?;
        let link = || Admin::new(&node, &at).ok()?.link_error();
        let met = pass.ways.meet(&node, at.clone()).await;
        let address = met.map_err(|trouble| advise(trouble, link()))?;
        let admin = Admin::new(&node, &address).map_err(Trouble::usage)?;
        Ok(Self { node, address, admin, wait: place.wait, ways: pass.ways, scheme })
    }

    /// Returns an admin client for another node. Queries to a member are forwarded by the connected
    /// node, and any other node is dialled directly.
    pub(crate) async fn to(&self, named: &str, members: &[MemberReport]) -> Result<Admin, Trouble> {
        let wanted = tidy(named);
        let at: Address = match find(named, members) {
            Some(member) if member == self.address => return Ok(self.admin.clone()),
            Some(member) => return Ok(self.admin.of(&member)),
            None if wanted.contains('@') => wanted.parse().map_err(Trouble::usage)?,
            None => {
                let endpoint: Endpoint =
                    with_scheme(&wanted, &self.scheme).parse().map_err(Trouble::usage)?;
                endpoint.with_system(self.address.system()).map_err(Trouble::usage)?
            }
        };
        // If the node does not answer, the next query reports the error.
        let address = self.ways.meet(&self.node, at.clone()).await.unwrap_or(at);
        Admin::new(&self.node, &address).map_err(Trouble::usage)
    }

    /// Returns a reference to an actor on the connected node. The path may include a node address,
    /// which is ignored.
    pub(crate) fn actor(&self, path: &str, entity: Option<&str>) -> Result<RemoteRef, Trouble> {
        let local = split(path).map_or(path, |(_, local)| local).trim_start_matches('/');
        let actor =
            self.node.resolve(format!("{}/{local}", self.address)).map_err(Trouble::usage)?;
        match entity {
            Some(key) => tellwire::admin::entity_at(actor, key).map_err(Trouble::usage),
            None => Ok(actor),
        }
    }

    /// Returns a reference to an entity's kind on the node that owns the entity, if the owner
    /// answers directly.
    ///
    /// The owner replies in JSON to a directly connected client, but not to an ask that another
    /// node relays.
    pub(crate) async fn home(&self, path: &str, key: &str) -> Option<RemoteRef> {
        let local = split(path).map_or(path, |(_, local)| local).trim_start_matches('/');
        let home = self.admin.home(local.strip_prefix("entity/")?, key).await.ok()??;
        let admin = self.to(&home, &[]).await.ok()?;
        admin.ping().await.ok()?;
        self.node.resolve(format!("{home}/{local}")).ok()
    }

    /// Waits until a link is up, so that each side knows which message types the other side
    /// accepts.
    pub(crate) async fn greet(&self) -> Result<(), Trouble> {
        self.ways.greet(&self.node, &self.address).await
    }

    pub(crate) fn link(&self) -> Option<AssociationSnapshot> {
        self.node.associations().into_iter().find(|link| link.address == self.address)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.link().is_some_and(|link| link.state == AssociationState::Up)
    }

    /// Waits until all messages queued for the node are sent. Returns `false` if the link goes
    /// down, or if the queue makes no progress for `self.wait`.
    pub(crate) async fn all_sent(&self) -> bool {
        let (mut waiting, mut since) = (usize::MAX, Instant::now());
        loop {
            let Some(link) = self.link().filter(|_| self.is_up()) else { return false };
            match link.queued_frames {
                0 => return true,
                now if now < waiting => (waiting, since) = (now, Instant::now()),
                _ if since.elapsed() > self.wait => return false,
                _ => {}
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn close(&self) {
        self.node.shutdown(Duration::from_millis(500)).await;
    }
}

/// Runs a query, and retries failures for up to `PERSISTENCE`. Returns the response, and whether a
/// retry was needed.
///
/// A node may be rejoining its cluster, and thus briefly unavailable, just when the interesting
/// events occur.
pub(crate) async fn persist<T>(
    ask: impl AsyncFn() -> Result<T, AdminError>,
) -> Result<(T, bool), AdminError> {
    let (begin, mut was_away) = (Instant::now(), false);
    loop {
        match ask().await {
            // `Refused` comes from the forwarding member, if there is one. Retrying after `Unknown`
            // is safe, because repeating a recording query only continues the recording.
            Err(
                error @ (AdminError::Ask { .. }
                | AdminError::Refused { .. }
                | AdminError::Unknown { .. }),
            ) if begin.elapsed() < PERSISTENCE => {
                if !was_away {
                    notice(&format!("trying again for {PERSISTENCE:?}: {error}"));
                    was_away = true;
                }
                sleep(Duration::from_secs(1)).await;
            }
            answered => return answered.map(|answer| (answer, was_away)),
        }
    }
}

/// Finds the member named by a full address, or by host and port.
pub(crate) fn find(named: &str, members: &[MemberReport]) -> Option<Address> {
    let member = members.iter().find(|member| is_named(named, &member.node))?;
    member.address().parse().ok()
}

/// Returns whether `named` refers to `node`. If `named` includes an incarnation, the incarnation
/// must match too.
pub(crate) fn is_named(named: &str, node: &str) -> bool {
    let (address, uid) = node.split_once('#').unwrap_or((node, ""));
    let wanted = named.split_once('#').map(|(_, uid)| tidy(uid));
    is_meant(named, address) && wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(uid))
}

/// Returns whether `named` matches `address`, either as a full address or by host and port.
pub(crate) fn is_meant(named: &str, address: &str) -> bool {
    let wanted = tidy(named);
    let place = wanted.rsplit("://").next().unwrap_or(&wanted);
    address == wanted || address.ends_with(&format!("@{place}"))
}

/// Resolves a node's name to a full address. If the name has only a host and port, probes the node
/// for its system name.
async fn address(
    named: &str,
    pass: &Pass,
    link: &mut Option<LinkError>,
) -> Result<Address, Trouble> {
    let named = tidy(named);
    if named.contains('@') {
        let address: Address = named.parse().map_err(Trouble::usage)?;
        return pass.ways.check(address.scheme()).map(|()| address);
    }
    let scheme = pass.ways.scheme();
    let endpoint: Endpoint = with_scheme(&named, scheme).parse().map_err(Trouble::usage)?;
    pass.ways.check(endpoint.scheme())?;
    let begin = |builder| pass.begin(builder, endpoint.scheme());
    let system = probe_system(&endpoint, begin, link).await?;
    endpoint.with_system(&system).map_err(Trouble::usage)
}

fn with_scheme(named: &str, scheme: &str) -> String {
    if named.contains("://") { named.to_owned() } else { format!("{scheme}://{named}") }
}

/// Strips the characters that tend to be copied along with an address, and the incarnation.
fn tidy(named: &str) -> String {
    let is_around =
        |letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'' | '\u{feff}' | '/');
    named.trim_matches(is_around).split('#').next().unwrap_or_default().to_owned()
}

impl Pass {
    fn read(place: &Place) -> Result<Self, Trouble> {
        let identity = match (&place.ca, &place.cert, &place.key) {
            (Some(ca), Some(cert), Some(key)) => Some(Identity::from_pem_files(cert, key, ca)),
            (Some(ca), None, None) => Some(Identity::anonymous(ca)),
            (None, None, None) => None,
            _ => return Err(Trouble::usage("--cert and --key need each other, and --ca as well")),
        };
        let identity = identity.transpose().map_err(Trouble::usage)?;
        let allowed = place.allow.as_deref().unwrap_or_default().split(',').map(str::trim);
        let identity = identity.map(|it| it.allow(allowed.filter(|name| !name.is_empty())));
        let secret = place.secret_file.as_deref().map(secret).transpose()?;
        Ok(Self { ways: Ways::new(identity.map(Tls::new)), secret })
    }

    fn begin(&self, builder: NodeBuilder, scheme: &str) -> NodeBuilder {
        let builder = self.ways.begin(builder, scheme);
        match &self.secret {
            Some(secret) => builder.shared_secret(secret.clone()),
            None => builder,
        }
    }
}

/// Reads the shared secret from a file. The error omits the argument, because the user may have
/// passed the secret instead of a path.
fn secret(file: &Path) -> Result<SharedSecret, Trouble> {
    let refused = |error| {
        format!("--secret-file, or TELLWIRE_SECRET_FILE, names no file that can be read: {error}")
    };
    Ok(std::fs::read(file).map_err(|error| Trouble::usage(refused(error)))?.into())
}

/// How long `persist` retries a node that does not answer.
const PERSISTENCE: Duration = Duration::from_secs(30);
