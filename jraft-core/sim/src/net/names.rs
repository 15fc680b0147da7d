//! Finds the host behind an address: a member's own one, a DNS name, or a load balancer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use jraft_core::PeerId;
use jraft_core::members::Endpoint;
use parking_lot::Mutex;

/// The names of a network. Host `n` has the IP address `10.0.0.n`.
pub(crate) struct Names {
    hosts: Vec<Endpoint>,
    shared: Mutex<BTreeMap<String, SharedName>>,
}

#[derive(Default)]
struct SharedName {
    hosts: BTreeSet<usize>,
    /// Whether a lookup hides the hosts.
    is_balancer: bool,
    connections: usize,
}

fn ip_address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host as u8], 1))
}

impl Names {
    pub(super) fn new(hosts: &[PeerId]) -> Self {
        let hosts = hosts.iter().map(PeerId::endpoint).cloned().collect();
        Self { hosts, shared: Mutex::default() }
    }

    /// Adds `host` to the addresses of `name`, or removes it.
    #[cfg(test)]
    pub(crate) fn set_record(&self, name: &str, host: usize, is_listed: bool) {
        let mut shared = self.shared.lock();
        let hosts = &mut shared.entry(name.to_owned()).or_default().hosts;
        if is_listed {
            hosts.insert(host);
        } else {
            hosts.remove(&host);
        }
    }

    /// Makes `name` pass each new connection to the next of `hosts`.
    #[cfg(test)]
    pub(crate) fn add_balancer(&self, name: &str, hosts: BTreeSet<usize>) {
        let balancer = SharedName { hosts, is_balancer: true, connections: 0 };
        self.shared.lock().insert(name.to_owned(), balancer);
    }

    /// Returns the result of a DNS lookup.
    pub(super) fn addresses(&self, name: &Endpoint) -> Vec<SocketAddr> {
        let shared = self.shared.lock();
        let name = shared.get(&name.to_string()).filter(|name| !name.is_balancer);
        name.into_iter().flat_map(|name| &name.hosts).copied().map(ip_address).collect()
    }

    /// Returns the host that a new connection to `to` reaches.
    pub(super) fn route(&self, to: &Endpoint) -> Option<usize> {
        if let Some(host) = self.hosts.iter().position(|host| host == to) {
            return Some(host);
        }
        let pinned = to.unpinned().map(|(_, address)| address);
        if let Some(address) = pinned.or_else(|| to.to_string().parse().ok()) {
            return (0..self.hosts.len()).find(|host| ip_address(*host) == address);
        }
        let mut shared = self.shared.lock();
        let name = shared.get_mut(&to.to_string())?;
        name.connections += 1;
        name.hosts.iter().nth(name.connections.checked_rem(name.hosts.len())?).copied()
    }
}
