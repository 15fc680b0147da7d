//! Identifiers of Raft groups and of their nodes.

use std::fmt;
use std::str::FromStr;

use smol_str::SmolStr;

use super::{ParseError, PeerId, text_conversions};

/// The name of a Raft group: an ASCII letter followed by letters, digits, `-` and `_`. Cheap to
/// clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(SmolStr);

/// Identifies a node: one peer of one group. A process can host several nodes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId {
    /// The group that the node belongs to.
    pub group: GroupId,
    /// The node's peer ID within the group.
    pub peer: PeerId,
}

impl GroupId {
    /// The maximum length of a group name, in bytes. A request header holds the name and two peer
    /// IDs, and is limited to 32,767 bytes.
    pub const MAX_LEN: usize = 30_000;

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl NodeId {
    /// Creates the ID of the node `peer` in `group`.
    pub fn new(group: GroupId, peer: PeerId) -> Self {
        Self { group, peer }
    }
}

impl FromStr for GroupId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let invalid = |reason| Err(ParseError::new("group id", text, reason));
        if text.len() > Self::MAX_LEN {
            return invalid("longer than 30000 bytes");
        }
        if !text.starts_with(|first: char| first.is_ascii_alphabetic()) {
            return invalid("must start with a letter a-z or A-Z");
        }
        if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_') {
            return invalid("only letters a-z and A-Z, digits, - and _ are allowed");
        }
        Ok(Self(text.into()))
    }
}

text_conversions!(GroupId, serde);

impl AsRef<str> for GroupId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}/{}>", self.group, self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_name_above_length_limit() {
        let longest_name = "a".repeat(GroupId::MAX_LEN);
        assert_eq!(longest_name.parse::<GroupId>().unwrap().as_str(), longest_name);
        let error = format!("{longest_name}a").parse::<GroupId>().unwrap_err();
        assert!(error.to_string().ends_with("longer than 30000 bytes"), "{error}");
        assert!(error.to_string().len() < 120, "{error}");
    }

    #[test]
    fn node_id_displays_group_and_peer() {
        let node = NodeId::new("counter".parse().unwrap(), "a:1::5".parse().unwrap());
        assert_eq!(node.to_string(), "<counter/a:1::5>");
    }

    #[test]
    fn serializes_as_string() {
        let group: GroupId = serde_json::from_str("\"counter\"").unwrap();
        assert_eq!(serde_json::to_string(&group).unwrap(), "\"counter\"");
        assert!(serde_json::from_str::<GroupId>("\"1\"").is_err());
    }
}
