//! Server list: the servers named by the options `host`, `hostaddr` and `port`.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use super::options::Options;

/// One entry of the host list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(super) host: String,
    /// The address to connect to instead of resolving `host`.
    pub(super) hostaddr: Option<IpAddr>,
    pub(super) port: u16,
}

impl Server {
    pub(super) fn list(options: &Options) -> Result<Vec<Self>, String> {
        let hosts = options.list("host");
        let addresses = options.list("hostaddr");
        let ports = options.list("port");
        let count = hosts.len().max(addresses.len()).max(1);
        if !hosts.is_empty() && !addresses.is_empty() && hosts.len() != addresses.len() {
            return Err(options.invalid("hostaddr", "a list with one entry per `host`"));
        }
        if ports.len() > 1 && ports.len() != count {
            return Err(options.invalid("port", "one port, or a list with one entry per `host`"));
        }
        let server = |index: usize| {
            let port = entry(&ports, if ports.len() == 1 { 0 } else { index });
            let port = port.map_or(Ok(DEFAULT_PORT), |port| port.trim().parse());
            let port = port.map_err(|_| options.invalid("port", "a number up to 65535"))?;
            let address = entry(&addresses, index);
            let hostaddr = address.map(str::parse).transpose();
            let hostaddr = hostaddr.map_err(|_| options.invalid("hostaddr", "an IP address"))?;
            let host = entry(&hosts, index).or(address).unwrap_or_else(|| default_host());
            if host.starts_with('@') {
                return Err("an abstract Unix socket is not supported as `host`".to_owned());
            }
            Ok(Self { host: host.to_owned(), hostaddr, port })
        };
        (0..count).map(server).collect()
    }

    pub(super) fn is_socket(&self) -> bool {
        cfg!(unix) && self.hostaddr.is_none() && self.host.starts_with('/')
    }

    /// Returns whether the traffic to this server stays on this machine.
    pub(super) fn is_local(&self) -> bool {
        // A remote name with a loopback `hostaddr` suggests a tunnel.
        let is_loopback = self.host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        (self.is_socket() || self.host == "localhost" || is_loopback)
            && self.hostaddr.is_none_or(|address| address.is_loopback())
    }

    /// Returns the host name to match in the password file.
    pub(super) fn passfile_host(&self) -> &str {
        if self.host == default_host() { "localhost" } else { &self.host }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            DEFAULT_PORT => f.write_str(&self.host),
            port => write!(f, "{}:{port}", self.host),
        }
    }
}

fn entry<'a>(list: &[&'a str], index: usize) -> Option<&'a str> {
    list.get(index).copied().filter(|entry| !entry.is_empty())
}

/// Returns the socket directory of Linux distributions, or else the directory of PostgreSQL's own
/// builds.
fn default_host() -> &'static str {
    const PACKAGED: &str = "/var/run/postgresql";
    if !cfg!(unix) {
        "localhost"
    } else if Path::new(PACKAGED).is_dir() {
        PACKAGED
    } else {
        "/tmp"
    }
}

const DEFAULT_PORT: u16 = 5_432;
