//! Chooses the member to which a client sends its requests.

use std::num::NonZeroU64;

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
    /// The members in the latest response, followed by the other seeds. Never empty.
    addresses: Vec<Endpoint>,
    pub(super) target: Endpoint,
    /// The leader in the latest response.
    leader: Option<Endpoint>,
    /// The member in the client's own runtime, if it was ready at the latest response.
    local_member: Option<Endpoint>,
    /// The history of the last member without a leader that added addresses.
    hinted_history_id: Option<NonZeroU64>,
    /// The texts in the latest response, kept so that they are parsed only when they change.
    leader_text: Bytes,
    members_text: Bytes,
}

impl Route {
    /// Creates a route that starts at the first of `seeds`, which must not be empty.
    pub(super) fn new(seeds: Vec<Endpoint>, has_discovery: bool) -> Self {
        Self {
            target: seeds[0].clone(),
            addresses: seeds.clone(),
            seeds,
            has_discovery,
            leader: None,
            local_member: None,
            hinted_history_id: None,
            leader_text: Bytes::new(),
            members_text: Bytes::new(),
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
    /// forward commands, so a leader that this client cannot reach delays no call. The test
    /// `unreachable_leader_delays_no_call` checks this.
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
        // addresses. Without a history, it has only its initial list, which is unconfirmed.
        let Some(leader_text) = &info.leader else {
            if info.history_id.is_some() {
                let members = parse::<Configuration>(&info.members).unwrap_or_default();
                self.add_addresses(endpoints(&members));
                self.hinted_history_id = info.history_id;
            }
            self.members_text.clear();
            return;
        };

        // The texts are copied, so that they do not keep the whole response in memory.
        if *leader_text != self.leader_text {
            self.leader = parse::<PeerId>(leader_text).map(|leader| leader.endpoint().clone());
            self.leader_text = Bytes::copy_from_slice(leader_text);
        }
        if info.members != self.members_text {
            if let Some(members) = parse::<Configuration>(&info.members) {
                self.addresses = endpoints(&members);
                self.add_addresses(self.seeds.clone());
                assert!(!self.addresses.is_empty(), "a route must have an address");
            }
            self.members_text = Bytes::copy_from_slice(&info.members);
        }

        // A local group of the same name may belong to another history.
        self.local_member = local_member.filter(|member| self.addresses.contains(member));
        if self.preferred() == Some(from) {
            self.target = from.clone();
        }
    }

    fn add_addresses(&mut self, addresses: Vec<Endpoint>) {
        for address in addresses {
            if self.addresses.len() < MAX_ADDRESSES && !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }

    /// Returns the history to which `address` must belong, or `None` for any, as long as the client
    /// has not reached one. The address of a former member may now belong to another history.
    pub(super) fn expected_history_id(&self, address: &Endpoint) -> Option<NonZeroU64> {
        if self.seeds.contains(address) { None } else { self.hinted_history_id }
    }

    pub(super) fn address_count(&self) -> usize {
        self.addresses.len()
    }
}

/// Returns the distinct addresses of the voters and learners.
pub(crate) fn endpoints(members: &Configuration) -> Vec<Endpoint> {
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
