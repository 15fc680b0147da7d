//! Network addresses. Corresponds to SOFAJRaft's `Endpoint`.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::str::FromStr;

use smallvec::SmallVec;
use smol_str::SmolStr;

use super::{ParseError, address_hint, text_conversions, trim_typed};

/// A host and port, written `host:port`. Cheap to clone.
///
/// Hosts are compared as strings and never resolved, so `localhost` differs from `127.0.0.1`. An
/// IPv6 host includes its brackets. Parsing ignores surrounding whitespace, and keeps the spelling
/// of the host, because logs store it and other members compare it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    host: SmolStr,
    port: i32,
}

impl Endpoint {
    /// The maximum length of an endpoint or peer ID string, in bytes.
    pub const MAX_TEXT_LEN: usize = 1024;

    /// Creates an endpoint without validation. An IPv6 `host` must include its brackets.
    pub fn new(host: impl AsRef<str>, port: i32) -> Self {
        Self { host: SmolStr::new(host), port }
    }

    /// Returns the host, as it was written.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, which may be out of range; see [`validate_port`](Self::validate_port).
    pub fn port(&self) -> i32 {
        self.port
    }

    /// Returns `self` if its port is in the valid range.
    ///
    /// Use this only for addresses that an operator enters. Addresses in messages must not be
    /// validated, because SOFAJRaft accepts any 32-bit integer as a port.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError`] if the port is not between 1 and 65535.
    pub fn validate_port(self) -> Result<Self, ParseError> {
        if (1..=65_535).contains(&self.port) {
            return Ok(self);
        }
        Err(ParseError::new("address", &self.to_string(), "port must be between 1 and 65535"))
    }

    /// Returns whether this is `0.0.0.0:0`, the placeholder for "no endpoint".
    pub fn is_any(&self) -> bool {
        &*self.host == ANY_HOST && self.port == 0
    }

    /// Returns whether both are spellings of one address: their hosts differ at most in case, or in
    /// the notation of an IPv6 address.
    #[doc(hidden)]
    pub fn is_same_address(&self, other: &Self) -> bool {
        let is_same_ipv6 = || self.ipv6().is_some_and(|address| Some(address) == other.ipv6());
        self.port == other.port && (self.host.eq_ignore_ascii_case(&other.host) || is_same_ipv6())
    }

    /// Returns the spelling that `known` has for this address, or `self` if it has none. An exact
    /// match takes precedence.
    #[doc(hidden)]
    #[must_use]
    pub fn spelled_as_in<'a>(&self, known: impl IntoIterator<Item = &'a Self>) -> Self {
        let spellings = known.into_iter().filter(|other| self.is_same_address(other));
        spellings.min_by_key(|other| *other != self).unwrap_or(self).clone()
    }

    /// Returns the endpoint `name@ip:port`, with which a client reaches one `address` of this name.
    /// It still verifies the certificate against the name. No message contains such an endpoint.
    #[doc(hidden)]
    #[must_use]
    pub fn pinned_to(&self, address: SocketAddr) -> Self {
        let address = address.to_string();
        let ip = address.rsplit_once(':').map_or("", |(ip, _port)| ip);
        Self::new(format!("{}@{ip}", self.host), self.port)
    }

    /// Returns the name and the address of an endpoint from [`pinned_to`](Self::pinned_to).
    #[doc(hidden)]
    pub fn unpinned(&self) -> Option<(Self, SocketAddr)> {
        let (name, ip) = self.host.split_once('@')?;
        let address = format!("{ip}:{}", self.port).parse().ok()?;
        Some((Self::new(name, self.port), address))
    }

    fn ipv6(&self) -> Option<(Ipv6Addr, u32)> {
        parse_ipv6(self.host.strip_prefix('[')?.strip_suffix(']')?)
    }

    /// Parses a stored address, of which every character is significant.
    fn parse_exact(text: &str) -> Result<Self, ParseError> {
        let parts = Parts::split("endpoint", text)?;
        match *parts.rest {
            [port] => Ok(Self::new(parts.host, parts.parse_number(port)?)),
            _ => Err(parts.invalid("expected host:port")),
        }
    }
}

impl FromStr for Endpoint {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::parse_exact(trim_typed(text))
    }
}

text_conversions!(Endpoint, serde = Self::parse_exact);

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The host of the placeholder endpoint.
pub(super) const ANY_HOST: &str = "0.0.0.0";

const NO_HOST: &str = "no host, expected host:port";
const TOO_LONG: &str = "longer than 1024 bytes";

/// The maximum number of parts to split off after the host. A peer ID has up to three
/// (`host:port:idx:priority`), and a fourth shows that there are too many.
const MAX_PARTS: usize = 4;

/// An endpoint or peer ID string, split at the colons.
pub(super) struct Parts<'a> {
    pub(super) host: &'a str,
    /// The parts after the host.
    pub(super) rest: SmallVec<&'a str, MAX_PARTS>,
    /// What is being parsed, such as "endpoint". Used in error messages.
    kind: &'static str,
    text: &'a str,
}

impl<'a> Parts<'a> {
    pub(super) fn split(kind: &'static str, text: &'a str) -> Result<Self, ParseError> {
        let invalid = |reason| Err(parse_error(kind, text, reason));
        if text.len() > Endpoint::MAX_TEXT_LEN {
            return invalid(TOO_LONG);
        }
        if text.trim().is_empty() {
            return invalid("must not be empty");
        }
        let (host, rest) = match text.find(']') {
            Some(end) if text.starts_with('[') => {
                if parse_ipv6(&text[1..end]).is_none() {
                    return invalid("no IPv6 address in the brackets");
                }
                let (host, rest) = text.split_at(end + 1);
                match rest.strip_prefix(':') {
                    Some(rest) => (host, rest),
                    // SOFAJRaft accepts a missing colon after the bracket. `Display` inserts the
                    // colon, so the input must leave one byte of the length limit for it.
                    None if text.len() == Endpoint::MAX_TEXT_LEN => return invalid(TOO_LONG),
                    None => (host, rest),
                }
            }
            _ => match text.split_once(':') {
                Some(parts) => parts,
                None if text.parse::<u16>().is_ok() => {
                    return invalid(NO_HOST);
                }
                None => return invalid("no port, expected host:port"),
            },
        };
        if host.is_empty() {
            return invalid(NO_HOST);
        }
        Ok(Self { host, rest: rest.split(':').take(MAX_PARTS).collect(), kind, text })
    }

    /// Parses an optionally signed 32-bit decimal integer, as SOFAJRaft does.
    pub(super) fn parse_number(&self, part: &str) -> Result<i32, ParseError> {
        part.parse().map_err(|_| self.invalid("port, idx and priority must be numbers"))
    }

    pub(super) fn invalid(&self, reason: &'static str) -> ParseError {
        parse_error(self.kind, self.text, reason)
    }
}

/// Creates a parse error. If `text` has a common mistake, such as a URL scheme, a hint with the
/// corrected address replaces `reason`.
fn parse_error(kind: &'static str, text: &str, reason: &'static str) -> ParseError {
    match address_hint(text) {
        Some(hint) => ParseError::new(kind, text, hint),
        None => ParseError::new(kind, text, reason),
    }
}

/// Parses an IPv6 address with an optional numeric scope, as in `fe80::1%2`. An interface name as
/// the scope (`%eth0`) is rejected, because it is only meaningful on one machine.
fn parse_ipv6(text: &str) -> Option<(Ipv6Addr, u32)> {
    let (address, scope) = text.split_once('%').unwrap_or((text, "0"));
    if !scope.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((address.parse().ok()?, scope.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints() {
        for text in ["127.0.0.1:8081", "[::1]:8081", "localhost:0", "[fe80::1%2]:80"] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.to_string(), text);
        }
        assert_eq!("[::1]:80".parse::<Endpoint>().unwrap().host(), "[::1]");
        assert_eq!("a:80".parse::<Endpoint>().unwrap().port(), 80);
    }

    #[test]
    fn rejects_invalid_strings() {
        for (text, reason) in [
            ("", "endpoint \"\": must not be empty"),
            ("a", "endpoint \"a\": no port, expected host:port"),
            ("8081", "endpoint \"8081\": no host, expected host:port"),
            (":1", "endpoint \":1\": no host, expected host:port"),
            ("a:1:2", "endpoint \"a:1:2\": expected host:port"),
            ("a:x", "endpoint \"a:x\": port, idx and priority must be numbers"),
            ("[a]:1", "endpoint \"[a]:1\": no IPv6 address in the brackets"),
            ("[fe80::1%+2]:1", "endpoint \"[fe80::1%+2]:1\": no IPv6 address in the brackets"),
        ] {
            assert_eq!(text.parse::<Endpoint>().unwrap_err().to_string(), reason);
        }
    }

    #[test]
    fn validates_port_range() {
        let validate = |text: &str| text.parse::<Endpoint>().unwrap().validate_port();
        assert!(validate("a:1").is_ok() && validate("a:65535").is_ok());
        for text in ["a:0", "a:65536", "a:-1"] {
            let reason = validate(text).unwrap_err().to_string();
            assert_eq!(reason, format!("address {text:?}: port must be between 1 and 65535"));
        }
    }

    #[test]
    fn recognizes_placeholder_endpoint() {
        assert!("0.0.0.0:0".parse::<Endpoint>().unwrap().is_any());
        assert!(!"0.0.0.0:1".parse::<Endpoint>().unwrap().is_any());
        assert!(!"0:0".parse::<Endpoint>().unwrap().is_any());
    }

    #[test]
    fn serializes_as_string() {
        let endpoint: Endpoint = serde_json::from_str("\"a:1\"").unwrap();
        assert_eq!(endpoint, Endpoint::new("a", 1));
        assert_eq!(serde_json::to_string(&endpoint).unwrap(), "\"a:1\"");
    }
}
