//! Runs an [`App`] in memory as usual, or as a state machine on disk that stores the encoded state
//! with each batch. Scenarios that define their own `App` can thus cover both kinds.

use bytes::Bytes;
use jraft_core::sim::{ForwardingStateMachine, RawHandle, StandaloneApp, required_version};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    App, AppHandle, ApplyContext, ApplyError, Entries, GroupTime, LogIndex, Node, Position,
    RaftGroupBuilder, RaftGroupService, StateMachine, SyncState,
};

use crate::storage::database::{Connection, Contents};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A running member.
pub(crate) enum AppService<A: App> {
    InMemory(RaftGroupService<AppHandle<A>>),
    OnDisk(RaftGroupService<RawHandle>, AppHandle<A>),
}

impl<A: App> AppService<A> {
    /// Starts a member with the initial state `app`. Its state is on disk if there is a `database`.
    pub(crate) async fn start(
        builder: RaftGroupBuilder,
        mut app: A,
        database: Option<Connection<Bytes>>,
    ) -> Result<Self, Error> {
        let Some(database) = database else {
            return Ok(Self::InMemory(builder.start_app(app).await?));
        };
        let (Contents { position: opened_at, state }, _) = database.recover();
        if opened_at != Position::NONE {
            let initial = std::mem::replace(&mut app, rmp_serde::from_slice(&state)?);
            app.on_restored(initial);
        }
        let app = StandaloneApp::new(app);
        let new_handle = app.handle_factory();
        let machine = OnDiskApp { app, database, opened_at };
        let service =
            builder.start_with_version(machine, A::VERSION, required_version::<A>).await?;
        let handle = new_handle(service.handle().clone());
        Ok(Self::OnDisk(service, handle))
    }

    pub(crate) fn node(&self) -> &Node {
        match self {
            Self::InMemory(service) => service.node(),
            Self::OnDisk(service, _) => service.node(),
        }
    }

    pub(crate) fn handle(&self) -> &AppHandle<A> {
        match self {
            Self::InMemory(service) => service.handle(),
            Self::OnDisk(_, handle) => handle,
        }
    }
}

struct OnDiskApp<A: App> {
    app: StandaloneApp<A>,
    database: Connection<Bytes>,
    opened_at: Position,
}

impl<A: App> OnDiskApp<A> {
    fn commit(&self, position: Position) -> Result<(), ApplyError> {
        let state = self.app.read(|app| rmp_serde::to_vec_named(app))??;
        self.database.commit(position, state.into());
        Ok(())
    }
}

impl<A: App> StateMachine for OnDiskApp<A> {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        Ok(Some(self.opened_at))
    }

    fn on_sync(&mut self) -> SyncState {
        self.database.sync(checkpoint)
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.app.machine().on_apply(entries)?;
        self.commit(entries.position())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.app.machine().on_snapshot_save()
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.database.clear();
        self.app.machine().on_snapshot_load(snapshot)?;
        self.commit(snapshot.position())
    }
}

impl<A: App> ForwardingStateMachine for OnDiskApp<A> {
    fn on_time(&mut self, context: &ApplyContext) {
        self.app.machine().on_time(context);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.app.wake_at()
    }
}
