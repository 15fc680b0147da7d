//! Encodes and decodes the bodies of admin requests and responses.

use jraft_spi::rpc::UserMessage;
use jraft_spi::{RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of a request or response body.
pub(crate) const MAX_BODY_BYTES: usize = 1 << 20;
/// The maximum size of a request that the transport reads. A request names at most one node.
pub(super) const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Encodes `body` as a user message with the request name `name`.
pub(crate) fn encode(name: &str, body: &impl Serialize) -> Result<UserMessage, Status> {
    let bytes = rmp_serde::to_vec_named(body).map_err(|error| {
        Status::new(RaftError::EINTERNAL, format!("cannot encode {name}: {error}"))
    })?;
    Ok(UserMessage::new(name, bytes))
}

/// Decodes a body. Fails with `EINVAL` if it is malformed or exceeds [`MAX_BODY_BYTES`].
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    let invalid = |message| Status::new(RaftError::EINVAL, message);
    if body.len() > MAX_BODY_BYTES {
        let len = body.len();
        return Err(invalid(format!(
            "admin message too large: {len} bytes (limit {MAX_BODY_BYTES})"
        )));
    }
    rmp_serde::from_slice(body).map_err(|error| {
        invalid(format!("malformed admin message, perhaps from another build of jraft: {error}"))
    })
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use jraft_spi::{Fault, HistoryId, LogId, LogIndex, ProblemKind, Term};
    use serde::Deserialize;

    use jraft_consensus::NodeStatus;
    use jraft_consensus::health::report::new_report;

    use super::*;
    use crate::service::admin::reports::Page;
    use jraft_consensus::{Check, NodeReport, PeerReport, ReplicationState};
    use jraft_consensus::{Halted, Role, SnapshotProgress};

    #[test]
    fn report_round_trips() {
        let mut report = new_report(NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap()));
        let round_trip = |report: &NodeReport| decode(&encode("x", report).unwrap().body);
        assert_eq!(round_trip(&report), Ok(report.clone()));

        let status = &mut report.status;
        status.role = Role::Error;
        status.leader = Some("b:1::7".parse().unwrap());
        status.conf = "a:1,b:1::7,c:1/learner".parse().unwrap();
        status.history_id = HistoryId { current: u64::MAX, parent: 5, ..HistoryId::UNKNOWN };
        status.last_log = LogId::new(LogIndex(7), Term(3));
        let is_install = true;
        status.snapshot_progress = Some(SnapshotProgress::new(is_install));
        status.error = Some(Status::from_wire(4711, "two\nlines"));
        status.halted = Some(Halted::new(LogIndex(5), Status::new(RaftError::ESTATEMACHINE, "x")));
        let state = ReplicationState::NeedsSnapshot;
        let mut peer = PeerReport::default();
        peer.state = state;
        report.peers.insert("b:1".parse().unwrap(), peer);
        report.failed_checks.insert(Check::Disk, "full".to_owned());
        assert_eq!(round_trip(&report), Ok(report.clone()));
    }

    #[test]
    fn page_has_the_fields_that_the_first_release_requires() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct OldReport {
            status: NodeStatus,
            warnings: Vec<String>,
            app_failures: Vec<String>,
            are_commands_blocked: bool,
        }
        #[derive(Deserialize)]
        struct OldPage {
            nodes: Vec<(OldReport, Option<()>)>,
        }
        let mut report = new_report(NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap()));
        report.faults.push(Fault::new(ProblemKind::Overloaded, "busy"));
        report.faults.push(Fault::blocking(ProblemKind::MigrationFailed, "no table"));
        let page = Page { nodes: vec![(report.clone(), None)], ..Page::default() };
        let body = encode("x", &page).unwrap().body;
        assert_eq!(decode::<Page>(&body).unwrap().nodes, page.nodes);

        let (old, _) = decode::<OldPage>(&body).unwrap().nodes.remove(0);
        assert!(old.warnings == ["busy", "no table"] && old.app_failures == ["no table"]);
        assert!(old.are_commands_blocked);
        let decoded: NodeReport = decode(&encode("x", &old).unwrap().body).unwrap();
        assert_eq!((decoded.status, decoded.protocol_version), (report.status, 1));
    }

    #[test]
    fn kind_of_newer_release_is_unknown() {
        assert_eq!(decode(&encode("x", &"new_kind").unwrap().body), Ok(ProblemKind::Unknown));
    }

    #[test]
    fn rejects_malformed_and_oversized_bodies() {
        let body =
            encode("x", &new_report(NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap())))
                .unwrap()
                .body;
        for malformed_body in [&b""[..], b"role leader", &body[..body.len() - 1]] {
            assert!(decode::<NodeReport>(malformed_body).unwrap_err().is(RaftError::EINVAL));
        }
        let oversized_body = encode("x", &"x".repeat(MAX_BODY_BYTES)).unwrap().body;
        assert!(decode::<String>(&oversized_body).unwrap_err().message().contains("too large"));
    }
}
