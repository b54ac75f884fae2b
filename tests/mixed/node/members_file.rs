//! The mode that hosts a singleton in a cluster with seeds, and without a lease backend.

use std::error::Error;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tellwire::Node;
use tellwire::address::{Address, Endpoint};
use tellwire::membership::MemberStatus;
use tellwire::node::{Actor, Context};
use tellwire::transport::{Link, Listener, Privacy, TcpTransport, Transport, TransportError};
use tokio::task::spawn_blocking;

use super::endpoint;

/// Answers each line of input with the number of members that are `Up`.
pub(super) async fn run(log: &str, file: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("Mixed")
        .transport(OneMachine(TcpTransport::new()))
        .listen(endpoint())
        .advertise(by_name(&endpoint()))
        .seeds(seeds.iter().map(|seed| by_name(seed)))
        .allow_plaintext();
    let builder = if file.is_empty() { builder } else { builder.members_file(file) };
    let node = builder.start().await?;

    let log = Arc::new(File::options().create(true).append(true).open(log)?);
    let singleton = node.singleton::<u64, _>("writer", move |run| {
        tokio::spawn(run.guard(write_steps(Arc::clone(&log), run.number)));
        Idle
    });
    singleton.start()?;

    println!("{}", node.address());
    while spawn_blocking(|| io::stdin().read_line(&mut String::new())).await?? > 0 {
        let members = node.cluster().members();
        let up = members.iter().filter(|member| member.status() == MemberStatus::Up);
        println!("{}", up.count());
    }
    node.shutdown(Duration::from_secs(30)).await;
    Ok(())
}

/// Replaces the loopback address by a name, so that the rules for several machines apply.
fn by_name(endpoint: &str) -> String {
    endpoint.replace(LOOPBACK, "machine.test")
}

/// A TCP transport for which every name stands for the loopback address.
#[derive(Debug)]
struct OneMachine(TcpTransport);

#[tellwire::async_trait]
impl Transport for OneMachine {
    fn scheme(&self) -> &'static str {
        self.0.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.0.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.0.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let to = Address::new(to.scheme(), to.system(), LOOPBACK, to.port());
        self.0.dial(&to.map_err(|_| TransportError::Closed)?).await
    }
}

/// Keeps appending the number of a run to the log that all nodes share.
async fn write_steps(log: Arc<File>, number: u64) -> io::Result<()> {
    loop {
        (&*log).write_all(format!("{number}\n").as_bytes())?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Idle;

impl Actor<u64> for Idle {
    async fn receive(&mut self, _: u64, _: &mut Context) {}
}

const LOOPBACK: &str = "127.0.0.1";
