//! Serves `jraft-admin sql` on a member.
//!
//! A query is a linearizable read. A write is a command like those of the application, except that
//! the leader passes it to [`Store::write_sql`] instead of `apply`.
//!
//! The member logs who has written, and at which log index. It logs neither the script nor its
//! error, which quotes it, because they may contain passwords or personal data.

use std::time::Duration;

use bytes::Buf;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{UserMessage, UserRequest};
use jraft_spi::{LogIndex, RaftError, Status};

use super::{Store, Stored, StoredApp, StoredHandle};
use crate::app::codec::decode_reply;
use crate::command::sql::{
    MAX_TIME_LIMIT, Script, SqlRequest, SqlResponse, SqlResult, sql_rpc_name,
};
use crate::command::{MAX_REPLY_LEN, RequestId, RequestKey, Requirements, envelope_header};
use crate::error::Error;
use crate::node::CallName;
use crate::service::admin::codec::{MAX_BODY_BYTES, decode, encode};
use crate::service::admin::describe_sender;
use crate::service::{RaftGroupService, StartError};
use crate::state_machine::ApplyError;

/// The first byte of an encoded [`SqlCommand`]. It starts no MessagePack value, so no command of an
/// application or of its clients can have it.
const PREFIX: u8 = 0xc1;
/// Precedes the script of a dry run. It is not UTF-8, so a leader that knows no dry runs fails to
/// decode the command.
const DRY_RUN: u8 = 0xff;
/// An operator may need to delete rows while the disks are almost full.
const REQUIREMENTS: Requirements = Requirements::version(1);
/// The name of an operator's queries and writes in the metrics.
pub(super) const SQL_CALL_NAME: CallName = CallName::Text("jraft-admin sql");
/// The part of a message that is kept for what surrounds a result.
const RESPONSE_OVERHEAD_BYTES: usize = 1 << 10;

/// An operator's write: [`PREFIX`], the time limit in milliseconds as u64, [`DRY_RUN`] if it is
/// one, and the script.
pub(super) struct SqlCommand<'a> {
    script: &'a str,
    pub(super) time_limit: Duration,
    pub(super) is_dry_run: bool,
}

impl<'a> SqlCommand<'a> {
    /// Returns `None` for a command of the application.
    pub(super) fn decode(command: &'a [u8]) -> Option<Self> {
        let mut rest = command.strip_prefix(&[PREFIX])?;
        let time_limit = Duration::from_millis(rest.try_get_u64().ok()?);
        let dry_script = rest.strip_prefix(&[DRY_RUN]);
        let script = str::from_utf8(dry_script.unwrap_or(rest)).ok()?;
        Some(Self { script, time_limit, is_dry_run: dry_script.is_some() })
    }

    fn new(script: &'a Script, is_dry_run: bool) -> Self {
        Self { script: &script.text, time_limit: script.time_limit.min(MAX_TIME_LIMIT), is_dry_run }
    }

    fn encode_into(&self, bytes: &mut Vec<u8>) {
        bytes.push(PREFIX);
        bytes.extend((self.time_limit.as_millis() as u64).to_be_bytes());
        bytes.extend(self.is_dry_run.then_some(DRY_RUN));
        bytes.extend(self.script.as_bytes());
    }

    pub(super) fn run<S: Store>(
        &self,
        transaction: &S::Transaction,
    ) -> Result<SqlResult, ApplyError> {
        // A retry gets the result only if the group has stored it.
        let new_result = if self.is_dry_run { SqlResult::of_dry_run } else { SqlResult::new };
        let mut result = new_result(MAX_REPLY_LEN - RESPONSE_OVERHEAD_BYTES);
        S::write_sql(transaction, self.script, &mut result)?;
        Ok(result)
    }
}

/// Returns what an encoded command of `A` or of an operator requires.
pub(super) fn requirements<A: StoredApp>(command: &[u8]) -> Result<Requirements, String> {
    match SqlCommand::decode(command) {
        Some(_) => Ok(REQUIREMENTS),
        None => crate::app::start::requirements::<Stored<A>>(command),
    }
}

/// Registers the RPC.
pub(super) fn serve<A: StoredApp>(
    service: &RaftGroupService<StoredHandle<A>>,
) -> Result<(), StartError> {
    let name = sql_rpc_name(service.node().group(), service.node().id());
    service.on_request(name, Access::Admin, respond::<A>)
}

async fn respond<A: StoredApp>(
    handle: StoredHandle<A>,
    request: UserRequest,
) -> Result<UserMessage, Status> {
    let node = handle.node();
    node.check_cli_enabled()?;
    if node.options().disable_sql {
        let message = format!("{} accepts no SQL, because of its option `disable_sql`", node.id());
        return Err(Status::new(RaftError::EACCES, message));
    }

    let name = sql_rpc_name(node.group(), node.id());
    match decode(&request.body)? {
        SqlRequest::Query(script) => encode(&name, &query(&handle, script).await?),
        SqlRequest::NewRequestId => encode(&name, &handle.new_request_id()),
        SqlRequest::DryRun(script) => {
            let command = SqlCommand::new(&script, /* is_dry_run */ true);
            let (response, _) = submit(&handle, /* id */ None, &command).await;
            encode(&name, &response?)
        }
        SqlRequest::Write(id, script) => {
            let log = &node.inner().env.log;
            let sender = describe_sender(&request);
            let bytes = script.text.len();
            slog::warn!(log, "{sender} writes with SQL, as request {id} of {bytes} bytes");

            let command = SqlCommand::new(&script, /* is_dry_run */ false);
            let (response, index) = submit(&handle, Some(id), &command).await;
            let outcome = describe(&response);
            let place = index.map(|index| format!(", at log index {index}")).unwrap_or_default();
            slog::warn!(log, "the SQL of request {id} from {sender} {outcome}{place}");
            encode(&name, &response?)
        }
    }
}

async fn query<A: StoredApp>(
    handle: &StoredHandle<A>,
    script: Script,
) -> Result<SqlResponse, Status> {
    let time_limit = script.time_limit.min(MAX_TIME_LIMIT);
    let read = handle.read_as(SQL_CALL_NAME, move |view| {
        let mut result = SqlResult::new(MAX_BODY_BYTES - RESPONSE_OVERHEAD_BYTES);
        match A::Store::query_sql(view, &script.text, &mut result) {
            Ok(()) => SqlResponse::Succeeded(result),
            Err(error) => SqlResponse::Failed(error.to_string()),
        }
    });
    // Dropping the read interrupts its query.
    match handle.node().inner().env.timeout(time_limit, read).await {
        Some(response) => Ok(response?),
        None => Ok(SqlResponse::Failed(format!(
            "it exceeded the time limit of {time_limit:?} (`--time-limit`)"
        ))),
    }
}

/// Returns the response, and the index of the entry if the script has one.
async fn submit<A: StoredApp>(
    handle: &StoredHandle<A>,
    id: Option<RequestId>,
    command: &SqlCommand<'_>,
) -> (Result<SqlResponse, Status>, Option<LogIndex>) {
    let mut bytes = envelope_header(id.map(RequestKey::Id));
    command.encode_into(&mut bytes);

    let applied = handle.raw().submit_encoded(id, bytes, REQUIREMENTS).await;
    let index = applied.as_ref().ok().map(|applied| applied.index);
    let response = match applied.and_then(|applied| decode_reply(&applied.reply, applied.index)) {
        Ok(result) => Ok(SqlResponse::Succeeded(result)),
        Err(Error::Command(error)) => Ok(SqlResponse::Failed(error.message().to_owned())),
        Err(Error::Rejected(rejection)) => Err(rejection.into()),
        Err(error) => Ok(SqlResponse::Unknown(error.into())),
    };
    (response, index)
}

fn describe(response: &Result<SqlResponse, Status>) -> String {
    match response {
        Ok(SqlResponse::Succeeded(result)) => format!("has changed {} rows", result.changes),
        Ok(SqlResponse::Failed(_)) => "has failed".to_owned(),
        Ok(SqlResponse::Unknown(status)) => format!("has no outcome yet: {status}"),
        Err(status) => format!("was rejected: {status}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member decodes the command of a remote client before it submits that.
    #[test]
    fn operator_command_decodes_as_no_command_of_an_application() {
        let mut bytes = Vec::new();
        let script = Script { text: "DROP TABLE t".to_owned(), time_limit: MAX_TIME_LIMIT };
        SqlCommand::new(&script, /* is_dry_run */ false).encode_into(&mut bytes);
        assert_eq!(SqlCommand::decode(&bytes).unwrap().script, "DROP TABLE t");
        assert!(crate::app::codec::decode::<serde_json::Value>(&bytes).is_err());
        assert!(decode_reply::<serde::de::IgnoredAny>(&bytes, LogIndex(1)).is_err());
    }
}
