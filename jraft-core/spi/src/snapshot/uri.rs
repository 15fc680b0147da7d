//! The URI from which a follower fetches a snapshot.

use std::fmt;
use std::str::FromStr;

use crate::entity::Endpoint;

/// The location of an open snapshot on another node: `remote://host:port/reader_id`.
///
/// The format is that of SOFAJRaft's `LocalSnapshotReader`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotUri {
    /// The node that serves the snapshot.
    pub endpoint: Endpoint,
    /// The ID of the open snapshot on that node. Never negative.
    pub reader_id: i64,
}

const SCHEME: &str = "remote://";

impl fmt::Display for SnapshotUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.endpoint, self.reader_id)
    }
}

impl FromStr for SnapshotUri {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = |reason: &str| {
            let shown: String = text.chars().take(80).collect();
            format!("{shown:?} is no address of a snapshot: {reason}")
        };
        let rest =
            text.strip_prefix(SCHEME).ok_or_else(|| refuse("it does not begin with remote://"))?;
        let (at, id) = rest.split_once('/').ok_or_else(|| refuse("it has no reader id"))?;
        let at =
            at.parse().map_err(|error: crate::entity::ParseError| refuse(&error.to_string()))?;
        let id = id.parse().ok().filter(|id| *id >= 0);
        Ok(Self {
            endpoint: at,
            reader_id: id.ok_or_else(|| refuse("its reader id is no number"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn t_snp_14_an_address_of_java_is_read_and_written() {
        let text = "remote://127.0.0.1:18081/293157512576299543";
        let uri: SnapshotUri = text.parse().unwrap();
        assert_eq!((uri.endpoint.port(), uri.reader_id), (18081, 293_157_512_576_299_543));
        assert_eq!(uri.to_string(), text);
    }

    #[test]
    fn t_snp_31_other_texts_are_refused() {
        for text in [
            "",
            "remote://",
            "remote://a:1",
            "http://a:1/5",
            "remote://a/5",
            "remote://a:1/-5",
            "remote://a:1/x",
        ] {
            assert!(text.parse::<SnapshotUri>().is_err(), "{text}");
        }
    }
}
