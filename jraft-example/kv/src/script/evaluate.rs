//! Runs programs on a copy of a shard, and records their commands.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use jraft_db::rows;
use tokio::sync::Semaphore;

use super::process;
use super::protocol::Request;
use crate::api::{Evaluation, Operation, Program, Read, Replay, Script, Slots, Step};
use crate::command::{self, Command, Spec};
use crate::keyspace::{Failure, Keyspace, ReplyDigest, Result};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_SCRIPT_TIME};
use crate::resp::Reply;
use crate::unix_ms;

/// No further program of a batch starts after this time, or once the results have this size.
const BATCH_TIME: Duration = Duration::from_millis(500);
const BATCH_BYTES: usize = 1 << 20;

/// The interpreters that may run at a time. Each machine needs at most one for each shard.
static EVALUATIONS: Semaphore = Semaphore::const_new(64);
static COMPILATIONS: Semaphore = Semaphore::const_new(2);

/// Evaluates a prefix of `programs` at the group time `now`. Each sees the writes of the earlier.
pub(crate) async fn evaluate(
    db: rows::Transaction,
    now: u64,
    programs: Vec<Program>,
    time_limit: Duration,
) -> io::Result<Vec<Evaluation>> {
    run_blocking(&EVALUATIONS, move || {
        evaluate_batch(&mut Keyspace::new(&db, now)?, programs, time_limit)
    })
    .await
}

/// Checks the syntax of a script, and returns `OK` or the error.
pub(crate) async fn compile(script: Script) -> Reply {
    let compile = move || {
        let request = Request::Compile(script);
        let mut time_left = MAX_SCRIPT_TIME;
        let result = process::execute(&request, &mut time_left, |_| Ok(Reply::Null));
        let reply = Failure::resolve(result)?;
        reply.ok_or_else(|| io::Error::other("the script takes too long to compile"))
    };
    run_blocking(&COMPILATIONS, compile).await.unwrap_or_else(Reply::error)
}

/// Runs `f` outside the library's worker pool, which applies the entries of all shards.
async fn run_blocking<T: Send + 'static>(
    limit: &'static Semaphore,
    f: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = limit.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        // The thread keeps the permit even if the caller is cancelled.
        let _permit = permit;
        f()
    });
    task.await?
}

fn evaluate_batch(
    keyspace: &mut Keyspace<'_>,
    programs: Vec<Program>,
    time_limit: Duration,
) -> io::Result<Vec<Evaluation>> {
    let deadline = Instant::now() + BATCH_TIME;
    let mut evaluations = Vec::new();
    let mut bytes = 0;
    let mut needs_commit = false;
    for program in programs {
        let mut recorder =
            Recorder { slots: program.slots, time_left: time_limit, ..Recorder::default() };
        let result = keyspace.atomically(|keyspace| recorder.run(keyspace, program));
        let elapsed = time_limit - recorder.time_left;
        if result.is_err() {
            recorder = Recorder::default();
        }
        let reply = Failure::resolve(result)?;

        let operations = recorder.operations;
        let has_written =
            operations.iter().any(|operation| matches!(operation, Operation::Write(_)));
        // All later programs may have seen the writes of this one.
        needs_commit |= keyspace.is_outdated || has_written;
        let replay = Replay { time: keyspace.now, operations, digest: recorder.digest.finish() };

        bytes += recorder.bytes + reply.as_ref().map_or(0, Reply::size);
        let is_last = reply.is_none() || bytes + keyspace.work >= BATCH_BYTES;
        let replay = needs_commit.then_some(replay);
        evaluations.push(Evaluation { reply, replay, elapsed });
        if is_last || Instant::now() >= deadline {
            break;
        }
    }
    Ok(evaluations)
}

/// The evaluation of one program.
#[derive(Default)]
struct Recorder {
    slots: Slots,
    time_left: Duration,
    operations: Vec<Operation>,
    /// The size of the commands that scripts have called.
    bytes: usize,
    digest: ReplyDigest,
}

impl Recorder {
    fn run(&mut self, keyspace: &mut Keyspace<'_>, program: Program) -> Result {
        let Program { watched, mut steps, .. } = program;
        let Some(watched) = watched else {
            // Outside a transaction, the only step is a script.
            return match steps.pop() {
                Some(step) => self.run_step(keyspace, step),
                None => Ok(Reply::Null),
            };
        };
        let is_unchanged = self.record(keyspace, Operation::Read(Read::IsUnchanged(watched)))?;
        if is_unchanged == Reply::from(false) {
            return Ok(Reply::NullArray);
        }
        Keyspace::collect_replies(steps.into_iter().map(|step| self.run_step(keyspace, step)))
    }

    fn run_step(&mut self, keyspace: &mut Keyspace<'_>, step: Step) -> Result {
        match step {
            Step::Operation(operation) => self.record(keyspace, operation),
            Step::Script(Script { source: None, .. }) => {
                Ok(Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into()))
            }
            Step::Script(script) => {
                let is_read_only = script.is_read_only;
                let now_ms = unix_ms();
                let mut time_left = self.time_left;
                let call = |request| self.call(keyspace, request, is_read_only, now_ms);
                let result = process::execute(&Request::Run(script), &mut time_left, call);
                self.time_left = time_left;
                result
            }
        }
    }

    /// Executes `redis.call`.
    fn call(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        request: Vec<Bytes>,
        is_read_only: bool,
        now_ms: i64,
    ) -> Result {
        self.bytes += command::size(&request);
        if self.bytes > MAX_MESSAGE_BYTES {
            let what = "the size of the script's commands";
            return Err(Failure::Abort(Reply::too_large(what, MAX_MESSAGE_BYTES)));
        }
        let (slots, operation) = match parse_call(request, now_ms) {
            Ok((_, Operation::Write(_))) if is_read_only => {
                return Ok(Reply::error("Write commands are not allowed from read-only scripts."));
            }
            Ok(call) => call,
            Err(reply) => return Ok(reply),
        };
        match (self.slots, slots) {
            _ if self.slots.union(slots) == self.slots => self.record(keyspace, operation),
            (Slots::None, Slots::One(slot)) => {
                Err(Failure::Abort(Reply::Error(format!("MOVED {slot}"))))
            }
            _ => {
                let message = "CROSSSLOT the script accesses keys that don't hash to the same slot";
                Err(Failure::Abort(Reply::Error(message.into())))
            }
        }
    }

    fn record(&mut self, keyspace: &mut Keyspace<'_>, operation: Operation) -> Result {
        self.operations.push(operation.clone());
        let reply = keyspace.call(operation)?;
        self.digest.add(&reply);
        Ok(reply)
    }
}

/// Returns the operation of a command, or its reply if it needs no keyspace.
fn parse_call(request: Vec<Bytes>, now_ms: i64) -> std::result::Result<(Slots, Operation), Reply> {
    const NOT_ALLOWED: &str = "This Redis command is not allowed from script";
    let Some(name) = request.first() else {
        return Err(Reply::error("Please specify at least one argument for this redis lib call"));
    };
    let Some(spec) = Spec::find(name) else {
        let name = String::from_utf8_lossy(name);
        let message = format!("Unknown Redis command called from script: '{name:.64}'");
        return Err(Reply::error(message));
    };
    if !spec.accepts(request.len()) {
        return Err(Reply::error("Wrong number of args calling Redis command from script"));
    }
    if !spec.is_composable() {
        return Err(Reply::error(NOT_ALLOWED));
    }

    match command::parse(request, now_ms)? {
        Command::Read(slots, read) => Ok((slots, Operation::Read(read))),
        Command::Write(slots, write) => Ok((slots, Operation::Write(write))),
        Command::Constant(reply) => Err(reply),
        _ => Err(Reply::error(NOT_ALLOWED)),
    }
}
