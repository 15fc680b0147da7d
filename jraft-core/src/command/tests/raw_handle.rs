//! Tests `RawHandle`: its read barrier, and the error for a reply that is not bytes.

use std::sync::Arc;

use jraft_consensus::Rejection;

use super::{Journal, start_three_members_with_third_running};
use crate::app::tests::{TestHost, in_virtual_time};
use crate::error::Error;
use crate::state_machine::{ApplyError, Entries, ForwardingStateMachine, StateMachine};

#[test]
fn read_index_awaits_leader_and_acknowledged_writes() {
    in_virtual_time(async {
        let host = TestHost::new();
        let journal = Journal::default();
        let applied_on_reader = Arc::clone(&journal.0);
        // All three members run. The third uses `journal`, a state machine that lists the commands
        // that it has applied.
        let members = start_three_members_with_third_running(&host, journal).await;
        let reader = members[2].handle();
        // No leader has been elected yet, so this barrier must wait for one.
        reader.read_index().await.unwrap();
        for count in 1..=20 {
            let (_, index) = members[0].handle().propose("x").with_index().await.unwrap();
            assert!(reader.read_index().await.unwrap() >= index);
            assert_eq!(applied_on_reader.lock().len(), count);
        }
        members[2].node().shutdown().await.unwrap();
        assert!(matches!(reader.read_index().await, Err(Rejection::ShuttingDown(_))));
        host.runtime.shutdown().await.unwrap();
    });
}

/// Replies with an integer, which is invalid because forwarded replies must be bytes.
struct RepliesWithNumber;

impl StateMachine for RepliesWithNumber {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(7));
        Ok(())
    }
}

impl ForwardingStateMachine for RepliesWithNumber {}

#[test]
fn non_bytes_reply_is_invalid_on_every_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let mut members = Vec::new();
        for address in ["a:1", "b:1"] {
            let builder = host.builder(address, "a:1,b:1");
            members.push(builder.start_raw(RepliesWithNumber).await.unwrap());
        }
        for member in &members {
            let error = member.handle().propose("x").await.unwrap_err();
            assert!(matches!(error, Error::ReplyUnavailable { .. }), "{error}");
        }
        host.runtime.shutdown().await.unwrap();
    });
}
