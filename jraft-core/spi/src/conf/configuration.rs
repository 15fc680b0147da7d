//! The voters and learners of a group. Corresponds to SOFAJRaft's `Configuration`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ConfigurationError;
use crate::entity::{ParseError, PeerId, address_hint, text_conversions, trim_typed};

/// The voters and learners of a group. As in SOFAJRaft, method names call the voters *peers*.
///
/// The string form is `a:1,b:1,c:1/learner`. Parsing ignores whitespace around the members, and a
/// trailing comma. Two configurations are equal if they have the same voters in the same order, and
/// the same learners in any order.
///
/// # Examples
///
/// ```
/// let conf: jraft_spi::Configuration = "a:8081,b:8081,c:8081,d:8081/learner".parse()?;
/// assert_eq!((conf.peers().len(), conf.learners().len(), conf.quorum()), (3, 1, 2));
/// # Ok::<(), jraft_spi::ParseError>(())
/// ```
#[derive(Debug, Clone, Default)]
pub struct Configuration {
    peers: Vec<PeerId>,
    learners: Vec<PeerId>,
}

impl Configuration {
    /// Creates a configuration with the voters `peers`. Duplicate learners are removed. Duplicate
    /// voters are kept, so that [`check`](Self::check) can report them.
    pub fn new(peers: Vec<PeerId>, mut learners: Vec<PeerId>) -> Self {
        let mut seen = BTreeSet::new();
        learners.retain(|learner| seen.insert(learner.clone()));
        Self { peers, learners }
    }

    /// Parses `text` as SOFAJRaft does: invalid members are skipped, and any text that follows a
    /// member's `/learner` suffix is ignored.
    ///
    /// Returns `None` if `text` is blank. For operator input, use [`str::parse`], which reports
    /// invalid members.
    pub fn parse_lenient(text: &str) -> Option<Self> {
        if text.trim().is_empty() {
            return None;
        }
        let mut peers = Vec::new();
        let mut learners = Vec::new();
        for item in text.split(',').map(str::trim) {
            let (peer, list) = match item.find(LEARNER_SUFFIX) {
                Some(position) if position > 0 => (item[..position].trim(), &mut learners),
                _ => (item, &mut peers),
            };
            list.extend(peer.parse::<PeerId>());
        }
        Some(Self::new(peers, learners))
    }

    /// Returns the voters, in order.
    pub fn peers(&self) -> &[PeerId] {
        &self.peers
    }

    /// Returns the learners, without duplicates.
    pub fn learners(&self) -> &[PeerId] {
        &self.learners
    }

    /// Returns `self` if every member has a port that a process can listen on.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError`] for the first member whose port is not between 1 and 65535.
    pub fn validate_ports(self) -> Result<Self, ParseError> {
        for member in self.peers.iter().chain(&self.learners) {
            member.clone().validate_port()?;
        }
        Ok(self)
    }

    /// Returns whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Returns whether there is at least one voter, and no voter is also a learner.
    pub fn is_valid(&self) -> bool {
        !self.peers.is_empty() && !self.peers.iter().any(|peer| self.is_learner(peer))
    }

    /// Checks that a group can run with this configuration.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigurationError::NoVoters`], [`ConfigurationError::DuplicateVoter`],
    /// [`ConfigurationError::VoterIsLearner`] or [`ConfigurationError::OtherSpelling`].
    pub fn check(&self) -> Result<(), ConfigurationError> {
        self.check_roles()?;
        for member in self.peers.iter().chain(&self.learners).rev() {
            self.check_spelling(member)?;
        }
        Ok(())
    }

    /// Fails if a member has the address of `peer` in another spelling.
    pub(super) fn check_spelling(&self, peer: &PeerId) -> Result<(), ConfigurationError> {
        let mut members = self.peers.iter().chain(&self.learners);
        match members.find(|member| *member != peer && member.is_same_address(peer)) {
            Some(member) => Err(ConfigurationError::OtherSpelling {
                given: peer.to_string(),
                member: member.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Fails unless there is a voter, and each member is listed once.
    pub(super) fn check_roles(&self) -> Result<(), ConfigurationError> {
        if self.is_empty() {
            return Err(ConfigurationError::NoVoters);
        }
        for (position, peer) in self.peers.iter().enumerate() {
            if self.peers[..position].contains(peer) {
                return Err(ConfigurationError::DuplicateVoter(peer.clone()));
            }
        }
        match self.peers.iter().find(|peer| self.is_learner(peer)) {
            Some(peer) => Err(ConfigurationError::VoterIsLearner(peer.clone())),
            None => Ok(()),
        }
    }

    /// Returns whether `other` has the same voters and learners, ignoring their order.
    pub fn has_same_members(&self, other: &Self) -> bool {
        self.peers.len() == other.peers.len()
            && self.peers.iter().all(|peer| other.contains(peer))
            && self.learners.len() == other.learners.len()
            && self.learners.iter().all(|learner| other.is_learner(learner))
    }

    /// Returns whether `other` lists the same voters and learners in the same order, with the same
    /// election priorities. `==` ignores the priorities, and the order of the learners.
    pub fn is_identical(&self, other: &Self) -> bool {
        let priorities = self.peers.iter().chain(&self.learners).map(PeerId::priority);
        let other_priorities = other.peers.iter().chain(&other.learners).map(PeerId::priority);
        self.peers == other.peers
            && self.learners == other.learners
            && priorities.eq(other_priorities)
    }

    /// Returns whether `peer` is a voter.
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.peers.contains(peer)
    }

    /// Returns whether `peer` is a learner.
    pub fn is_learner(&self, peer: &PeerId) -> bool {
        self.learners.contains(peer)
    }

    /// Returns the quorum size: a majority of the voters.
    pub fn quorum(&self) -> usize {
        self.peers.len() / 2 + 1
    }

    /// Returns the voters that were added and those that were removed, relative to `old`.
    pub fn diff(&self, old: &Self) -> (Vec<PeerId>, Vec<PeerId>) {
        (self.voters_not_in(old), old.voters_not_in(self))
    }

    fn voters_not_in(&self, other: &Self) -> Vec<PeerId> {
        let mut voters: Vec<PeerId> = Vec::new();
        for peer in &self.peers {
            if !other.contains(peer) && !voters.contains(peer) {
                voters.push(peer.clone());
            }
        }
        voters
    }
}

const LEARNER_SUFFIX: &str = "/learner";

impl FromStr for Configuration {
    type Err = ParseError;

    /// Parses `text` strictly, so that a misspelled member is an error and is not silently dropped.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let invalid = |reason: String| Err(ParseError::new("configuration", text, reason));
        if matches!(text.trim(), "" | "-") {
            return Err(ParseError::empty_configuration(text));
        }
        if let Some(corrected) = correct_separators(text) {
            return invalid(format!("separate the members with commas: {corrected}"));
        }
        let mut peers = Vec::new();
        let mut learners = Vec::new();
        let list = trim_typed(text);
        for item in list.strip_suffix(',').unwrap_or(list).split(',').map(str::trim) {
            // It may be an unset variable, as in `$A,$B,$C`.
            if item.is_empty() {
                return invalid("empty member before a comma".into());
            }
            match item.strip_suffix(LEARNER_SUFFIX) {
                Some(learner) => learners.push(learner.trim_end().parse()?),
                None if item.contains('/') => {
                    let reason = address_hint(item)
                        .unwrap_or_else(|| "the only valid suffix is /learner".into());
                    return Err(ParseError::new("peer id", item, reason));
                }
                None => peers.push(item.parse()?),
            }
        }
        Ok(Self::new(peers, learners))
    }
}

/// If `text` lists valid peers but separates them by semicolons or whitespace, returns the same
/// list separated by commas.
fn correct_separators(text: &str) -> Option<String> {
    let is_separator = |char: char| matches!(char, ',' | ';') || char.is_whitespace();
    let items: Vec<&str> = text.split(is_separator).filter(|item| !item.is_empty()).collect();
    let has_other_separators =
        items.len() > text.split(',').filter(|item| !item.trim().is_empty()).count();
    let are_peers = || items.iter().all(|item| item.parse::<PeerId>().is_ok());
    (has_other_separators && are_peers()).then(|| items.join(","))
}

text_conversions!(Configuration);

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters = self.peers.iter().map(|peer| (peer, ""));
        let learners = self.learners.iter().map(|peer| (peer, LEARNER_SUFFIX));
        for (i, (peer, suffix)) in voters.chain(learners).enumerate() {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{peer}{suffix}")?;
        }
        Ok(())
    }
}

impl PartialEq for Configuration {
    fn eq(&self, other: &Self) -> bool {
        // Neither side has duplicate learners, so equal length and inclusion imply equality.
        self.peers == other.peers
            && self.learners.len() == other.learners.len()
            && self.learners.iter().all(|learner| other.is_learner(learner))
    }
}

impl Eq for Configuration {}

impl Serialize for Configuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Configuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_form_round_trips() {
        for text in ["a:1", "a:1,b:2:1,c:3::5/learner", "[::1]:1,d:4/learner,e:5/learner"] {
            assert_eq!(text.parse::<Configuration>().unwrap().to_string(), text);
        }
        let conf: Configuration = " a:1 , b:2 /learner ".parse().unwrap();
        assert_eq!(conf.to_string(), "a:1,b:2/learner");
    }

    #[test]
    fn parse_error_names_invalid_item() {
        for (text, reason) in [
            ("", "configuration \"\": no members, expected host:port,host:port"),
            (" ", "configuration \" \": no members, expected host:port,host:port"),
            ("a:1,,b:1", "configuration \"a:1,,b:1\": empty member before a comma"),
            ("a:1,bad,b:1", "peer id \"bad\": no port, expected host:port"),
            ("a:1,/learner", "peer id \"\": must not be empty"),
            ("a:1,b:1/Learner", "peer id \"b:1/Learner\": the only valid suffix is /learner"),
            ("a:1;b:2", "configuration \"a:1;b:2\": separate the members with commas: a:1,b:2"),
            ("a:1 b:2", "configuration \"a:1 b:2\": separate the members with commas: a:1,b:2"),
            ("http://a:1", "peer id \"http://a:1\": omit http:// and write a:1"),
            ("a:1,::1:2", "peer id \"::1:2\": an IPv6 address needs brackets: [::1]:2"),
            ("a:1/learnerx", "peer id \"a:1/learnerx\": the only valid suffix is /learner"),
        ] {
            assert_eq!(text.parse::<Configuration>().unwrap_err().to_string(), reason);
        }
        assert!("a:1/learner/learner".parse::<Configuration>().is_err());
    }

    #[test]
    fn lenient_parser_treats_slash_learner_at_start_as_host_name() {
        let conf = Configuration::parse_lenient("/learner:1").unwrap();
        assert_eq!((conf.peers().len(), conf.learners().len()), (1, 0));
    }

    // SOFAJRaft: ConfigurationTest.testLearnerStuff
    #[test]
    fn duplicate_learners_are_ignored() {
        let parse = |text: &str| text.parse::<Configuration>().unwrap();
        let one_learner = parse("a:1,b:1/learner");
        // `::5` is an election priority, which is not part of a peer's identity.
        assert_eq!(parse("a:1,b:1/learner,b:1::5/learner"), one_learner);
        let two_learners = parse("a:1,b:1/learner,c:1/learner,b:1/learner");
        assert_eq!(two_learners.to_string(), "a:1,b:1/learner,c:1/learner");
        assert_ne!(one_learner, two_learners);
        assert_ne!(two_learners, one_learner);
    }

    #[test]
    fn identical_configurations_have_same_priorities_and_order() {
        let parse = |text: &str| text.parse::<Configuration>().unwrap();
        let conf = parse("a:1::5,b:1/learner,c:1/learner");
        assert!(conf.is_identical(&conf.clone()));
        for text in [
            "a:1::6,b:1/learner,c:1/learner",
            "a:1::5,b:1::1/learner,c:1/learner",
            "a:1::5,c:1/learner,b:1/learner",
        ] {
            assert_eq!(conf, parse(text));
            assert!(!conf.is_identical(&parse(text)), "{text}");
        }
        assert!(!conf.is_identical(&parse("d:1::5,b:1/learner,c:1/learner")));
    }

    #[test]
    fn quorum_is_majority_of_voters() {
        for (text, quorum) in
            [("a:1", 1), ("a:1,b:1", 2), ("a:1,b:1,c:1", 2), ("a:1,b:1,c:1,d:1", 3)]
        {
            assert_eq!(text.parse::<Configuration>().unwrap().quorum(), quorum);
        }
    }

    #[test]
    fn serializes_as_string() {
        let conf: Configuration = serde_json::from_str("\"a:1,b:1/learner\"").unwrap();
        assert_eq!(serde_json::to_string(&conf).unwrap(), "\"a:1,b:1/learner\"");
        assert!(serde_json::from_str::<Configuration>("\"a:1,bad\"").is_err());
        assert_eq!(
            serde_json::from_str::<Configuration>("\"\"").unwrap(),
            Configuration::default()
        );
        assert_eq!(serde_json::to_string(&Configuration::default()).unwrap(), "\"\"");
    }
}
