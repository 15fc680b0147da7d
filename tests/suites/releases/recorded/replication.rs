//! Replays the frames between a leader and a new member, which installs a snapshot, receives
//! entries, forwards a command and reads.
//!
//! This covers the format in which each store records its writes. A restart does not, because a
//! database that was shut down already holds all entries.

use std::path::Path;

use jraft_core::store::Stored;
use jraft_core::task::Application;
use jraft_core::{AppHandle, LogId, RaftGroupBuilder, RaftGroupService, StartError};
use jraft_db::{rows, sqlite};
use jraft_tests::world::World;

use super::apps::{InMemory, InRows, InSqlite, read_row};
use super::frames::Recording;
use super::{FIRST, SECOND};

type Service<C> = RaftGroupService<AppHandle<<C as Counter>::App>>;

/// A counter as a single group, without a cluster.
pub(super) trait Counter: Sized + 'static {
    type App: Application<Command = i64, Reply = i64>;

    async fn start(builder: RaftGroupBuilder) -> Result<Service<Self>, StartError>;

    fn sum(view: &<Self::App as Application>::View) -> i64;
}

/// Starts a member, and checks that the recorded leader brings it up to date.
pub(super) fn follow<C: Counter>(dir: &Path) {
    let world = World::with_virtual_time();
    let follower = member::<C>(&world, &dir.join("follower"));
    Recording::load(&dir.join("to-leader")).replay_responses(&world, FIRST);
    Recording::load(&dir.join("to-follower")).replay_requests(&world, SECOND);
    world.until("the entries are applied", || {
        world.block_on(follower.handle().read_local(C::sum)).is_ok_and(|sum| sum == 111)
    });
    assert_ne!(follower.node().status().snapshot, LogId::NONE);
    assert_eq!(world.block_on(follower.handle().read(C::sum)).unwrap(), 111);
}

fn member<C: Counter>(world: &World, data: &Path) -> Service<C> {
    let builder = RaftGroupService::builder("sum", SECOND)
        .runtime(&world.runtime().build().unwrap())
        .data_dir(data)
        .configure(|options| options.raft.log_retention_bytes = 0);
    world.block_on(C::start(builder)).unwrap()
}

impl Counter for InMemory {
    type App = Self;

    async fn start(builder: RaftGroupBuilder) -> Result<Service<Self>, StartError> {
        builder.start_app(Self::default()).await
    }

    fn sum(state: &Self) -> i64 {
        state.0
    }
}

impl Counter for InRows {
    type App = Stored<Self>;

    async fn start(builder: RaftGroupBuilder) -> Result<Service<Self>, StartError> {
        builder.start_stored(Self).await
    }

    fn sum(db: &rows::View) -> i64 {
        read_row(db)
    }
}

impl Counter for InSqlite {
    type App = Stored<Self>;

    async fn start(builder: RaftGroupBuilder) -> Result<Service<Self>, StartError> {
        builder.start_stored(Self).await
    }

    fn sum(db: &sqlite::View) -> i64 {
        db.query_row("SELECT n FROM sum", [], |row| row.get(0)).unwrap()
    }
}
