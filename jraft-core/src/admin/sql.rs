//! Runs an operator's SQL against a group whose state is in a database.

use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Configuration, GroupId, NodeOptions, PeerId, RaftError, Status};
use serde::de::DeserializeOwned;

use super::cli_service::CliService;
use crate::command::sql::{
    MAX_SCRIPT_BYTES, MAX_TIME_LIMIT, Script, SqlRequest, SqlResponse, SqlResult, sql_rpc_name,
};
use crate::error::Error;
use crate::rejection;
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::{REQUEST_TIMEOUT, rpc_status};

/// How long a request is retried beyond the time that its script may take. It covers an election.
const RETRY_TIME: Duration = Duration::from_secs(15);
/// The code of a request that the leader has received, but not responded to.
const NO_RESPONSE: RaftError = RaftError::ECANCELED;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a leader whose database has failed may take to hand over.
const HANDOVER_TIME: Duration = Duration::from_secs(3);
/// A write can run this often before its outcome is known: the leader evaluates it, again after a
/// pause or an election, and then replays it.
const MAX_RUNS: u32 = 3;

/// The group that runs a script.
struct Target<'a> {
    group: &'a GroupId,
    conf: &'a Configuration,
    /// [`RETRY_TIME`] for the group's election timeout.
    retry_time: Duration,
    /// [`HANDOVER_TIME`] for the group's election timeout.
    handover_time: Duration,
}

impl CliService {
    /// Runs the queries in `script` on the database of a `StoredApp`, as one linearizable read.
    ///
    /// # Errors
    /// - [`Rejection::Query`]: a statement has failed or would write, the script has run for longer
    ///   than `time_limit`, its result exceeds about 1 MiB, or the store does not support SQL.
    /// - `EINVAL`: the script exceeds 1,000,000 bytes, or `time_limit` is zero or above an hour.
    /// - `EACCES`: the caller has no admin certificate, or the leader has the option `disable_sql`.
    /// - `ENOENT`: the state of the group is not in a database.
    /// - `ECANCELED`: the leader has stopped responding. A script can exhaust its stack or memory,
    ///   so it is not sent to the next one.
    /// - `EIO`: the database of the leader has failed, and no other member has taken over in 3 s.
    /// - Any other: no leader has responded for 15 s.
    ///
    /// Both times grow in proportion to an election timeout of more than 1 s.
    pub async fn query_sql(
        &self,
        group: &GroupId,
        conf: &Configuration,
        script: &str,
        time_limit: Duration,
    ) -> Result<SqlResult, Rejection> {
        let request = SqlRequest::Query(checked_script(script, time_limit)?);
        let result = self.run_script(&self.target(group, conf).await, &request, time_limit).await;
        result.map_err(without_effect)
    }

    /// Runs the statements in `script` as one command, which takes effect at most once.
    ///
    /// The same rules apply as to the SQL of the application. No other command runs meanwhile.
    ///
    /// # Errors
    /// Fails like [`query_sql`](Self::query_sql), and has then changed nothing. The limit of the
    /// result is 63 KiB. Returns [`Error::Unknown`] if the script may have taken effect.
    ///
    /// # Cancel safety
    /// The script may take effect even if the future is dropped.
    pub async fn write_sql(
        &self,
        group: &GroupId,
        conf: &Configuration,
        script: &str,
        time_limit: Duration,
    ) -> Result<SqlResult, Error> {
        let script = checked_script(script, time_limit)?;
        let target = self.target(group, conf).await;
        let new_id = |leader| self.send(group, leader, &SqlRequest::NewRequestId, REQUEST_TIMEOUT);
        let id = self.retry_sql(&target, Duration::ZERO, new_id).await;
        let id = id.map_err(without_effect)?;
        self.run_script(&target, &SqlRequest::Write(id, script), time_limit).await
    }

    /// Runs `script` like [`write_sql`](Self::write_sql), and undoes it. The result lists how many
    /// rows [each statement](SqlResult::statements) would change.
    ///
    /// No other command runs meanwhile. The script fails wherever the write would.
    ///
    /// # Errors
    /// Fails like `write_sql`, but never changes anything.
    pub async fn dry_run_sql(
        &self,
        group: &GroupId,
        conf: &Configuration,
        script: &str,
        time_limit: Duration,
    ) -> Result<SqlResult, Rejection> {
        let request = SqlRequest::DryRun(checked_script(script, time_limit)?);
        let result = self.run_script(&self.target(group, conf).await, &request, time_limit).await;
        result.map_err(without_effect)
    }

    async fn target<'a>(&self, group: &'a GroupId, conf: &'a Configuration) -> Target<'a> {
        let election_timeout_ms = self.election_timeout_ms(group, conf).await;
        let retry_time = NodeOptions::scale_wait(RETRY_TIME, election_timeout_ms);
        let handover_time = NodeOptions::scale_wait(HANDOVER_TIME, election_timeout_ms);
        Target { group, conf, retry_time, handover_time }
    }

    async fn run_script(
        &self,
        target: &Target<'_>,
        request: &SqlRequest,
        time_limit: Duration,
    ) -> Result<SqlResult, Error> {
        let run_time = time_limit * MAX_RUNS;
        let timeout = run_time + target.retry_time;
        let attempt = |leader| async {
            match self.send(target.group, leader, request, timeout).await? {
                SqlResponse::Succeeded(result) => Ok(Ok(result)),
                SqlResponse::Failed(message) => Ok(Err(message)),
                SqlResponse::Unknown(status) => Err(Error::Unknown(status)),
            }
        };
        let outcome = self.retry_sql(target, run_time, attempt).await?;
        outcome.map_err(|message| Rejection::Query(Status::new(RaftError::EINVAL, message)).into())
    }

    /// Repeats `attempt` on the leader until it succeeds or cannot. An attempt whose outcome is
    /// unknown extends the retries by `run_time`, and makes that of a later failure unknown too.
    async fn retry_sql<T, F: Future<Output = Result<T, Error>>>(
        &self,
        target: &Target<'_>,
        run_time: Duration,
        attempt: impl Fn(PeerId) -> F,
    ) -> Result<T, Error> {
        let started_at = self.env.clock.now();
        let mut unknown = None;
        loop {
            let error = match self.try_on_leaders(target, &attempt).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let final_errors =
                [RaftError::EINVAL, RaftError::EACCES, RaftError::ENOENT, NO_RESPONSE];
            let is_final = final_errors.contains(&error.status().error()) || is_fault(&error);
            if !error.is_rejected() {
                unknown = Some(error.clone());
            }
            let max_time =
                target.retry_time + if unknown.is_some() { run_time } else { Duration::ZERO };
            if is_final || self.env.clock.now().since(started_at) >= max_time {
                return Err(unknown.unwrap_or(error));
            }
            self.env.sleep(RETRY_DELAY).await;
        }
    }

    /// Runs `attempt` on the leader. If its database fails, also on each successor that follows
    /// within the `handover_time`.
    async fn try_on_leaders<T, F: Future<Output = Result<T, Error>>>(
        &self,
        target: &Target<'_>,
        attempt: impl Fn(PeerId) -> F,
    ) -> Result<T, Error> {
        let Target { group, conf, .. } = *target;
        let mut leader = self.get_leader(group, conf).await?;
        let mut failed = Vec::new();
        loop {
            let result = attempt(leader.clone()).await;
            if !result.as_ref().is_err_and(is_fault) {
                return result;
            }
            failed.push(leader);
            let successor = async {
                loop {
                    self.env.sleep(RETRY_DELAY).await;
                    match self.get_leader(group, conf).await {
                        Ok(leader) if !failed.contains(&leader) => return leader,
                        _ => {}
                    }
                }
            };
            let Some(next) = self.env.timeout(target.handover_time, successor).await else {
                return result;
            };
            leader = next;
        }
    }

    async fn send<T: DeserializeOwned>(
        &self,
        group: &GroupId,
        leader: PeerId,
        request: &SqlRequest,
        timeout: Duration,
    ) -> Result<T, Error> {
        let request = encode(&sql_rpc_name(group, &leader), request).map_err(Rejection::Invalid)?;
        match self.transport().invoke(leader.endpoint(), request, timeout).await {
            Ok(response) => decode(&response.body).map_err(Error::Unknown),
            Err(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {
                let message = format!("{leader} does not keep the state of {group} in a database");
                Err(Rejection::Failed(Status::new(RaftError::ENOENT, message)).into())
            }
            Err(error) if error.is_not_sent() || matches!(error, RpcError::Remote(_)) => {
                Err(Error::from_response(rpc_status(error)))
            }
            Err(error) => {
                let message = format!(
                    "{error}; the script is not sent again, because it may have stopped that member"
                );
                Err(Error::Unknown(Status::new(NO_RESPONSE, message)))
            }
        }
    }
}

/// Returns whether the leader has rejected a script because its database fails, as at a bad page.
fn is_fault(error: &Error) -> bool {
    error.is_rejected() && error.status().is(RaftError::EIO)
}

fn checked_script(text: &str, time_limit: Duration) -> Result<Script, Rejection> {
    let message = if text.len() > MAX_SCRIPT_BYTES {
        format!("the script has {} bytes, but the limit is {MAX_SCRIPT_BYTES}", text.len())
    } else if !(Duration::from_millis(1)..=MAX_TIME_LIMIT).contains(&time_limit) {
        format!("the time limit must be between 1ms and {MAX_TIME_LIMIT:?}")
    } else {
        return Ok(Script { text: text.to_owned(), time_limit });
    };
    Err(Rejection::Invalid(Status::new(RaftError::EINVAL, message)))
}

/// Converts the error of a request that cannot change anything.
fn without_effect(error: Error) -> Rejection {
    match error {
        Error::Rejected(rejection) => rejection,
        error => rejection::from_remote_status(error.into()),
    }
}
