//! The client side of the state hash check, which detects replicas whose states have diverged.
//!
//! 1. The leader appends a hash check entry to the log ([`HashCheckRequest::Start`]).
//! 2. On applying that entry, each member hashes the snapshot encoding of its state.
//! 3. The checker polls every member for the hash at that index ([`HashCheckRequest::Poll`]).
//! 4. On a mismatch, the checker notifies all members ([`HashCheckRequest::Diverged`]). A later
//!    leader can then still report the divergence.
//!
//! Both `CliService::check_hash` and the leader's periodic check use [`HashChecker`]. SOFAJRaft has
//! no equivalent.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::Halted;
use jraft_spi::env::Env;
use jraft_spi::rpc::RaftClientService;
use jraft_spi::{Configuration, GroupId, LogIndex, PeerId, RaftError, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::service::admin::codec::{decode, encode};
use crate::service::admin::{REQUEST_TIMEOUT, rpc_status};

/// The maximum time for a member to apply the entry and hash its state.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);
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
    /// Reports a mismatch at `index`. The response is `()`.
    Diverged { index: LogIndex, message: String },
}

/// The recent hashes of one member, by the index of the hash check entry.
pub(crate) type StateHashes = BTreeMap<LogIndex, StateHash>;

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
}

impl HashProgress {
    /// Returns why the member will never compute a hash at `index`, or `None` if it has that hash
    /// or may still compute it.
    fn unavailable_reason(&self, index: LogIndex) -> Option<String> {
        if self.hashes.contains_key(&index) {
            return None;
        }
        if let Some(halted) = &self.halted {
            return Some(format!("state machine halted: {}", halted.reason.message()));
        }
        (self.applied >= index).then(|| {
            format!("skipped index {index} through a snapshot or a restart; retry the check")
        })
    }
}

/// The hash of one member's state at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateHash {
    /// The member is still computing the hash.
    Pending,
    /// The member has computed the hash.
    Computed {
        /// The member's `App::VERSION`, or the schema version of a `StoredApp`. Hashes from
        /// different versions are not comparable.
        app_version: u32,
        /// The name, length and checksum of each file of the encoded state.
        hash: String,
    },
    /// No hash is available, for the given reason.
    Unavailable(String),
}

impl StateHash {
    const fn is_computed(&self) -> bool {
        matches!(self, Self::Computed { .. })
    }
}

/// The result of [`CliService::check_hash`](crate::admin::CliService::check_hash):
/// the state hashes of all members at one log index.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashCheck {
    /// The index at which the states were hashed.
    pub index: LogIndex,
    /// The hash of each voter and learner.
    pub members: BTreeMap<PeerId, StateHash>,
    /// The index of the latest earlier check at which all hashes matched.
    pub last_match: Option<LogIndex>,
}

/// Collects the state hashes of a group's members.
pub(crate) struct HashChecker<'a> {
    pub(crate) env: &'a Env,
    pub(crate) client: &'a dyn RaftClientService,
    pub(crate) group: &'a GroupId,
}

impl HashChecker<'_> {
    /// Waits until each member has hashed its state at `index`, or has failed to.
    pub(crate) async fn collect(&self, members: &Configuration, index: LogIndex) -> HashCheck {
        let requests = FuturesUnordered::new();
        for peer in members.peers().iter().chain(members.learners()) {
            requests.push(async move {
                let hashes = self.poll_hashes(peer, index).await.unwrap_or_else(|reason| {
                    BTreeMap::from([(index, StateHash::Unavailable(reason))])
                });
                (peer.clone(), hashes)
            });
        }
        HashCheck::new(index, requests.collect().await)
    }

    /// Notifies all members of a mismatch. Failures are ignored, because the next check sends the
    /// notification again.
    pub(crate) async fn broadcast_divergence(&self, members: &Configuration, check: &HashCheck) {
        let request = HashCheckRequest::Diverged { index: check.index, message: check.to_string() };
        let mut requests = FuturesUnordered::new();
        for peer in members.peers().iter().chain(members.learners()) {
            requests.push(self.call::<()>(peer, &request));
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
    async fn poll_hashes(&self, peer: &PeerId, index: LogIndex) -> Result<StateHashes, String> {
        let deadline = self.env.clock.now() + HASH_TIMEOUT;
        loop {
            let response = self.call(peer, &HashCheckRequest::Poll).await;
            let progress: HashProgress = response.map_err(|error| error.to_string())?;
            if let Some(reason) = progress.unavailable_reason(index) {
                return Err(reason);
            }
            if progress.hashes.get(&index).is_some_and(|hash| *hash != StateHash::Pending) {
                return Ok(progress.hashes);
            }
            if self.env.clock.now() >= deadline {
                return Err(format!("no hash for index {index} within {HASH_TIMEOUT:?}"));
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

impl HashCheck {
    fn new(index: LogIndex, by_peer: BTreeMap<PeerId, StateHashes>) -> Self {
        let last_match = last_match_before(index, &by_peer);
        let mut members = BTreeMap::new();
        for (peer, mut hashes) in by_peer {
            members.insert(peer, hashes.remove(&index).unwrap_or(StateHash::Pending));
        }
        Self { index, members, last_match }
    }

    /// Returns one list of members for each distinct pair of application version and hash, longest
    /// list first. Members without a hash are omitted.
    pub fn states(&self) -> Vec<Vec<&PeerId>> {
        let mut states: BTreeMap<_, Vec<&PeerId>> = BTreeMap::new();
        for (peer, hash) in &self.members {
            if let StateHash::Computed { app_version, hash, .. } = hash {
                states.entry((app_version, hash)).or_default().push(peer);
            }
        }
        let mut states: Vec<_> = states.into_values().collect();
        states.sort_by_key(|peers| Reverse(peers.len()));
        states
    }

    /// Returns whether the hashes differ although all members run the same application version.
    /// Different versions may encode the same state differently.
    pub fn has_diverged(&self) -> bool {
        self.states().len() > 1 && self.app_versions().len() == 1
    }

    /// Returns whether every member returned a hash and all hashes match.
    pub fn is_consistent(&self) -> bool {
        self.states().len() == 1 && self.members.values().all(StateHash::is_computed)
    }

    /// Returns each application version in use, with one member that runs it.
    fn app_versions(&self) -> BTreeMap<u32, &PeerId> {
        let mut versions = BTreeMap::new();
        for (peer, hash) in &self.members {
            if let StateHash::Computed { app_version, .. } = hash {
                versions.insert(*app_version, peer);
            }
        }
        versions
    }
}

/// Returns the index of the latest check before `end` at which all members computed the same hash.
fn last_match_before(end: LogIndex, by_peer: &BTreeMap<PeerId, StateHashes>) -> Option<LogIndex> {
    let first_hashes = by_peer.values().next()?;
    for (index, hash) in first_hashes.range(..end).rev() {
        if hash.is_computed() && by_peer.values().all(|hashes| hashes.get(index) == Some(hash)) {
            return Some(*index);
        }
    }
    None
}

impl fmt::Display for HashCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.index;
        match &self.states()[..] {
            [] => write!(f, "no member returned a state hash at index {index}")?,
            [peers] if peers.len() == 1 => {
                write!(f, "only {} returned a state hash at index {index}", peers[0])?;
            }
            [peers] => write!(f, "{} have the same state at index {index}", format_peers(peers))?,
            _ if self.app_versions().len() > 1 => {
                for (version, peer) in self.app_versions() {
                    write!(f, "{peer} runs application version {version}; ")?;
                }
                f.write_str("retry when all members run the same version")?;
            }
            [largest, others @ ..] => {
                for other in others {
                    // Only a larger set of members shows that the others are the odd ones out.
                    let verb = if other.len() < largest.len() { "diverged" } else { "differed" };
                    let subject = format_peers(other);
                    write!(
                        f,
                        "{subject} {verb} from {} at index {index}; ",
                        format_peers(largest)
                    )?;
                }
                if others.iter().any(|other| other.len() == largest.len()) {
                    f.write_str("there is no majority; ")?;
                }
                match self.last_match {
                    Some(index) => write!(f, "all states matched at index {index}")?,
                    None => f.write_str("no earlier match is known")?,
                }
                f.write_str(DIVERGENCE_HINT)?;
            }
        }
        for (peer, hash) in &self.members {
            if let StateHash::Unavailable(reason) = hash {
                write!(f, "\n{peer}: {reason}")?;
            }
        }
        Ok(())
    }
}

const DIVERGENCE_HINT: &str = ". Check that all members run the same binary and started from the \
    same state and migrations, and that SQL functions and the `apply` of an `App` do not depend \
    on clocks, random numbers or `HashMap` order. See docs/tasks/divergence.md#state-divergence";

/// Formats peers as `a, b and c`.
fn format_peers(peers: &[&PeerId]) -> String {
    let names: Vec<String> = peers.iter().map(|peer| peer.to_string()).collect();
    match &names[..] {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a member's recent hashes: the given strings at log indexes 1, 2 and so on, all
    /// computed by application version `app_version`.
    fn hashes(app_version: u32, hashes: &[&str]) -> StateHashes {
        let computed = |hash: &&str| StateHash::Computed { app_version, hash: (*hash).to_owned() };
        (1..).map(LogIndex).zip(hashes.iter().map(computed)).collect()
    }

    /// Returns the result of a check at `index`, given the hashes of `a:1`, `b:1` and `c:1`.
    fn check<const N: usize>(index: u64, members: [StateHashes; N]) -> HashCheck {
        let peers = ["a:1", "b:1", "c:1"].map(|peer| peer.parse().unwrap());
        HashCheck::new(LogIndex(index), peers.into_iter().zip(members).collect())
    }

    #[test]
    fn message_names_diverged_member_and_last_match() {
        let majority = hashes(1, &["x", "y", "z"]);
        let check = check(3, [majority.clone(), majority, hashes(1, &["x", "u", "v"])]);
        let expected = "c:1 diverged from a:1 and b:1 at index 3; all states matched at index 1";
        assert_eq!(check.to_string(), format!("{expected}{DIVERGENCE_HINT}"));
        assert!(check.has_diverged() && !check.is_consistent());
    }

    #[test]
    fn message_blames_no_member_of_a_tie() {
        let message = check(1, [hashes(1, &["x"]), hashes(1, &["y"])]).to_string();
        let expected = "b:1 differed from a:1 at index 1; there is no majority";
        assert!(message.starts_with(expected), "{message}");
    }

    #[test]
    fn missing_hash_is_neither_divergence_nor_success() {
        let missing = BTreeMap::from([(LogIndex(1), StateHash::Unavailable("timeout".into()))]);
        let check = check(1, [hashes(1, &["z"]), hashes(1, &["z"]), missing]);
        assert!(!check.has_diverged() && !check.is_consistent());
        assert_eq!(check.to_string(), "a:1 and b:1 have the same state at index 1\nc:1: timeout");
    }

    #[test]
    fn different_app_versions_are_not_compared() {
        let check = check(1, [hashes(1, &["x"]), hashes(2, &["y"])]);
        let expected = "a:1 runs application version 1; b:1 runs application version 2; \
                    retry when all members run the same version";
        assert_eq!(check.to_string(), expected);
        assert!(!check.has_diverged());
    }

    #[test]
    fn skipped_entry_or_halt_makes_hash_unavailable() {
        let mut progress =
            HashProgress { applied: LogIndex(9), halted: None, hashes: hashes(1, &["x"]) };
        assert_eq!(progress.unavailable_reason(LogIndex(1)), None);
        assert_eq!(progress.unavailable_reason(LogIndex(10)), None);
        let reason = progress.unavailable_reason(LogIndex(9)).unwrap();
        assert!(reason.starts_with("skipped index 9 "), "{reason}");
        let error = Status::new(RaftError::ESTATEMACHINE, "bad command");
        progress.halted = Some(Halted::new(LogIndex(10), error));
        let reason = progress.unavailable_reason(LogIndex(11));
        assert_eq!(reason.unwrap(), "state machine halted: bad command");
    }
}
