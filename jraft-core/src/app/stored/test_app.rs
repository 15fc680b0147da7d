//! Runs a `StoredApp` without a node, for its unit tests.

use std::any::Any;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::{LogId, NodeOptions, RaftError, Status, Term};

use super::database::StoredDatabase;
use super::{StoredApp, ViewOf};
use crate::app::codec::{decode_reply, encode_command_into};
use crate::error::Error;
use crate::node::AppPart;
use crate::service::Location;
use crate::state_machine::{
    ApplyContext, ApplyError, Database, EntryWrites, EvaluationContext, GroupTime, Position,
    can_retry,
};

/// The group time at which a test starts: 2030-01-01 00:00:00 UTC.
const START_TIME: GroupTime = GroupTime(1_893_456_000_000);
const DATABASE_FAILED: &str = "the database of the test has failed";

/// A [`StoredApp`] on its real store, without a node, for unit tests.
///
/// Create one with `jraft_db::test_app`. Each command takes the same path as on a leader: it is
/// encoded and evaluated, and then its recorded writes are committed. The limits are the
/// defaults of the options. The group time starts at 2030-01-01 00:00:00 UTC, and changes only in
/// [`advance`](Self::advance). SQL's random numbers are the same in each run.
///
/// All methods panic if the database itself fails, for example on a full disk.
pub struct TestApp<A: StoredApp> {
    database: StoredDatabase<A>,
    /// The ID, time and version of the last entry.
    last: ApplyContext,
    /// Dropped after `database`, because it may delete the directory.
    _dir: Box<dyn Any + Send>,
}

#[allow(clippy::missing_panics_doc, reason = "the type describes the panics")]
impl<A: StoredApp> TestApp<A> {
    /// Creates an empty database at version 0 in `dir`, which must be empty. Call
    /// [`migrate`](Self::migrate) next. `dir` is kept until the test is dropped, so it can be a
    /// `tempfile::TempDir`.
    pub fn in_dir(app: A, dir: impl AsRef<Path> + Send + 'static) -> Self {
        let group = "test".parse().expect("the name is valid");
        let mut database = StoredDatabase::at(app, Location::new(dir.as_ref(), group));
        database.open().expect(DATABASE_FAILED);
        database.on_leader_start(START_TIME);
        let id = LogId { term: Term(1), ..LogId::NONE };
        Self { database, last: ApplyContext::new(id, START_TIME, 0), _dir: Box::new(dir) }
    }

    /// Runs the migrations up to `version`, as a group does after an upgrade.
    ///
    /// # Errors
    /// Fails if a migration fails. The database then keeps its version and its data. Also fails
    /// unless `version` is above the current one, and at most [`StoredApp::VERSION`].
    pub fn migrate(&mut self, version: u32) -> Result<(), ApplyError> {
        let current = self.last.version;
        if version <= current || version > A::VERSION {
            return Err(ApplyError::new(format!(
                "cannot migrate from version {current} to {version}: `VERSION` is {}",
                A::VERSION
            )));
        }
        let mut context = self.next_context();
        context.entry.version = version;
        let mut round = self.database.begin_round().expect(DATABASE_FAILED);
        let writes = round.migrate(&context, current).expect(DATABASE_FAILED)?;
        drop(round);
        self.replay(context.entry, writes);
        Ok(())
    }

    /// Applies a command, and returns what [`propose`](crate::AppHandle::propose) would.
    ///
    /// # Errors
    /// Returns [`Error::Command`] if the command fails, which changes nothing. Returns
    /// [`Error::Rejected`] if it cannot be encoded, or requires a later version of the schema.
    ///
    /// # Panics
    /// Panics if `on_time` or `wake_at` fails. A group would show that only in its status.
    pub fn apply(&mut self, command: A::Command) -> Result<A::Reply, Error> {
        let invalid = |message| Rejection::Invalid(Status::new(RaftError::EINVAL, message));
        let required = A::required_version(&command);
        let version = self.last.version;
        if required > version {
            let message = format!("the command needs version {required}, but it is {version}");
            return Err(invalid(message).into());
        }
        let mut encoded = Vec::new();
        encode_command_into(&mut encoded, &command, usize::MAX)
            .map_err(|error| invalid(error.to_string()))?;

        let context = self.next_context();
        let mut evaluate = || self.database.begin_round()?.command(&context, &encoded);
        // As in a group, a command that has met a pause runs once more.
        let evaluation = match evaluate() {
            Err(error) if can_retry(&error) => evaluate(),
            result => result,
        };
        let evaluation = evaluation.expect(DATABASE_FAILED);
        self.replay(context.entry, evaluation.writes);
        if let Err(error) = self.check_timers() {
            panic!("{error}");
        }
        decode_reply(&evaluation.reply, context.entry.id.index)
    }

    /// Runs `f` on a view of the database.
    pub fn read<T>(&self, f: impl FnOnce(&ViewOf<A>) -> T) -> T {
        f(&self.database.store().view().expect(DATABASE_FAILED))
    }

    /// Advances the group time. Calls [`on_time`](StoredApp::on_time) once if the time that
    /// [`wake_at`](StoredApp::wake_at) requests has been reached.
    ///
    /// # Errors
    /// Fails if one of those functions fails. A group would show that in its status.
    pub fn advance(&mut self, duration: Duration) -> Result<(), ApplyError> {
        self.last.time = self.last.time + duration;
        if self.database.wake_at().is_some_and(|wake_at| wake_at <= self.last.time) {
            let context = self.next_context();
            let mut round = self.database.begin_round().expect(DATABASE_FAILED);
            let evaluation = round.time(&context).expect(DATABASE_FAILED);
            drop(round);
            self.replay(context.entry, evaluation.writes);
        }
        self.check_timers()
    }

    /// Returns the group time that the next command gets.
    pub const fn time(&self) -> GroupTime {
        self.last.time
    }

    fn check_timers(&self) -> Result<(), ApplyError> {
        let status = &self.database.status;
        match status.failure(AppPart::OnTime).or_else(|| status.failure(AppPart::WakeAt)) {
            Some(failure) => Err(ApplyError::new(failure)),
            None => Ok(()),
        }
    }

    fn next_context(&self) -> EvaluationContext {
        let options = NodeOptions::default();
        let mut entry = self.last;
        entry.id.index = entry.id.index.next();
        EvaluationContext {
            protocol_version: PROTOCOL_VERSION,
            has_mixed_engines: false,
            entry,
            seed: entry.id.index.0.into(),
            max_bytes: options.runtime.frame_limit() / 2,
            timeout: Duration::from_millis(options.evaluation_timeout_ms),
            are_timers_paused: false,
        }
    }

    fn replay(&mut self, context: ApplyContext, writes: Vec<u8>) {
        self.last = context;
        if !writes.is_empty() {
            let entry = EntryWrites {
                context,
                position: Position::NONE,
                writes: writes.into(),
                is_reference: false,
            };
            self.database.replay(&[entry]).expect(DATABASE_FAILED);
        }
    }
}

impl<A: StoredApp> fmt::Debug for TestApp<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestApp").field("last", &self.last).finish_non_exhaustive()
    }
}
