//! The URI from which a follower fetches a snapshot.

use std::fmt;
use std::str::FromStr;

use crate::entity::{Endpoint, ParseError};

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
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let invalid = |reason: &str| ParseError::new("snapshot uri", text, reason.to_owned());
        let rest = text.strip_prefix(SCHEME).ok_or_else(|| invalid("must start with remote://"))?;
        let (endpoint, id) = rest.split_once('/').ok_or_else(|| invalid("no reader id"))?;
        let endpoint = endpoint.parse().map_err(|error: ParseError| invalid(&error.to_string()))?;
        let id = id.parse().ok().filter(|id| *id >= 0);
        let reader_id =
            id.ok_or_else(|| invalid("the reader id must be a non-negative integer"))?;
        Ok(Self { endpoint, reader_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // SOFAJRaft: LocalSnapshotReaderTest.testListFiles,
    // LocalSnapshotReaderTest.testGenerateUriForCopy
    #[test]
    fn sofajraft_uri_round_trips() {
        let text = "remote://127.0.0.1:18081/293157512576299543";
        let uri: SnapshotUri = text.parse().unwrap();
        assert_eq!((uri.endpoint.port(), uri.reader_id), (18081, 293_157_512_576_299_543));
        assert_eq!(uri.to_string(), text);
    }

    // SOFAJRaft: RemoteFileCopierTest.testInit, RemoteFileCopierTest.testInitFail
    #[test]
    fn rejects_invalid_snapshot_uris() {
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
