//! Identifiers of group members. Corresponds to SOFAJRaft's `PeerId`.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use super::crc64::crc64;
use super::endpoint::{ANY_HOST, Parts};
use super::{Endpoint, ParseError, text_conversions, trim_typed};

/// Identifies a group member by endpoint and `idx`, and carries its election priority. Cheap to
/// clone.
///
/// `idx` distinguishes members that share an endpoint. Comparison and hashing ignore the priority.
///
/// The string form is `host:port`, `host:port:idx`, `host:port::priority` or
/// `host:port:idx:priority`. The [empty](Self::empty) ID, `0.0.0.0:0`, represents "no member".
/// Parsing ignores surrounding whitespace.
///
/// # Examples
///
/// ```
/// let peer: jraft_spi::PeerId = "10.0.0.1:8081::100".parse()?;
/// assert_eq!((peer.endpoint().port(), peer.idx(), peer.priority()), (8081, 0, 100));
/// assert_eq!(peer, "10.0.0.1:8081".parse()?);
/// # Ok::<(), jraft_spi::ParseError>(())
/// ```
#[derive(Debug, Clone)]
pub struct PeerId {
    endpoint: Endpoint,
    idx: i32,
    priority: i32,
}

impl PeerId {
    /// The default priority, which exempts the member from priority-based election: it may campaign
    /// in every election. It is omitted from the string form.
    pub const PRIORITY_DISABLED: i32 = -1;
    /// The priority of a member that should not be leader. As a last resort, such a member still
    /// campaigns if no other member becomes leader.
    pub const PRIORITY_NEVER: i32 = 0;

    /// Creates a peer ID from its parts.
    pub fn new(endpoint: Endpoint, idx: i32, priority: i32) -> Self {
        Self { endpoint, idx, priority }
    }

    /// Returns the empty peer ID, `0.0.0.0:0`.
    pub fn empty() -> Self {
        Self::from(Endpoint::new(ANY_HOST, 0))
    }

    /// Returns whether this is the empty peer ID.
    pub fn is_empty(&self) -> bool {
        self.endpoint.is_any() && self.idx == 0
    }

    /// Checks that the port is a valid TCP port to listen on, and returns `self`.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError`] if the port is not between 1 and 65535.
    pub fn validate_port(self) -> Result<Self, ParseError> {
        self.endpoint.clone().validate_port()?;
        Ok(self)
    }

    /// Returns the member's network address.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the number that distinguishes members at the same endpoint, usually 0.
    pub fn idx(&self) -> i32 {
        self.idx
    }

    /// Returns the election priority. A negative value exempts this member from priority-based
    /// election; for 0, see [`PRIORITY_NEVER`](Self::PRIORITY_NEVER).
    pub fn priority(&self) -> i32 {
        self.priority
    }

    /// Computes the CRC-64 of the string form, including `idx` and the priority.
    pub fn checksum(&self) -> u64 {
        crc64(&self.to_bytes())
    }

    /// Encodes the string form as log entries store it: the low byte of each UTF-16 code unit.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let text = self.to_string();
        if text.is_ascii() {
            return text.into_bytes();
        }
        text.encode_utf16().map(|unit| unit.to_be_bytes()[1]).collect()
    }

    /// Decodes the output of [`Self::to_bytes`].
    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, ParseError> {
        // Each byte is one Latin-1 character. Convert at most one byte more than the length limit,
        // which is enough for the parser to reject oversized input.
        let head = &bytes[..bytes.len().min(Endpoint::MAX_TEXT_LEN + 1)];
        Self::parse_exact(&head.iter().map(|byte| char::from(*byte)).collect::<String>())
    }

    /// Returns whether both are spellings of one ID; see [`Endpoint::is_same_address`].
    #[doc(hidden)]
    pub fn is_same_address(&self, other: &Self) -> bool {
        self.idx == other.idx && self.endpoint.is_same_address(&other.endpoint)
    }

    /// Parses an ID from a message or a file. As in SOFAJRaft, leading whitespace belongs to the
    /// host, and so to the checksum of an entry.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError`] if `text` is not a peer ID.
    #[doc(hidden)]
    pub fn parse_exact(text: &str) -> Result<Self, ParseError> {
        if let Some(endpoint) = parse_plain_endpoint(text) {
            return Ok(endpoint.into());
        }
        let parts = Parts::split("peer id", text)?;
        let (port, idx, priority) = match *parts.rest {
            [port] => (port, "0", "-1"),
            [port, idx] => (port, idx, "-1"),
            [port, "", priority] => (port, "0", priority),
            [port, idx, priority] => (port, idx, priority),
            _ => {
                return Err(
                    parts.invalid("too many parts, expected at most host:port:idx:priority")
                );
            }
        };
        let endpoint = Endpoint::new(parts.host, parts.parse_number(port)?);
        Ok(Self::new(endpoint, parts.parse_number(idx)?, parts.parse_number(priority)?))
    }
}

impl From<Endpoint> for PeerId {
    fn from(endpoint: Endpoint) -> Self {
        Self::new(endpoint, 0, Self::PRIORITY_DISABLED)
    }
}

impl FromStr for PeerId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::parse_exact(trim_typed(text))
    }
}

/// Parses the usual form `host:port`, which every request contains twice, several times faster than
/// the general parser. Returns `None` for any other input.
fn parse_plain_endpoint(text: &str) -> Option<Endpoint> {
    let (host, port) = text.split_at(text.bytes().position(|byte| byte == b':')?);
    let port = port[1..].parse().ok()?;
    let is_plain =
        !host.is_empty() && !host.starts_with('[') && text.len() <= Endpoint::MAX_TEXT_LEN;
    is_plain.then(|| Endpoint::new(host, port))
}

text_conversions!(PeerId, serde = Self::parse_exact);

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.endpoint.fmt(f)?;
        match (self.idx, self.priority) {
            (0, Self::PRIORITY_DISABLED) => Ok(()),
            (idx, Self::PRIORITY_DISABLED) => write!(f, ":{idx}"),
            (0, priority) => write!(f, "::{priority}"),
            (idx, priority) => write!(f, ":{idx}:{priority}"),
        }
    }
}

impl PartialEq for PeerId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        // The numbers are compared first, because that is cheaper.
        (self.endpoint.port(), self.idx) == (other.endpoint.port(), other.idx)
            && self.endpoint == other.endpoint
    }
}

impl Eq for PeerId {}

impl PartialOrd for PeerId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for PeerId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.endpoint.cmp(&other.endpoint).then(self.idx.cmp(&other.idx))
    }
}

impl Hash for PeerId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.endpoint.hash(state);
        self.idx.hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_empty_host() {
        for text in [":8081", ":8081:1", ":8081:1:100"] {
            let error = text.parse::<PeerId>().unwrap_err().to_string();
            assert_eq!(error, format!("peer id {text:?}: no host, expected host:port"));
        }
    }

    #[test]
    fn rejects_string_above_length_limit() {
        let longest_id = format!("{}:1", "a".repeat(Endpoint::MAX_TEXT_LEN - 2));
        assert_eq!(longest_id.parse::<PeerId>().unwrap().to_string(), longest_id);
        let error = format!("a{longest_id}").parse::<PeerId>().unwrap_err();
        assert!(error.to_string().ends_with("longer than 1024 bytes"), "{error}");
    }

    #[test]
    fn formatted_id_fits_length_limit() {
        // The scope ID of an IPv6 address may have leading zeros, so padding it gives a well-formed
        // ID of exactly `len` bytes. The parser accepts a missing colon after the `]`, but
        // `Display` inserts it, which makes the formatted ID one byte longer than the input.
        let text = |len: usize, rest: &str| {
            let zeros = "0".repeat(len - "[::1%1]".len() - rest.len());
            format!("[::1%{zeros}1]{rest}")
        };
        let max = Endpoint::MAX_TEXT_LEN;
        for rest in ["80", "80:3:7", "80::5"] {
            let without_colon = text(max, rest).parse::<PeerId>();
            assert!(without_colon.unwrap_err().to_string().ends_with("longer than 1024 bytes"));
            for text in [text(max - 1, rest), text(max, &format!(":{rest}"))] {
                let printed = text.parse::<PeerId>().unwrap().to_string();
                assert_eq!(printed.len(), max);
                assert_eq!(printed.parse::<PeerId>().unwrap().to_string(), printed);
            }
        }
        assert!(text(max, "80").parse::<Endpoint>().is_err());
    }

    #[test]
    fn rejects_invalid_strings() {
        let error = |text: &str| text.parse::<PeerId>().unwrap_err().to_string();
        assert_eq!(
            error("a:1:2:3:4"),
            "peer id \"a:1:2:3:4\": too many parts, expected at most host:port:idx:priority"
        );
        assert!(error("a:1:").starts_with("peer id \"a:1:\": port, idx and priority"));
    }

    #[test]
    fn byte_form_round_trips() {
        for text in ["127.0.0.1:8081::5", "höst:1"] {
            let peer: PeerId = text.parse().unwrap();
            assert_eq!(PeerId::from_bytes(&peer.to_bytes()).unwrap().to_string(), text);
        }
        assert!(PeerId::from_bytes(&[b'a'; 5000]).is_err());
    }

    #[test]
    fn recognizes_empty_peer_id() {
        assert!(PeerId::empty().is_empty());
        assert_eq!(PeerId::empty().to_string(), "0.0.0.0:0");
    }

    #[test]
    fn serializes_as_string() {
        let peer: PeerId = serde_json::from_str("\"a:1::5\"").unwrap();
        assert_eq!((peer.idx(), peer.priority()), (0, 5));
        assert_eq!(serde_json::to_string(&peer).unwrap(), "\"a:1::5\"");
    }
}
