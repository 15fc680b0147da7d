//! A database that outlives its node. The same sum can also be a state machine in memory.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Buf, Bytes};
use jraft_core::internal::DATABASE_FILE;
use jraft_core::sim::{
    self, EntryWrites, Evaluation, EvaluationContext, ForwardingStateMachine, PendingSync,
    Position, RawHandle, RoundEvaluator,
};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyContext, ApplyError, Entries, GroupTime, RaftGroupBuilder, StateMachine};
use tokio::sync::oneshot;

use crate::support::cluster::Started;
use crate::support::{FAIL, block, encode_number};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rows {
    pub(crate) position: Position,
    pub(crate) sum: i64,
    /// The number of wake-ups.
    pub(crate) ticks: i64,
}

/// The contents of a database, what has been done to it, and the faults to inject.
#[derive(Default)]
pub(crate) struct Contents {
    rows: Rows,
    /// What survives a power loss.
    pub(crate) synced: Rows,
    pub(crate) saves: usize,
    pub(crate) loads: usize,
    pub(crate) wake_at: Option<GroupTime>,
    pub(crate) fails_to_sync: bool,
    pub(crate) fails_to_save: bool,
    pub(crate) fails_to_load: bool,
    pub(crate) accepts_all_commands: bool,
    pub(crate) is_in_memory: bool,
    /// The name of the call that blocks next, and the channel whose closing ends that call.
    pub(crate) stall: Option<(&'static str, oneshot::Receiver<()>)>,
}

#[derive(Clone, Default)]
pub(crate) struct Database(Arc<Mutex<Contents>>);

impl Database {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    pub(crate) fn rows(&self) -> Rows {
        self.lock().rows.clone()
    }

    pub(crate) fn set_rows(&self, rows: Rows) {
        self.lock().rows = rows;
    }

    /// Starts a forwarding member on this database.
    pub(crate) async fn start_member(&self, builder: RaftGroupBuilder) -> Started<RawHandle> {
        if self.lock().is_in_memory {
            return builder.start_raw(self.machine()).await;
        }
        builder.start_with_database(self.machine(), /* version */ 1, |_| Ok(1)).await
    }

    /// Blocks the next `call`, until the result is dropped.
    pub(crate) fn stall(&self, call: &'static str) -> oneshot::Sender<()> {
        let (stall, end) = oneshot::channel();
        self.lock().stall = Some((call, end));
        stall
    }

    pub(crate) fn block_if_stalled(&self, call: &str) {
        let stall = self.lock().stall.take_if(|(name, _)| *name == call);
        if let Some((_, end)) = stall {
            block(end).unwrap_err();
        }
    }

    pub(crate) fn machine(&self) -> Machine {
        Machine { database: self.clone() }
    }
}

/// Sums the proposed numbers, and fails to store [`FAIL`].
///
/// In a database, the writes of an entry are the number to add, or [`TICK`].
pub(crate) struct Machine {
    database: Database,
}

const TICK: &[u8] = b"tick";

impl Machine {
    fn add(&self, rows: &mut Rows, amount: &[u8]) -> Result<(), ApplyError> {
        let amount = decode_amount(amount)?;
        if amount == FAIL && !self.database.lock().accepts_all_commands {
            return Err(ApplyError::new("injected failure"));
        }
        rows.sum += amount;
        Ok(())
    }

    fn save_rows(&self) -> SaveSnapshot {
        self.database.lock().saves += 1;
        if self.database.lock().fails_to_save {
            return SaveSnapshot::new(|_| Err(ApplyError::new("injected save error")));
        }
        let Rows { sum, ticks, .. } = self.database.rows();
        let bytes = [sum, ticks].map(i64::to_be_bytes).concat();
        let database = self.database.clone();
        SaveSnapshot::new(move |writer| {
            database.block_if_stalled("save");
            if !database.lock().is_in_memory {
                // The rows are in the other file, but a stream needs this one.
                writer.write(DATABASE_FILE, &[])?;
            }
            Ok(writer.write("rows", &bytes)?)
        })
    }

    fn load_rows(&self, snapshot: &SnapshotReader, position: Position) -> Result<(), ApplyError> {
        self.database.block_if_stalled("load");
        let mut contents = self.database.lock();
        contents.rows = Rows::default();
        contents.loads += 1;
        if contents.fails_to_load {
            return Err(ApplyError::new("injected load error"));
        }
        let mut bytes = &snapshot.read("rows")?[..];
        contents.rows = Rows { position, sum: bytes.try_get_i64()?, ticks: bytes.try_get_i64()? };
        Ok(())
    }
}

/// Decodes a command, which may be followed by padding.
fn decode_amount(mut command: &[u8]) -> io::Result<i64> {
    Ok(command.try_get_i64()?)
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.database.block_if_stalled("drop");
    }
}

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut rows = self.database.rows();
        for entry in entries {
            self.add(&mut rows, entry.data())?;
            entry.reply(Bytes::from(encode_number(rows.sum)));
        }
        self.database.set_rows(rows);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        Some(self.save_rows())
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load_rows(snapshot, Position::NONE)
    }
}

impl ForwardingStateMachine for Machine {}

impl sim::Database for Machine {
    fn open(&mut self) -> Result<Position, ApplyError> {
        self.database.block_if_stalled("open");
        Ok(self.database.rows().position)
    }

    fn sync(&mut self) -> PendingSync {
        let database = self.database.clone();
        Box::new(move || {
            database.block_if_stalled("sync");
            let mut contents = database.lock();
            if contents.fails_to_sync {
                return Err(ApplyError::new("injected fsync error"));
            }
            contents.synced = contents.rows.clone();
            Ok(())
        })
    }

    fn export(&mut self) -> SaveSnapshot {
        self.save_rows()
    }

    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        _: &ApplyContext,
        _protocol_version: u32,
        position: Position,
    ) -> Result<(), ApplyError> {
        self.load_rows(snapshot, position)
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.database.lock().wake_at
    }

    fn begin_round(&mut self) -> io::Result<Box<dyn RoundEvaluator + '_>> {
        Ok(Box::new(Round { sum: self.database.rows().sum }))
    }

    fn import(&mut self, _: &mut dyn io::BufRead) -> io::Result<()> {
        let mut contents = self.database.lock();
        contents.rows = Rows::default();
        contents.synced = Rows::default();
        Ok(())
    }

    fn replay(&mut self, entries: &[EntryWrites]) -> Result<usize, ApplyError> {
        self.database.block_if_stalled("apply");
        let mut rows = self.database.rows();
        let mut count = 0;
        for entry in entries {
            if entry.writes == TICK {
                rows.ticks += 1;
                self.database.lock().wake_at.take_if(|time| *time <= entry.context.time);
            } else if let Err(error) = self.add(&mut rows, &entry.writes) {
                if count == 0 {
                    return Err(error);
                }
                break;
            }
            rows.position = entry.position;
            count += 1;
        }
        self.database.set_rows(rows);
        Ok(count)
    }
}

struct Round {
    sum: i64,
}

impl RoundEvaluator for Round {
    fn repeat(&mut self, _: &ApplyContext, writes: &Bytes) -> io::Result<()> {
        self.sum += decode_amount(writes)?;
        Ok(())
    }

    fn command(&mut self, _: &EvaluationContext, command: &[u8]) -> io::Result<Evaluation> {
        self.sum += decode_amount(command)?;
        let reply = encode_number(self.sum).into();
        Ok(Evaluation { writes: command.to_vec(), reply, ..Evaluation::default() })
    }

    fn time(&mut self, _: &EvaluationContext) -> io::Result<Evaluation> {
        Ok(Evaluation { writes: TICK.to_vec(), ..Evaluation::default() })
    }

    fn migrate(&mut self, _: &EvaluationContext, _: u32) -> io::Result<Result<Vec<u8>, String>> {
        Ok(Ok(encode_number(0)))
    }
}
