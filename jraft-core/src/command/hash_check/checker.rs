//! The messages of the hash check RPC, and its client.
//!
//! Both `CliService::check_hash` and the leader's own checks use [`HashChecker`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::Halted;
use jraft_spi::env::Env;
use jraft_spi::rpc::RaftClientService;
use jraft_spi::{GroupId, LogIndex, PeerId, RaftError, Status, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::result::{HashCheck, HashContext, StateHash, StateHashes};
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::{REQUEST_TIMEOUT, rpc_status};

/// The maximum time for a member to apply the entry and hash its state.
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(600);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the name of the hash check RPC. The name includes the group and the peer ID, because
/// several nodes can share a server and each registers its own processor.
pub(crate) fn hash_check_rpc_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.HashCheck/{group}/{peer}")
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HashCheckRequest {
    /// Makes the leader append a hash check entry. The response is the entry's `LogIndex`.
    Start,
    /// Requests the member's recent hashes. The response is a [`HashProgress`].
    Poll,
    /// Requests the member's recent sums. The response is a `recent::MemberSums`.
    Recent,
    /// Reports a mismatch that was first found at `index`, and that no repair will end. A later
    /// leader can then still report it. The response to this and the next two is `()`.
    Diverged { index: LogIndex, message: String },
    /// Reports that this mismatch has ended.
    Matched,
    /// The leader of `term` tells the member that its state at `index` is wrong, and how.
    Repair { term: Term, index: LogIndex, cause: String },
}

/// The response to [`HashCheckRequest::Poll`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HashProgress {
    /// The applied index. The member must read it before `hashes`. Otherwise, a hash check entry
    /// that is applied between the two reads would count as applied but have no hash, as if the
    /// member had skipped it.
    pub(crate) applied: LogIndex,
    /// Set if the member's state machine has stopped applying entries because of an error.
    pub(crate) halted: Option<Halted>,
    pub(crate) hashes: StateHashes,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<LogIndex, HashContext>,
}

impl HashProgress {
    /// Returns why the member will never compute a hash at `index`, or `None` if it has that hash
    /// or may still compute it.
    fn unavailable_reason(&self, index: LogIndex) -> Option<String> {
        if self.hashes.contains_key(&index) {
            return None;
        }
        if let Some(halted) = &self.halted {
            return Some(halted.reason.message().to_owned());
        }
        (self.applied >= index).then(|| {
            format!("skipped index {index} through a snapshot or a restart; retry the check")
        })
    }
}

/// Collects the state hashes of a group's members.
pub(crate) struct HashChecker<'a> {
    pub(crate) env: &'a Env,
    pub(crate) client: &'a dyn RaftClientService,
    pub(crate) group: &'a GroupId,
}

impl HashChecker<'_> {
    /// Waits until each member has hashed its state at `index`, or has failed to. A member has
    /// `max_lag` to reach that entry.
    pub(crate) async fn collect(
        &self,
        members: impl IntoIterator<Item = &PeerId>,
        index: LogIndex,
        max_lag: Duration,
    ) -> HashCheck {
        let mut requests = FuturesUnordered::new();
        for peer in members {
            requests.push(async move { (peer, self.poll_hashes(peer, index, max_lag).await) });
        }
        let mut by_peer = BTreeMap::new();
        let mut contexts = BTreeMap::new();
        while let Some((peer, result)) = requests.next().await {
            let hashes = match result {
                Ok(mut progress) => {
                    contexts
                        .extend(progress.contexts.remove(&index).map(|own| (peer.clone(), own)));
                    progress.hashes
                }
                Err(reason) => BTreeMap::from([(index, StateHash::Unavailable(reason))]),
            };
            by_peer.insert(peer.clone(), hashes);
        }
        HashCheck::new(index, by_peer, contexts)
    }

    /// Sends a request without a result to all `members`. Ignores failures.
    pub(super) async fn broadcast(
        &self,
        members: impl IntoIterator<Item = &PeerId>,
        request: &HashCheckRequest,
    ) {
        let mut requests = FuturesUnordered::new();
        for peer in members {
            requests.push(self.call::<()>(peer, request));
        }
        while requests.next().await.is_some() {}
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        peer: &PeerId,
        request: &HashCheckRequest,
    ) -> Result<T, Status> {
        let request = encode(&hash_check_rpc_name(self.group, peer), request)?;
        let response = self.client.invoke(peer.endpoint(), request, REQUEST_TIMEOUT).await;
        match response.map_err(rpc_status) {
            Err(error) if error.is(RaftError::ENOENT) => {
                let message = format!(
                    "{peer} does not support hash checks: start it with `start_app` or \
                     `start_stored`"
                );
                Err(Status::new(RaftError::ENOENT, message))
            }
            response => decode(&response?.body),
        }
    }

    /// Polls until the member has a result for `index`, and returns all its recent hashes.
    async fn poll_hashes(
        &self,
        peer: &PeerId,
        index: LogIndex,
        max_lag: Duration,
    ) -> Result<HashProgress, String> {
        let started_at = self.env.clock.now();
        loop {
            let response = self.call(peer, &HashCheckRequest::Poll).await;
            let progress: HashProgress = response.map_err(|error| error.to_string())?;
            if let Some(reason) = progress.unavailable_reason(index) {
                return Err(reason);
            }
            let timeout = match progress.hashes.get(&index) {
                None => max_lag,
                Some(StateHash::Pending) => HASH_TIMEOUT.max(max_lag),
                Some(_) => return Ok(progress),
            };
            if self.env.clock.now().since(started_at) >= timeout {
                return Err(format!("no hash for index {index} within {timeout:?}"));
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_entry_or_halt_makes_hash_unavailable() {
        let hashes = BTreeMap::from([(LogIndex(1), StateHash::Pending)]);
        let mut progress =
            HashProgress { applied: LogIndex(9), halted: None, hashes, contexts: BTreeMap::new() };
        assert_eq!(progress.unavailable_reason(LogIndex(1)), None);
        assert_eq!(progress.unavailable_reason(LogIndex(10)), None);
        let reason = progress.unavailable_reason(LogIndex(9)).unwrap();
        assert!(reason.starts_with("skipped index 9 "), "{reason}");
        let error = Status::new(RaftError::ESTATEMACHINE, "bad command");
        progress.halted = Some(Halted::new(LogIndex(10), error));
        let reason = progress.unavailable_reason(LogIndex(11));
        assert_eq!(reason.unwrap(), "bad command");
    }
}
