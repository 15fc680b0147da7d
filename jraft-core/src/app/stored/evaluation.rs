//! Runs the functions of a `StoredApp`, and turns its errors and panics into results.
//!
//! The writes of an entry are a sequence of *recordings*, each a string that holds the result of
//! one [`Store::record`](super::Store::record). A command has up to two, for `on_time` and `apply`.
//! A version entry has one for each migration, or a single one if it raises only the protocol
//! version.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::snapshot::sha256;
use jraft_spi::storage::is_disk_full;
use jraft_spi::{RaftError, Status};

use super::backoff::{AbortBackoff, PauseRetry};
use super::corruption::Corruption;
use super::database::{DynStore, replay_entry};
use super::sql::{SQL_CALL_NAME, SqlCommand};
use super::{Call, CallKind, Recording, Store, StoredApp, TransactionOf};
use crate::app::codec::{decode_committed, encode_failure, encode_reply};
use crate::app::variant::call_name;
use crate::command::catch_panic;
use crate::command::wire::put_bytes;
use crate::node::{AppPart, AppStatus, CallName, CallTimer};
use crate::state_machine::{
    ApplyContext, ApplyError, Evaluation, EvaluationContext, GroupTime, RoundEvaluator,
    SnapshotReader, is_corruption,
};

/// The maximum length of the error of a command. A message can quote the command.
const MAX_FAILURE_LEN: usize = 4 << 10;
/// The length that precedes each recording.
const RECORDING_OVERHEAD_BYTES: usize = 4;
/// An older build may convert a snapshot with a lower protocol version, and uses the seed 0.
const SECRET_CONVERSION_SEED_SINCE: u32 = 3;

/// One round of evaluations, in a transaction that is never committed.
pub(super) struct StoredRound<'a, A: StoredApp> {
    app: &'a A,
    store: &'a DynStore<A>,
    transaction: TransactionOf<A>,
    status: &'a AppStatus,
    corruption: &'a Corruption,
    timer: &'a mut CallTimer,
    on_time_backoff: &'a mut AbortBackoff,
    pause_retry: &'a mut PauseRetry,
    reply_buffer: BytesMut,
}

/// Why a function of the application has failed.
struct Failure {
    message: String,
    /// Whether the transaction can only be dropped.
    is_aborted: bool,
    /// See [`Recording::Paused`].
    is_paused: bool,
    /// Whether it is `on_time` that has failed, so that the command has not run.
    is_before_command: bool,
}

impl Failure {
    fn new(message: impl ToString, is_aborted: bool) -> Self {
        Self {
            message: message.to_string(),
            is_aborted,
            is_paused: false,
            is_before_command: false,
        }
    }

    /// Names the function that has failed, for a message that is not about the command itself.
    fn of(self, function: &str) -> Self {
        Self { message: format!("`{function}` failed: {}", self.message), ..self }
    }
}

impl<'a, A: StoredApp> StoredRound<'a, A> {
    pub(super) fn begin(
        app: &'a A,
        store: &'a DynStore<A>,
        status: &'a AppStatus,
        corruption: &'a Corruption,
        timer: &'a mut CallTimer,
        on_time_backoff: &'a mut AbortBackoff,
        pause_retry: &'a mut PauseRetry,
    ) -> io::Result<Self> {
        let transaction = corruption.watch(store.begin())?;
        let reply_buffer = BytesMut::new();
        Ok(Self {
            app,
            store,
            transaction,
            status,
            corruption,
            timer,
            on_time_backoff,
            pause_retry,
            reply_buffer,
        })
    }

    /// Runs `on_time` and, unless that aborts the transaction, `apply`.
    fn run_command(
        &mut self,
        context: &EvaluationContext,
        command: &[u8],
        writes: &mut Vec<u8>,
    ) -> io::Result<Result<Bytes, Failure>> {
        // An operator must be able to repair the rows on which `on_time` exceeds its time limit.
        if let Some(sql) = SqlCommand::decode(command) {
            let call = Call { timeout: Some(sql.time_limit), ..command_call(context, writes) };
            return self.record_reply(SQL_CALL_NAME, &call, writes, |_, transaction, buffer| {
                let result = sql.run::<A::Store>(transaction)?;
                Ok(encode_reply(buffer, &result, context.protocol_version))
            });
        }

        match self.on_time(context, writes)? {
            Err(failure) if failure.is_aborted => {
                Ok(Err(Failure { is_before_command: true, ..failure }))
            }
            // Only a command can repair the rows on which `on_time` fails.
            Ok(()) | Err(_) => self.apply(context, command, writes),
        }
    }

    /// Runs `on_time`, and adds its writes to `writes`.
    fn on_time(
        &mut self,
        context: &EvaluationContext,
        writes: &mut Vec<u8>,
    ) -> io::Result<Result<(), Failure>> {
        if context.are_timers_paused || !self.on_time_backoff.allows_call_at(context.entry.time) {
            return Ok(Ok(()));
        }

        // The command must not repeat the random numbers of `on_time`. A store's generator does
        // not reveal its seed, so the seeds of one entry need only differ.
        let call = Call { seed: !context.seed, ..command_call(context, writes) };
        let transaction = &self.transaction;
        let run = || self.app.on_time(transaction, &context.entry);
        let result = self.timer.method(
            "on_time",
            || record::<A, _>(self.store, transaction, &call, "on_time", run),
            || A::Store::slowest_statement(transaction),
        );
        let result = self.corruption.watch(result);
        // A bad page that only `on_time` needs must not fail every command.
        let is_aborted = result.as_ref().map_or_else(is_corruption, is_aborted);
        self.on_time_backoff.record_call(context.entry.time, is_aborted);
        let result = result?;
        let result = match result {
            Ok(((), recording)) => {
                add_recording(writes, &recording);
                Ok(())
            }
            Err(failure) => Err(failure.of("on_time")),
        };
        let message = result.as_ref().err().map(|failure| truncated(&failure.message).to_owned());
        self.status.set_failure(AppPart::OnTime, message);
        Ok(result)
    }

    /// Runs `apply`, adds its writes to `writes`, and returns its encoded reply.
    fn apply(
        &mut self,
        context: &EvaluationContext,
        command: &[u8],
        writes: &mut Vec<u8>,
    ) -> io::Result<Result<Bytes, Failure>> {
        let command = match catch_panic("apply", || {
            decode_committed::<A::Command>(command, PROTOCOL_VERSION)
        }) {
            Ok(Ok(command)) => command,
            Ok(Err(message)) => return Ok(Err(Failure::new(message, /* is_aborted */ false))),
            Err(panic) => return Ok(Err(Failure::new(panic, /* is_aborted */ false))),
        };
        let call = command_call(context, writes);
        self.record_reply(call_name(&command), &call, writes, |app, transaction, buffer| {
            let reply = app.apply(transaction, &context.entry, command)?;
            Ok(encode_reply(buffer, &reply, context.protocol_version))
        })
    }

    /// Records `run`, which encodes a reply in the buffer that it gets. Adds its writes to
    /// `writes`.
    fn record_reply(
        &mut self,
        name: CallName,
        call: &Call,
        writes: &mut Vec<u8>,
        run: impl FnOnce(&A, &TransactionOf<A>, &mut BytesMut) -> Result<Bytes, ApplyError>,
    ) -> io::Result<Result<Bytes, Failure>> {
        // A panic during the encoding of the previous reply may have left a part of it.
        self.reply_buffer.clear();
        let transaction = &self.transaction;
        let run = || run(self.app, transaction, &mut self.reply_buffer);
        let result = self.timer.command(
            name,
            || record::<A, _>(self.store, transaction, call, "apply", run),
            || A::Store::slowest_statement(transaction),
        )?;
        let (reply, recording) = match result {
            Ok(success) => success,
            Err(failure) => return Ok(Err(failure)),
        };

        let bytes = recording.len() + reply.len();
        if bytes > call.max_bytes {
            let message = format!(
                "its writes and its reply take {bytes} bytes, but a log entry has room for {} \
                 (half of `max_frame_bytes`)",
                call.max_bytes
            );
            // The transaction has these writes, but the log will not.
            return Ok(Err(Failure::new(message, /* is_aborted */ true)));
        }
        add_recording(writes, &recording);
        Ok(Ok(reply))
    }
}

impl<A: StoredApp> RoundEvaluator for StoredRound<'_, A> {
    fn repeat(&mut self, _: &ApplyContext, writes: &Bytes) -> io::Result<()> {
        let is_reference = true;
        self.corruption.watch(replay_entry::<A>(
            self.store,
            &self.transaction,
            writes,
            is_reference,
        ))
    }

    fn time_limit(&self, command: &[u8]) -> Option<Duration> {
        SqlCommand::decode(command).map(|sql| sql.time_limit)
    }

    fn command(&mut self, context: &EvaluationContext, command: &[u8]) -> io::Result<Evaluation> {
        let mut writes = Vec::new();
        let backoff_before = *self.on_time_backoff;
        let result = match self.run_command(context, command, &mut writes) {
            Err(error) if self.corruption.record(&error) => return Ok(rejection(&error)),
            result => result?,
        };
        if !is_paused(&result) {
            self.pause_retry.record_in_time(command);
        } else if self.pause_retry.try_start(command, context.entry.time) {
            // The pause does not count against `on_time` either.
            *self.on_time_backoff = backoff_before;
            // This discards the round, and the members send its commands again.
            let message = "the leader or its disk has paused during a command";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
        Ok(match result {
            // The transaction has these writes, but the log will not.
            Ok(reply) if SqlCommand::decode(command).is_some_and(|sql| sql.is_dry_run) => {
                Evaluation { reply, ends_round: true, ..Evaluation::default() }
            }
            Ok(reply) => Evaluation { writes, reply, ..Evaluation::default() },
            // The command is not at fault, so a retry may succeed.
            Err(Failure { message, is_before_command: true, .. }) => {
                let status = Status::new(RaftError::EBUSY, truncated(&message));
                Evaluation { rejection: Some(status), ..Evaluation::default() }
            }
            Err(Failure { message, is_aborted, .. }) => {
                let reply = encode_failure(truncated(&message));
                Evaluation { writes, reply, ends_round: is_aborted, rejection: None }
            }
        })
    }

    fn time(&mut self, context: &EvaluationContext) -> io::Result<Evaluation> {
        let mut writes = Vec::new();
        let ends_round = match self.on_time(context, &mut writes) {
            Err(error) if is_corruption(&error) => true,
            result => is_aborted(&result?),
        };
        Ok(Evaluation { writes, ends_round, ..Evaluation::default() })
    }

    fn migrate(
        &mut self,
        context: &EvaluationContext,
        from: u32,
    ) -> io::Result<Result<Vec<u8>, String>> {
        let transaction = &self.transaction;
        let run = || {
            migrate(self.app, self.store, transaction, context, from, /* is_replayed */ true)
        };
        match self.timer.method("migrate", run, || A::Store::slowest_statement(transaction)) {
            // A retry would fill the disk again, and pause the commands that could free space.
            Err(error) if is_disk_full(&error) => {
                let version = context.entry.version;
                Ok(Err(format!("the leader's disk has no room for the migration to {version}")))
            }
            Err(error) if self.corruption.record(&error) => Ok(Err(corruption_of_leader(&error))),
            result => result,
        }
    }
}

/// Rejects a command that has met a bad page. Unlike an error of the application, this is not
/// stored as its reply, so a retry can succeed on another leader.
fn rejection(error: &io::Error) -> Evaluation {
    let status = Status::new(RaftError::EIO, corruption_of_leader(error));
    Evaluation { rejection: Some(status), ..Evaluation::default() }
}

fn corruption_of_leader(error: &io::Error) -> String {
    format!("the database of the leader is corrupt: {error}")
}

/// Describes the call that follows the recordings in `writes`.
fn command_call(context: &EvaluationContext, writes: &[u8]) -> Call {
    // Whatever `on_time` writes, the entry must have room for the error of the command.
    let reserved = writes.len() + RECORDING_OVERHEAD_BYTES + MAX_FAILURE_LEN + 2;
    Call {
        kind: CallKind::Command,
        protocol_version: context.protocol_version,
        has_mixed_engines: context.has_mixed_engines,
        is_replayed: true,
        time: context.entry.time,
        seed: context.seed,
        fencing_token: context.entry.id.fencing_token(),
        max_bytes: context.max_bytes.saturating_sub(reserved),
        timeout: Some(context.timeout),
    }
}

/// Runs the migrations after version `from`, up to that of `context`. Returns their recordings, or
/// why one has failed. If there is none, the store gets one empty call.
fn migrate<A: StoredApp>(
    app: &A,
    store: &DynStore<A>,
    transaction: &TransactionOf<A>,
    context: &EvaluationContext,
    from: u32,
    is_replayed: bool,
) -> io::Result<Result<Vec<u8>, String>> {
    let mut writes = Vec::new();
    let last = context.entry.version;
    for version in last.min(from + 1)..=last {
        let call = Call {
            kind: CallKind::Migration,
            protocol_version: context.protocol_version,
            has_mixed_engines: context.has_mixed_engines,
            is_replayed,
            time: context.entry.time,
            seed: context.seed.wrapping_add(u128::from(version) << 64),
            fencing_token: context.entry.id.fencing_token(),
            max_bytes: context.max_bytes.saturating_sub(writes.len() + RECORDING_OVERHEAD_BYTES),
            timeout: None,
        };
        let run = || if version > from { app.migrate(transaction, version) } else { Ok(()) };
        match record::<A, _>(store, transaction, &call, "migrate", run)? {
            // Even without writes, the entry must reach the store, which records the version.
            Ok(((), recording)) => put_bytes(&mut writes, &recording),
            Err(Failure { message, .. }) => {
                return Ok(Err(format!("the migration to version {version} failed: {message}")));
            }
        }
    }
    Ok(Ok(writes))
}

/// Creates the schema of the snapshot's version in `transaction`, and converts the snapshot.
pub(super) fn convert<A: StoredApp>(
    app: &A,
    store: &DynStore<A>,
    transaction: &TransactionOf<A>,
    snapshot: &SnapshotReader,
    entry: &ApplyContext,
    protocol_version: u32,
) -> io::Result<()> {
    let seed = conversion_seed(snapshot, protocol_version)?;
    let context = EvaluationContext {
        entry: *entry,
        protocol_version,
        has_mixed_engines: false,
        seed,
        max_bytes: usize::MAX,
        timeout: Duration::MAX,
        are_timers_paused: false,
    };
    migrate(app, store, transaction, &context, /* from */ 0, /* is_replayed */ false)?
        .map_err(io::Error::other)?;

    let call = Call {
        protocol_version,
        time: entry.time,
        seed,
        fencing_token: entry.id.fencing_token(),
        ..Call::new(CallKind::Conversion)
    };
    let run = || app.convert(transaction, snapshot, entry.version);
    match record::<A, _>(store, transaction, &call, "convert", run)? {
        Ok(_) => Ok(()),
        Err(failure) => Err(io::Error::other(failure.of("convert").message)),
    }
}

/// Returns the seed of a conversion. All members must get the same without a leader, so it is a
/// hash of the snapshot. Only those who can read the backup know it.
fn conversion_seed(snapshot: &SnapshotReader, protocol_version: u32) -> io::Result<u128> {
    if protocol_version < SECRET_CONVERSION_SEED_SINCE {
        return Ok(0);
    }
    let mut names: Vec<&str> = snapshot.names().collect();
    names.sort_unstable();
    // The prefix keeps the hash from being that of a file, which the snapshot's table shows.
    let mut hash = sha256(|hasher| {
        hasher.write_all(b"seed of a conversion")?;
        names.iter().try_for_each(|name| io::copy(&mut snapshot.open(name)?, hasher).map(drop))
    })?;
    Ok(hash.get_u128())
}

/// Returns the result of [`StoredApp::wake_at`], or why it has failed. Discards its writes.
pub(super) fn wake_at<A: StoredApp>(
    app: &A,
    store: &DynStore<A>,
    timer: &mut CallTimer,
    version: u32,
    time: GroupTime,
    timeout: Option<Duration>,
    backoff: &mut AbortBackoff,
) -> io::Result<Result<Option<GroupTime>, String>> {
    let call = Call { time, timeout, is_replayed: false, ..Call::new(CallKind::Command) };
    let mut attempt = || {
        let transaction = store.begin()?;
        let run = || app.wake_at(&transaction, version);
        timer.method(
            "wake_at",
            || record::<A, _>(store, &transaction, &call, "wake_at", run),
            || A::Store::slowest_statement(&transaction),
        )
    };
    let mut result = attempt()?;
    // In an idle group, no later entry would cause another call.
    if is_paused(&result) {
        result = attempt()?;
    }
    backoff.record_call(time, is_aborted(&result));
    Ok(match result {
        Ok((wake_at, _)) => Ok(wake_at),
        Err(failure) => Err(truncated(&failure.of("wake_at").message).to_owned()),
    })
}

/// Runs `run`, which calls `function` of the application. Returns its result and its recording.
fn record<A: StoredApp, T>(
    store: &DynStore<A>,
    transaction: &TransactionOf<A>,
    call: &Call,
    function: &str,
    run: impl FnOnce() -> Result<T, ApplyError>,
) -> io::Result<Result<(T, Vec<u8>), Failure>> {
    let mut run = Some(run);
    let mut value = None;
    let recording = store.record(transaction, call, &mut || {
        let run = run.take().ok_or("the store has run one call twice")?;
        value = Some(catch_panic(function, run)??);
        Ok(())
    });
    let recording = match recording {
        // A retry would fill the disk again, and delay the commands that could free space.
        Err(error) if is_disk_full(&error) && call.kind == CallKind::Command => {
            Recording::Aborted(ApplyError::new("the leader's disk has no room for its writes"))
        }
        recording => recording?,
    };
    match (recording, value) {
        (Recording::Writes(writes), Some(value)) => Ok(Ok((value, writes))),
        (Recording::Writes(_), None) => {
            Err(io::Error::other("the store has returned the writes of a call that failed"))
        }
        (Recording::Failed(error), _) => Ok(Err(Failure::new(error, /* is_aborted */ false))),
        (Recording::Aborted(error), _) => Ok(Err(Failure::new(error, /* is_aborted */ true))),
        (Recording::Paused(error), _) => {
            Ok(Err(Failure { is_paused: true, ..Failure::new(error, /* is_aborted */ true) }))
        }
    }
}

fn is_paused<T>(result: &Result<T, Failure>) -> bool {
    result.as_ref().is_err_and(|failure| failure.is_paused)
}

fn is_aborted<T>(result: &Result<T, Failure>) -> bool {
    result.as_ref().is_err_and(|failure| failure.is_aborted)
}

fn add_recording(writes: &mut Vec<u8>, recording: &[u8]) {
    if !recording.is_empty() {
        put_bytes(writes, recording);
    }
}

fn truncated(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_FAILURE_LEN)]
}
