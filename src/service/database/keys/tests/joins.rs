//! Joins while members lack the database, with whole nodes in virtual time. The links are in
//! memory, and check keys as TLS does, but without proof of possession.

use std::io;

use fastrand::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::address::{Address, Endpoint};
use crate::membership::MemberStatus;
use crate::transport::{
    InProcessNetwork, Link, Listener, PeerNames, Privacy, Transport, TransportError,
};

/// The time within which a node with the database joins.
const JOIN_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Site {
    database: SimulatedDatabase,
    network: InProcessNetwork,
}

struct Host {
    node: Node,
    connection: DatabaseConnection,
    key: Key,
}

/// A transport whose links begin with an exchange of keys.
#[derive(Debug, Clone)]
struct Keyed {
    network: InProcessNetwork,
    known: Arc<KnownKeys>,
    /// Empty until the node has written its row.
    own: watch::Receiver<Key>,
}

#[derive(Debug)]
struct KeyedListener {
    transport: Keyed,
    listener: Box<dyn Listener>,
    handshakes: JoinSet<io::Result<Link>>,
}

impl Site {
    async fn start(&self, name: &str) -> Host {
        let connection = self.database.connect();
        let directory = connection.store().session().directory().unwrap();
        let known = Arc::new(KnownKeys::new(Arc::clone(&directory), "Shop"));
        let (publish, own) = watch::channel(Key::new());
        let transport = Keyed { network: self.network.clone(), known: Arc::clone(&known), own };
        let builder = Node::builder("Shop").transport(transport).listen(format!("mem://{name}:1"));
        let builder = builder.random_seed(fnv1a(name.bytes()));
        let node = builder.start_in(connection.store()).await.unwrap();
        let filter = Filter::Addresses(vec![node.address().to_string()]);
        let row = directory.select("Shop", filter).await.unwrap().remove(0);
        let key = row.key.clone();
        known.start(&node, row);
        publish.send_replace(key.clone());
        Host { node, connection, key }
    }

    async fn cluster(&self, size: usize) -> Vec<Host> {
        let mut hosts = Vec::new();
        for number in 0..size {
            let host = self.start(&format!("member-{number}")).await;
            host.node.cluster().when_up().await.unwrap();
            hosts.push(host);
        }
        sleep(10 * SECOND).await;
        hosts
    }
}

impl Host {
    async fn joins(&self) -> bool {
        matches!(timeout(JOIN_TIME, self.node.cluster().when_up()).await, Ok(Ok(_)))
    }

    async fn reaches(&self, other: &Self) -> bool {
        let address = other.node.address();
        let service = RemoteRef::to_service(self.node.core(), SERVICE_PATH, &address).unwrap();
        service.ask::<_, KeyVerdicts>(&KeyQuery(Vec::new()), JOIN_TIME).await.is_ok()
    }

    fn members_up(&self) -> usize {
        let members = self.node.cluster().members();
        members.iter().filter(|member| member.status() == MemberStatus::Up).count()
    }
}

impl Keyed {
    async fn handshake(mut self, link: Link) -> io::Result<Link> {
        let own = self.own.wait_for(|key| !key.is_empty()).await.map(|key| key.clone());
        let mut key = own.map_err(|_| io::ErrorKind::NotConnected)?;
        let remote = link.remote().to_owned();
        let (mut reader, mut writer) = link.split();
        writer.write_all(&key).await?;
        writer.flush().await?;
        reader.read_exact(&mut key).await?;
        let names = PeerNames::default();
        names.record(self.known.identify(key).await.map_err(io::Error::other)?);
        Ok(Link::new(reader, writer, remote).with_peer_names(names))
    }
}

#[async_trait]
impl Transport for Keyed {
    fn scheme(&self) -> &'static str {
        self.network.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.network.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let listener = self.network.listen(endpoint).await?;
        let handshakes = JoinSet::new();
        Ok(Box::new(KeyedListener { transport: self.clone(), listener, handshakes }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let link = self.clone().handshake(self.network.dial(to).await?).await;
        link.map_err(|source| TransportError::Unreachable { endpoint: to.endpoint(), source })
    }
}

#[async_trait]
impl Listener for KeyedListener {
    fn endpoint(&self) -> &Endpoint {
        self.listener.endpoint()
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        loop {
            tokio::select! { biased;
                Some(finished) = self.handshakes.join_next() => {
                    if let Ok(Ok(link)) = finished {
                        return Ok(link);
                    }
                }
                link = self.listener.accept() => {
                    self.handshakes.spawn(self.transport.clone().handshake(link?));
                }
            }
        }
    }
}

/// However long any one member has lacked the database, new nodes join and reach every member. The
/// fault outlasts every time limit of a key.
#[tokio::test(start_paused = true)]
async fn nodes_join_for_as_long_as_a_member_lacks_the_database() {
    for (seed, (size, cut)) in (0..).zip([(2, 0), (2, 1), (3, 0), (3, 2)]) {
        let mut random = Rng::with_seed(seed);
        let site = Site::default();
        let members = site.cluster(size).await;
        members[cut].connection.cut();
        let cut_at = Instant::now();
        for (round, age) in [2, 25, 70, 200, 700].into_iter().enumerate() {
            sleep_until(cut_at + age * SECOND + SECOND.mul_f64(5.0 * random.f64())).await;
            let mut newcomers = Vec::new();
            for number in 0..random.usize(1..=2) {
                newcomers.push(site.start(&format!("new-{round}-{number}")).await);
            }
            let context = format!("{age} s after member {cut} of {size} has lost the database");
            for newcomer in &newcomers {
                assert!(newcomer.joins().await, "{context}");
                for member in &members {
                    assert!(newcomer.reaches(member).await, "{context}");
                }
            }
            for newcomer in newcomers {
                newcomer.node.shutdown(20 * SECOND).await;
            }
        }
        for member in members {
            member.node.shutdown(Duration::ZERO).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn joining_node_refuses_a_revoked_key_whose_row_was_restored() {
    let site = Site::default();
    let mut members = site.cluster(3).await;
    let revoked = members.remove(2);
    let backup = site.database.server.checkpoint().unwrap();
    revoked.connection.cut();
    let directory = members[0].connection.store().session().directory().unwrap();
    directory.remove(revoked.key.clone()).await.unwrap();
    sleep(120 * SECOND).await;
    assert_eq!(members[0].members_up(), 2);
    site.database.server.revert_to(backup).unwrap();
    sleep(60 * SECOND).await;

    let newcomer = site.start("new").await;
    let known = newcomer.node.core().slots.get::<KnownKeys>().unwrap();
    let refusal = known.identify(revoked.key.clone()).await.err().map(|error| error.kind());
    assert_eq!(refusal, Some(LinkErrorKind::Authentication));
    assert!(newcomer.joins().await);
    assert!(!newcomer.reaches(&revoked).await);
}
