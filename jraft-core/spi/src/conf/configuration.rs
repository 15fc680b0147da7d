//! The members of a group at one time (`Configuration`): voters and learners.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entity::{ParseError, PeerId, advice, text_conversions};

/// Voters in the order given, and learners. The text is `a:1,b:1,c:1/learner`.
///
/// Equal if the voters are the same in the same order, and the learners are the same in any order.
#[derive(Debug, Clone, Default)]
pub struct Configuration {
    peers: Vec<PeerId>,
    learners: Vec<PeerId>,
}

impl Configuration {
    /// The configuration of these voters and learners. A learner given twice is kept once, a voter given twice twice.
    pub fn new(peers: Vec<PeerId>, mut learners: Vec<PeerId>) -> Self {
        let mut seen = BTreeSet::new();
        learners.retain(|learner| seen.insert(learner.clone()));
        Self { peers, learners }
    }

    /// Reads a text as Java does: items that are not peers are skipped, and so is text after `/learner`. `None` if blank.
    pub fn parse_lenient(text: &str) -> Option<Self> {
        if text.trim().is_empty() {
            return None;
        }
        let mut peers = Vec::new();
        let mut learners = Vec::new();
        for item in text.split(',').map(str::trim) {
            let (peer, list) = match item.find(LEARNER) {
                Some(at) if at > 0 => (item[..at].trim(), &mut learners),
                _ => (item, &mut peers),
            };
            list.extend(peer.parse::<PeerId>());
        }
        Some(Self::new(peers, learners))
    }

    /// The voters, in their order.
    pub fn peers(&self) -> &[PeerId] {
        &self.peers
    }

    /// The learners, each once.
    pub fn learners(&self) -> &[PeerId] {
        &self.learners
    }

    /// See [`Endpoint::validate_port`](crate::Endpoint::validate_port).
    ///
    /// # Errors
    /// As there, for any of the members.
    pub fn validate_ports(self) -> Result<Self, ParseError> {
        let mut members = self.peers.iter().chain(&self.learners).cloned();
        members.try_for_each(|member| member.validate_port().map(drop))?;
        Ok(self)
    }

    /// Whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Whether there are voters, and none of them is a learner.
    pub fn is_valid(&self) -> bool {
        !self.peers.is_empty() && !self.peers.iter().any(|peer| self.is_learner(peer))
    }

    /// Whether these can be the members of a group.
    ///
    /// # Errors
    /// There is no voter, or a member is named twice.
    pub fn check(&self) -> Result<(), String> {
        if self.is_empty() {
            return Err("a group needs a peer that votes".to_owned());
        }
        let is_twice = |(at, peer): &(usize, &PeerId)| self.peers[..*at].contains(peer);
        if let Some((_, peer)) = self.peers.iter().enumerate().find(is_twice) {
            return Err(format!("{peer} is named twice"));
        }
        match self.peers.iter().find(|peer| self.is_learner(peer)) {
            Some(peer) => Err(format!("{peer} cannot be a voter and a learner")),
            None => Ok(()),
        }
    }

    /// Whether both name the same members, in any order.
    pub fn has_same_members(&self, other: &Self) -> bool {
        self.peers.len() == other.peers.len()
            && self.peers.iter().all(|peer| other.contains(peer))
            && self.learners.len() == other.learners.len()
            && self.learners.iter().all(|learner| other.is_learner(learner))
    }

    /// Whether `peer` is a voter.
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.peers.contains(peer)
    }

    /// Whether `peer` is a learner.
    pub fn is_learner(&self, peer: &PeerId) -> bool {
        self.learners.contains(peer)
    }

    /// How many voters are a majority.
    pub fn quorum(&self) -> usize {
        self.peers.len() / 2 + 1
    }

    /// The voters that are here and not in `old`, and those that are in `old` and not here.
    pub fn diff(&self, old: &Self) -> (Vec<PeerId>, Vec<PeerId>) {
        (self.without(old), old.without(self))
    }

    fn without(&self, other: &Self) -> Vec<PeerId> {
        let mut found: Vec<PeerId> = Vec::new();
        for peer in &self.peers {
            if !other.contains(peer) && !found.contains(peer) {
                found.push(peer.clone());
            }
        }
        found
    }
}

const LEARNER: &str = "/learner";

impl FromStr for Configuration {
    type Err = ParseError;

    /// Reads a text and refuses it if any item is no peer: a misspelt member must not be left out silently.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let refuse = |reason: String| Err(ParseError::new("configuration", text, reason));
        if matches!(text.trim(), "" | "-") {
            return refuse("it has no members, host:port,host:port is expected".into());
        }
        if let Some(right) = with_commas(text) {
            return refuse(format!("commas separate the members: {right}"));
        }
        let mut peers = Vec::new();
        let mut learners = Vec::new();
        for item in text.split(',').map(str::trim) {
            if item.is_empty() {
                return refuse("a member is missing between two commas, or at an end".into());
            }
            match item.strip_suffix(LEARNER) {
                Some(learner) => learners.push(learner.trim_end().parse()?),
                None if item.contains('/') => {
                    let reason =
                        advice(item).unwrap_or_else(|| "only /learner may follow it".into());
                    return Err(ParseError::new("peer id", item, reason));
                }
                None => peers.push(item.parse()?),
            }
        }
        Ok(Self::new(peers, learners))
    }
}

/// The text as it was meant, if something else stands where commas belong.
fn with_commas(text: &str) -> Option<String> {
    let is_separator = |char: char| matches!(char, ',' | ';') || char.is_whitespace();
    let items: Vec<&str> = text.split(is_separator).filter(|item| !item.is_empty()).collect();
    let is_odd = items.len() > text.split(',').filter(|item| !item.trim().is_empty()).count();
    let are_peers = || items.iter().all(|item| item.parse::<PeerId>().is_ok());
    (is_odd && are_peers()).then(|| items.join(","))
}

text_conversions!(Configuration);

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters = self.peers.iter().map(|peer| (peer, ""));
        let learners = self.learners.iter().map(|peer| (peer, LEARNER));
        for (at, (peer, suffix)) in voters.chain(learners).enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{peer}{suffix}")?;
        }
        Ok(())
    }
}

impl PartialEq for Configuration {
    fn eq(&self, other: &Self) -> bool {
        // Learners are unique on both sides.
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
    fn strict_text_and_back() {
        for text in ["a:1", "a:1,b:2:1,c:3::5/learner", "[::1]:1,d:4/learner,e:5/learner"] {
            assert_eq!(text.parse::<Configuration>().unwrap().to_string(), text);
        }
        let spaced: Configuration = " a:1 , b:2 /learner ".parse().unwrap();
        assert_eq!(spaced.to_string(), "a:1,b:2/learner");
    }

    #[test]
    fn strict_text_names_the_bad_item() {
        for (text, reason) in [
            ("", "configuration \"\": it has no members, host:port,host:port is expected"),
            (" ", "configuration \" \": it has no members, host:port,host:port is expected"),
            (
                "a:1,,b:1",
                "configuration \"a:1,,b:1\": a member is missing between two commas, or at an end",
            ),
            (
                "a:1,",
                "configuration \"a:1,\": a member is missing between two commas, or at an end",
            ),
            ("a:1,bad,b:1", "peer id \"bad\": no port, host:port is expected"),
            ("a:1,/learner", "peer id \"\": it is empty"),
            ("a:1,b:1/Learner", "peer id \"b:1/Learner\": only /learner may follow it"),
            ("a:1;b:2", "configuration \"a:1;b:2\": commas separate the members: a:1,b:2"),
            ("a:1 b:2", "configuration \"a:1 b:2\": commas separate the members: a:1,b:2"),
            ("http://a:1", "peer id \"http://a:1\": without http://, that is a:1"),
            ("a:1,::1:2", "peer id \"::1:2\": an IPv6 address needs brackets: [::1]:2"),
            ("a:1/learnerx", "peer id \"a:1/learnerx\": only /learner may follow it"),
        ] {
            assert_eq!(text.parse::<Configuration>().unwrap_err().to_string(), reason);
        }
        assert!("a:1/learner/learner".parse::<Configuration>().is_err());
    }

    #[test]
    fn a_leading_learner_suffix_is_a_host_for_java() {
        let conf = Configuration::parse_lenient("/learner:1").unwrap();
        assert_eq!((conf.peers().len(), conf.learners().len()), (1, 0));
    }

    #[test]
    fn t_cnf_6_learners_are_a_set() {
        let read = |text: &str| text.parse::<Configuration>().unwrap();
        let one = read("a:1,b:1/learner");
        assert_eq!(read("a:1,b:1/learner,b:1::5/learner"), one);
        let two = read("a:1,b:1/learner,c:1/learner,b:1/learner");
        assert_eq!(two.to_string(), "a:1,b:1/learner,c:1/learner");
        assert_ne!(one, two);
        assert_ne!(two, one);
    }

    #[test]
    fn majority() {
        for (text, quorum) in
            [("a:1", 1), ("a:1,b:1", 2), ("a:1,b:1,c:1", 2), ("a:1,b:1,c:1,d:1", 3)]
        {
            assert_eq!(text.parse::<Configuration>().unwrap().quorum(), quorum);
        }
    }

    #[test]
    fn serde_is_the_strict_text() {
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
