//! Membership changes, expressed as edits to the current configuration.

use std::fmt;

use super::{Configuration, ConfigurationError};
use crate::entity::PeerId;

/// A membership change, applied to the configuration that is current when the leader starts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigurationChange {
    edit: Edit,
    only_if: Option<Configuration>,
    forced: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Edit {
    AddPeers(Vec<PeerId>),
    RemovePeers(Vec<PeerId>),
    SetPeers(Vec<PeerId>),
    Replace(PeerId, PeerId),
    AddLearners(Vec<PeerId>),
    RemoveLearners(Vec<PeerId>),
    SetLearners(Vec<PeerId>),
    Promote(PeerId),
    SetAll(Configuration),
}

impl ConfigurationChange {
    const fn new(edit: Edit) -> Self {
        Self { edit, only_if: None, forced: false }
    }

    /// Adds `peers` as voters.
    pub fn add_peers(peers: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::AddPeers(peers.into()))
    }

    /// Removes `peers` from the voters.
    pub fn remove_peers(peers: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::RemovePeers(peers.into()))
    }

    /// Replaces the voters with `peers`. The learners are unchanged.
    pub fn set_peers(peers: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::SetPeers(peers.into()))
    }

    /// Replaces the voter `old` with `new`.
    ///
    /// The change is idempotent: it does nothing if `new` is a voter and `old` is not.
    pub const fn replace(old: PeerId, new: PeerId) -> Self {
        Self::new(Edit::Replace(old, new))
    }

    /// Adds `learners`.
    pub fn add_learners(learners: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::AddLearners(learners.into()))
    }

    /// Removes `learners`.
    pub fn remove_learners(learners: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::RemoveLearners(learners.into()))
    }

    /// Replaces the learners with `learners`. The voters are unchanged.
    pub fn set_learners(learners: impl Into<Vec<PeerId>>) -> Self {
        Self::new(Edit::SetLearners(learners.into()))
    }

    /// Promotes `learner` to a voter.
    pub const fn promote(learner: PeerId) -> Self {
        Self::new(Edit::Promote(learner))
    }

    /// Replaces both the voters and the learners with those of `conf`.
    pub const fn set_all(conf: Configuration) -> Self {
        Self::new(Edit::SetAll(conf))
    }

    /// Makes the change conditional: it is rejected with `ESTALE` unless the current configuration
    /// equals `conf`.
    #[must_use = "this returns the modified change"]
    pub fn only_if(mut self, conf: Configuration) -> Self {
        self.only_if = Some(conf);
        self
    }

    /// Applies the change even if a majority of the new voters is unreachable or stores no entries.
    /// The group may then be unavailable until they recover. The change also does not wait for new
    /// voters to apply the log, and does not fail if their state machines have halted.
    #[must_use = "this returns the modified change"]
    pub const fn force(mut self) -> Self {
        self.forced = true;
        self
    }

    /// Returns whether [`force`](Self::force) was called.
    pub const fn is_forced(&self) -> bool {
        self.forced
    }

    /// Returns the configuration that results from applying this change to `current`.
    ///
    /// # Errors
    ///
    /// - [`ConfigurationError::Mismatch`] if the [`only_if`](Self::only_if) condition fails.
    /// - [`ConfigurationError::AlreadyExists`] if a voter to add is already a voter.
    /// - [`ConfigurationError::NotFound`] if a voter to remove or replace, or a learner to promote,
    ///   is not in `current`.
    /// - [`ConfigurationError::NotVoter`] if a voter to remove is a learner.
    /// - [`ConfigurationError::InvalidPort`] if a new member's port is out of range.
    /// - [`ConfigurationError::OtherSpelling`] if an address is spelled differently in `current`.
    /// - Any error of [`Configuration::check`] for the result.
    pub fn apply(&self, current: &Configuration) -> Result<Configuration, ConfigurationError> {
        let new = self.apply_edit(current)?;
        // Validate new members only. An existing member with an invalid port or a second spelling
        // must not block changes, such as its own removal.
        let is_member = |peer: &&PeerId| current.contains(peer) || current.is_learner(peer);
        for peer in new.peers().iter().chain(new.learners()).filter(|peer| !is_member(peer)) {
            peer.clone().validate_port().map_err(ConfigurationError::InvalidPort)?;
            new.check_spelling(peer)?;
        }
        Ok(new)
    }

    fn apply_edit(&self, current: &Configuration) -> Result<Configuration, ConfigurationError> {
        if let Some(expected) = self.only_if.as_ref().filter(|expected| *expected != current) {
            return Err(ConfigurationError::Mismatch {
                expected: expected.to_string(),
                actual: current.to_string(),
            });
        }
        for peer in self.named_members() {
            if !current.contains(peer) && !current.is_learner(peer) {
                current.check_spelling(peer)?;
            }
        }
        let mut peers = current.peers().to_vec();
        let mut learners = current.learners().to_vec();
        match &self.edit {
            Edit::AddPeers(new) => {
                check_absent(new, &peers)?;
                peers.extend_from_slice(new);
            }
            Edit::RemovePeers(old) => {
                if let Some(learner) = old.iter().find(|peer| learners.contains(peer)) {
                    return Err(ConfigurationError::NotVoter(learner.clone()));
                }
                check_present(old, &peers)?;
                peers.retain(|peer| !old.contains(peer));
            }
            Edit::SetPeers(new) => peers.clone_from(new),
            Edit::Replace(old, new) if peers.contains(new) && !peers.contains(old) => {}
            Edit::Replace(old, new) => {
                check_present(std::slice::from_ref(old), &peers)?;
                peers.retain(|peer| peer != old && peer != new);
                peers.push(new.clone());
            }
            Edit::AddLearners(new) => learners.extend_from_slice(new),
            Edit::RemoveLearners(old) => learners.retain(|learner| !old.contains(learner)),
            Edit::SetLearners(new) => learners.clone_from(new),
            Edit::Promote(learner) => {
                check_present(std::slice::from_ref(learner), &learners)?;
                learners.retain(|other| other != learner);
                peers.push(learner.clone());
            }
            Edit::SetAll(conf) => return validate(conf.clone()),
        }
        validate(Configuration::new(peers, learners))
    }

    /// Returns the peers that this change expects to be members.
    fn named_members(&self) -> &[PeerId] {
        match &self.edit {
            Edit::RemovePeers(peers) | Edit::RemoveLearners(peers) => peers,
            // A change of the spelling can be repeated, like any other replacement.
            Edit::Replace(old, new) if old.is_same_address(new) => &[],
            Edit::Replace(peer, _) | Edit::Promote(peer) => std::slice::from_ref(peer),
            _ => &[],
        }
    }
}

fn validate(conf: Configuration) -> Result<Configuration, ConfigurationError> {
    conf.check_roles()?;
    Ok(conf)
}

fn check_absent(peers: &[PeerId], members: &[PeerId]) -> Result<(), ConfigurationError> {
    match peers.iter().find(|peer| members.contains(peer)) {
        Some(peer) => Err(ConfigurationError::AlreadyExists(peer.clone())),
        None => Ok(()),
    }
}

fn check_present(peers: &[PeerId], members: &[PeerId]) -> Result<(), ConfigurationError> {
    match peers.iter().find(|peer| !members.contains(peer)) {
        Some(peer) => Err(ConfigurationError::NotFound(peer.clone())),
        None => Ok(()),
    }
}

impl fmt::Display for ConfigurationChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |peers: &[PeerId]| Configuration::new(peers.to_vec(), Vec::new()).to_string();
        match &self.edit {
            Edit::AddPeers(peers) => write!(f, "add {}", join(peers)),
            Edit::RemovePeers(peers) => write!(f, "remove {}", join(peers)),
            Edit::SetPeers(peers) => write!(f, "change to {}", join(peers)),
            Edit::Replace(old, new) => write!(f, "replace {old} by {new}"),
            Edit::AddLearners(peers) => write!(f, "add learners {}", join(peers)),
            Edit::RemoveLearners(peers) => write!(f, "remove learners {}", join(peers)),
            Edit::SetLearners(peers) => write!(f, "change learners to {}", join(peers)),
            Edit::Promote(peer) => write!(f, "promote {peer}"),
            Edit::SetAll(conf) => write!(f, "change all to {conf}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(text: &str) -> Configuration {
        text.parse().unwrap()
    }

    fn peer(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    #[test]
    fn applies_each_kind_of_change() {
        type Change = ConfigurationChange;
        let current = conf("a:1,b:1,l:1/learner");
        for (change, expected) in [
            (Change::add_peers([peer("c:1")]), "a:1,b:1,c:1,l:1/learner"),
            (Change::remove_peers([peer("a:1")]), "b:1,l:1/learner"),
            (Change::set_peers([peer("c:1"), peer("b:1")]), "c:1,b:1,l:1/learner"),
            (Change::replace(peer("a:1"), peer("c:1")), "b:1,c:1,l:1/learner"),
            (Change::replace(peer("z:1"), peer("b:1")), "a:1,b:1,l:1/learner"),
            (Change::add_learners([peer("m:1")]), "a:1,b:1,l:1/learner,m:1/learner"),
            (Change::remove_learners([peer("l:1")]), "a:1,b:1"),
            (Change::set_learners([peer("m:1")]), "a:1,b:1,m:1/learner"),
            (Change::promote(peer("l:1")), "a:1,b:1,l:1"),
            (Change::set_all(conf("x:1")), "x:1"),
        ] {
            assert_eq!(change.apply(&current).unwrap(), conf(expected), "{change}");
        }
    }

    #[test]
    fn rejects_invalid_changes() {
        type Change = ConfigurationChange;
        let current = conf("a:1,b:1,l:1/learner");
        for (change, reason) in [
            (Change::add_peers([peer("a:1")]), "a:1 already exists in current configuration"),
            (Change::add_peers([peer("c:1"), peer("c:1")]), "c:1 is listed twice"),
            (Change::add_peers([peer("l:1")]), "l:1 cannot be a voter and a learner"),
            (Change::remove_peers([peer("c:1")]), "c:1 not found in current configuration"),
            (
                Change::remove_peers([peer("l:1")]),
                "l:1 is a learner, not a voter: remove it as a learner (`remove-learner`)",
            ),
            (Change::remove_peers([peer("a:1"), peer("b:1")]), "a group needs at least one voter"),
            (Change::replace(peer("c:1"), peer("d:1")), "c:1 not found in current configuration"),
            (Change::add_learners([peer("a:1")]), "a:1 cannot be a voter and a learner"),
            (Change::add_peers([peer("c:0")]), "address \"c:0\": port must be between 1 and 65535"),
            (
                Change::set_learners([peer("c:65536")]),
                "address \"c:65536\": port must be between 1 and 65535",
            ),
            (Change::promote(peer("m:1")), "m:1 not found in current configuration"),
            (
                Change::remove_peers([peer("a:1")]).only_if(conf("a:1,b:1")),
                "the configuration is a:1,b:1,l:1/learner, not a:1,b:1",
            ),
        ] {
            assert_eq!(change.apply(&current).unwrap_err().to_string(), reason);
        }
    }
}
