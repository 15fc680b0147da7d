//! Chooses the member to which a client sends its requests.

use bytes::Bytes;
use jraft_spi::{Configuration, Endpoint, PeerId};

use super::protocol::GroupInfo;

/// Limits the addresses that members without a leader can add.
const MAX_ADDRESSES: usize = 256;

/// The known addresses of a group, and the one in use.
pub(super) struct Route {
    /// The addresses that the client was created with.
    seeds: Vec<Endpoint>,
    /// Whether to use the addresses in responses.
    has_discovery: bool,
    /// The members in the latest response, followed by the other seeds.
    addresses: Vec<Endpoint>,
    pub(super) target: Endpoint,
    /// The leader in the latest response.
    leader: Option<Endpoint>,
    /// The member in the client's own runtime, if it was ready at the latest response.
    local_member: Option<Endpoint>,
    /// The cluster of the last member without a leader that added addresses, or 0.
    hinted_cluster_id: u64,
    /// The latest response, kept so that its text is parsed only when it changes.
    info: GroupInfo,
}

impl Route {
    /// Creates a route that starts at the first of `seeds`, which must not be empty.
    pub(super) fn new(seeds: Vec<Endpoint>, has_discovery: bool) -> Self {
        let (target, addresses) = (seeds[0].clone(), seeds.clone());
        let info = GroupInfo::default();
        Self {
            seeds,
            has_discovery,
            addresses,
            target,
            leader: None,
            local_member: None,
            hinted_cluster_id: 0,
            info,
        }
    }

    /// Returns the member that serves calls with the fewest RPCs.
    pub(super) fn preferred(&self) -> Option<&Endpoint> {
        self.local_member.as_ref().or(self.leader.as_ref())
    }

    /// Moves to the next address if the current one has failed, and returns whether it did.
    pub(super) fn on_failure(&mut self, failed: &Endpoint) -> bool {
        if *failed != self.target {
            return false;
        }
        let position = self.addresses.iter().position(|address| address == failed);
        let next = position.map_or(0, |position| (position + 1) % self.addresses.len());
        self.target = self.addresses[next].clone();
        true
    }

    /// Records what the member at `from` knows about the group.
    ///
    /// The route moves to the preferred member only after that has responded. Any member can
    /// forward commands, so a leader that this client cannot reach delays no call.
    pub(super) fn on_response(
        &mut self,
        from: &Endpoint,
        info: GroupInfo,
        local_member: Option<Endpoint>,
    ) {
        if !self.has_discovery {
            return;
        }
        // A member without a leader may have been removed long ago, so its list only adds
        // addresses. Without a cluster, it has only its initial list, which is unconfirmed.
        if info.leader.is_empty() {
            if info.cluster_id != 0 {
                let members = parse::<Configuration>(&info.members).unwrap_or_default();
                self.add_addresses(endpoints(&members));
                self.hinted_cluster_id = info.cluster_id;
            }
            self.info.members.clear();
            return;
        }
        if info.leader != self.info.leader {
            self.leader = parse::<PeerId>(&info.leader).map(|leader| leader.endpoint().clone());
        }
        if info.members != self.info.members
            && let Some(members) = parse::<Configuration>(&info.members)
        {
            self.addresses = endpoints(&members);
            self.add_addresses(self.seeds.clone());
        }
        // A local group of the same name may belong to another cluster.
        self.local_member = local_member.filter(|member| self.addresses.contains(member));
        if self.preferred() == Some(from) {
            self.target = from.clone();
        }
        // Copy the text, so that it does not keep the whole response in memory.
        if (&info.leader, &info.members) != (&self.info.leader, &self.info.members) {
            self.info.leader = Bytes::copy_from_slice(&info.leader);
            self.info.members = Bytes::copy_from_slice(&info.members);
        }
    }

    fn add_addresses(&mut self, addresses: Vec<Endpoint>) {
        for address in addresses {
            if self.addresses.len() < MAX_ADDRESSES && !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }

    /// Returns the cluster to which `address` must belong, or 0 for any, as long as the client has
    /// not reached one. The address of a former member may now belong to another cluster.
    pub(super) fn expected_cluster_id(&self, address: &Endpoint) -> u64 {
        if self.seeds.contains(address) { 0 } else { self.hinted_cluster_id }
    }

    pub(super) fn address_count(&self) -> usize {
        self.addresses.len()
    }
}

/// Returns the distinct addresses of the voters and learners.
pub(super) fn endpoints(members: &Configuration) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for member in members.peers().iter().chain(members.learners()) {
        if !endpoints.contains(member.endpoint()) {
            endpoints.push(member.endpoint().clone());
        }
    }
    endpoints
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
