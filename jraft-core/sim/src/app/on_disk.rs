//! Runs an [`App`] in memory as usual, or in a database that stores the encoded state with each
//! transaction. Scenarios that define their own `App` can thus cover both kinds.
//!
//! With a database, the leader evaluates each command on a copy of the state, and the command
//! itself serves as its writes. Such an `App` gets no wakeups.

use std::io;

use bytes::Bytes;
use jraft_core::internal::DATABASE_FILE;
use jraft_core::sim::{
    Database, EntryWrites, Evaluation, EvaluationContext, PendingSync, Position, RawHandle,
    RoundEvaluator, StandaloneApp, apply_standalone, required_version,
};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    App, AppHandle, ApplyContext, ApplyError, Node, RaftGroupBuilder, RaftGroupService,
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
            builder.start_with_database(machine, A::VERSION, required_version::<A>).await?;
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
    fn encode_state(&self) -> Result<Vec<u8>, ApplyError> {
        Ok(self.app.read(|app| rmp_serde::to_vec_named(app))??)
    }

    fn commit(&self, position: Position) -> Result<(), ApplyError> {
        self.database.commit(position, self.encode_state()?.into());
        Ok(())
    }
}

impl<A: App> Database for OnDiskApp<A> {
    fn open(&mut self) -> Result<Position, ApplyError> {
        Ok(self.opened_at)
    }

    fn sync(&mut self) -> PendingSync {
        self.database.sync()
    }

    fn export(&mut self) -> SaveSnapshot {
        let save = self.app.machine().on_snapshot_save().expect("an `App` supports snapshots");
        SaveSnapshot::new(move |writer| {
            // The state is in the other files, but a stream needs this one.
            writer.write(DATABASE_FILE, &[])?;
            save.run(writer)
        })
    }

    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        _: &ApplyContext,
        _protocol_version: u32,
        position: Position,
    ) -> Result<(), ApplyError> {
        self.database.clear();
        self.app.machine().on_snapshot_load(snapshot)?;
        self.commit(position)
    }

    fn begin_round(&mut self) -> io::Result<Box<dyn RoundEvaluator + '_>> {
        let state = self.encode_state().map_err(|error| io::Error::other(error.to_string()))?;
        let copy: A = rmp_serde::from_slice(&state).map_err(io::Error::other)?;
        Ok(Box::new(AppRound(StandaloneApp::new(copy))))
    }

    fn import(&mut self, _: &mut dyn io::BufRead) -> io::Result<()> {
        self.database.clear();
        self.database.sync()().map_err(|error| io::Error::other(error.to_string()))
    }

    fn replay(&mut self, entries: &[EntryWrites]) -> Result<usize, ApplyError> {
        for EntryWrites { context, writes, .. } in entries {
            if writes[..] != MIGRATION_WRITES {
                apply_standalone(self.app.machine(), *context, writes.clone())?;
            }
        }
        self.commit(entries[entries.len() - 1].position)?;
        Ok(entries.len())
    }
}

/// A round on a copy of the state.
struct AppRound<A: App>(StandaloneApp<A>);

impl<A: App> RoundEvaluator for AppRound<A> {
    fn repeat(&mut self, context: &ApplyContext, writes: &Bytes) -> io::Result<()> {
        let result = apply_standalone(self.0.machine(), *context, writes.clone());
        result.map(drop).map_err(|error| io::Error::other(error.to_string()))
    }

    fn command(&mut self, context: &EvaluationContext, command: &[u8]) -> io::Result<Evaluation> {
        let bytes = Bytes::copy_from_slice(command);
        let reply = apply_standalone(self.0.machine(), context.entry, bytes)
            .map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Evaluation { writes: command.to_vec(), reply, ..Evaluation::default() })
    }

    fn time(&mut self, _: &EvaluationContext) -> io::Result<Evaluation> {
        Ok(Evaluation::default())
    }

    fn migrate(&mut self, _: &EvaluationContext, _: u32) -> io::Result<Result<Vec<u8>, String>> {
        Ok(Ok(MIGRATION_WRITES.to_vec()))
    }
}

/// The writes of a migration, which changes nothing. No MessagePack value starts with this byte.
const MIGRATION_WRITES: [u8; 1] = [0xc1];
