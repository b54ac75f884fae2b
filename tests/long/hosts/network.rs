//! An isolated virtual network. Each host is a network namespace on a shared bridge, with addresses
//! starting at 10.77.0.1.
//!
//! ```text
//!   host1 eth0 ──── port1 ┐
//!   host2 eth0 ──── port2 ┤ bridge, in the namespace `switch`
//!   host3 eth0 ──── port3 ┘
//! ```
//!
//! Every host has static ARP entries for the other hosts. To cut a route, the test replaces an
//! entry with a wrong MAC address. Packets are then sent but never arrive, and no program receives
//! an error.

use std::cell::RefCell;
use std::process::Command;

/// The hosts and the links between them.
#[derive(Debug)]
pub(crate) struct Network {
    hosts: usize,
    /// The hosts that have firewall rules.
    filtered: RefCell<Vec<usize>>,
}

impl Network {
    /// Creates `hosts` hosts, numbered from 1.
    pub(crate) fn new(hosts: usize) -> Self {
        ip("netns add switch");
        ip("-n switch link add bridge type bridge");
        ip("-n switch link set bridge up");
        for host in 1..=hosts {
            let mac = mac(host);
            ip(&format!("netns add host{host}"));
            ip(&format!("-n host{host} link set lo up"));
            ip(&format!("-n switch link add port{host} type veth peer eth0 netns host{host}"));
            ip(&format!("-n switch link set port{host} master bridge up"));
            ip(&format!("-n host{host} link set eth0 address {mac} up"));
            ip(&format!("-n host{host} addr add {}/24 dev eth0", address(host)));
        }
        let network = Self { hosts, filtered: RefCell::default() };
        network.heal();
        network
    }

    /// Connects the test's own namespace to the network, as the host with this number.
    #[allow(dead_code, reason = "only the Kubernetes tests talk to their hosts")]
    pub(crate) fn attach_test(&self, host: usize) {
        ip("link set lo up");
        ip("link add eth0 type veth peer test netns switch");
        ip("-n switch link set test master bridge up");
        ip(&format!("addr add {}/24 dev eth0", address(host)));
        ip("link set eth0 up");
    }

    /// Gives each host a default route, which leads nowhere.
    #[allow(dead_code, reason = "the Kubernetes tests configure their addresses")]
    pub(crate) fn add_default_routes(&self) {
        for host in self.hosts() {
            ip(&format!("-n host{host} route add default dev eth0"));
        }
    }

    /// Returns the numbers of all hosts.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.hosts
    }

    /// Drops every packet from one host to another.
    pub(crate) fn drop_packets(&self, from: usize, to: usize) {
        set_arp_entry(from, to, "02:00:00:00:00:ff");
    }

    /// Disconnects a host from the network, or reconnects the host.
    pub(crate) fn set_cable(&self, host: usize, cable: Cable) {
        let state = if cable == Cable::Plugged { "up" } else { "down" };
        ip(&format!("-n switch link set port{host} {state}"));
    }

    /// Adds an nftables rule to the chain `hook` of a host.
    pub(crate) fn filter(&self, host: usize, hook: &str, rule: &str) {
        self.filtered.borrow_mut().push(host);
        let chain = format!("add chain ip test {hook} {{ type filter hook {hook} priority 0 ; }}");
        nft(host, &format!("add table ip test ; {chain} ; add rule ip test {hook} {rule}"));
    }

    /// Restores connectivity between all hosts.
    pub(crate) fn heal(&self) {
        for host in self.filtered.take() {
            nft(host, "flush ruleset");
        }
        for from in self.hosts() {
            self.set_cable(from, Cable::Plugged);
            for to in self.hosts().filter(|to| *to != from) {
                set_arp_entry(from, to, &mac(to));
            }
        }
    }
}

/// Whether a host's network cable is plugged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cable {
    Plugged,
    Unplugged,
}

/// Returns the IP address of a host.
pub(crate) fn address(host: usize) -> String {
    format!("10.77.0.{host}")
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:{host:02x}")
}

/// Sets the static ARP entry for the host `to` on the host `from`.
fn set_arp_entry(from: usize, to: usize, mac: &str) {
    let to = address(to);
    ip(&format!("-n host{from} neigh replace {to} lladdr {mac} dev eth0 nud permanent"));
}

fn nft(host: usize, commands: &str) {
    ip(&format!("netns exec host{host} nft {commands}"));
}

fn ip(args: &str) {
    let output = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {args}: {}", String::from_utf8_lossy(&output.stderr));
}
