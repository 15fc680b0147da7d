//! The three kinds of state. Each serves the same calls, with Raft and without.

mod memory;
mod rows;
mod sqlite;

use std::path::Path;

use jraft_cluster::{BoxError, ShardState, Sharded};
use jraft_core::task::Application;

pub(crate) use self::memory::InMap;
pub(crate) use self::rows::InRows;
pub(crate) use self::sqlite::InSqlite;
use crate::calls::{Command, Query, Record, Records};

/// The owner that [`Query::Search`] looks for.
const ABSENT_OWNER: &str = "nobody";

pub(crate) type AppOf<S> = <<S as Sharded>::State as ShardState<S>>::App;
pub(crate) type ViewOf<S> = <AppOf<S> as Application>::View;
pub(crate) type Found = Result<Vec<Record>, BoxError>;

pub(crate) trait State:
    Sharded<
        Api = Records,
        State: ShardState<Self, App: Application<Command = Command, Reply = Vec<Record>>>,
    >
{
    /// How often a group of three executes each command.
    const EXECUTIONS: u32;

    fn answer(view: &ViewOf<Self>, query: Query) -> Found;

    /// Creates the same state without Raft.
    fn plain(dir: &Path) -> Result<Box<dyn Plain>, BoxError>;
}

/// A state without Raft. Like a replicated one, it does not fsync its commits.
pub(crate) trait Plain {
    /// Executes the commands in one transaction.
    fn execute(&mut self, commands: Vec<Command>) -> Result<(), BoxError>;

    /// Answers the queries in one transaction.
    fn answer(&mut self, queries: Vec<Query>) -> Result<(), BoxError>;
}
