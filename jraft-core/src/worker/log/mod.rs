//! `LogThread`: the owner of a log engine and of its disk. One sync covers all groups of the engine; a data directory has one.
//!
//! The disk thread of the reference's `LogManagerImpl`. It takes what is queued, writes it in order, syncs once, says so. Term
//! and vote stand in the same order.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::storage::{LogReader, RaftMeta, RaftMetaStorage, Recovered, StorageError};
use jraft_spi::{GroupId, LogIndex};
use tokio::sync::oneshot;

use super::log::metrics::LogMetrics;
use super::thread::{Work, WorkerThread};
use super::{Inbox, disk_status};
use crate::raft::state::effect::Write;
use crate::raft::state::event::Event;
use crate::raft::state::ids::WriteId;

/// A group to be opened.
pub(crate) struct OpenGroup {
    pub(crate) group: GroupId,
    pub(crate) meta: Box<dyn RaftMetaStorage>,
    /// False: in the hands of the operating system is enough (the option `sync`).
    pub(crate) sync: bool,
}

/// What was found on the disk.
pub(crate) struct OpenedGroup {
    pub(crate) slot: u64,
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) recovered: Recovered,
    pub(crate) meta: Option<RaftMeta>,
}

/// Writes of one group, in order.
pub(crate) type Writes = Vec<(Write, WriteId)>;

pub(crate) enum Command {
    Open(OpenGroup, oneshot::Sender<Result<OpenedGroup, StorageError>>),
    /// From here on this node hears what became durable.
    Attach {
        slot: u64,
        node: Arc<Inbox>,
    },
    Write {
        slot: u64,
        writes: Writes,
    },
    /// Forget the entries before this one.
    Compact {
        slot: u64,
        first_kept: LogIndex,
    },
    TryAgain,
    /// Look whether the files are still there, and say when that is done.
    CheckFiles(oneshot::Sender<()>),
    CloseGroup {
        slot: u64,
        closed: oneshot::Sender<()>,
    },
}

/// So often a lane looks whether its files are still there.
const CHECK_FILES: Duration = Duration::from_secs(5);

/// The lane, and what it counts.
#[derive(Default)]
pub(crate) struct LogThread {
    pub(crate) lane: WorkerThread<Command>,
    pub(super) syncs: AtomicU64,
    pub(super) meta_saves: AtomicU64,
    pub(crate) meters: Arc<LogMetrics>,
}

impl LogThread {
    /// Opens a group's log and metadata.
    pub(crate) async fn open(&self, group: OpenGroup) -> Result<OpenedGroup, StorageError> {
        let (sender, opened) = oneshot::channel();
        self.lane.push(Command::Open(group, sender));
        opened.await.map_err(|_| gone())?
    }

    /// From here on `node` hears what became durable.
    ///
    /// After [`Event::DiskFull`] nothing is lost yet. The write is kept, with all behind it, until [`Self::try_again`] finds room.
    pub(crate) fn attach(&self, slot: u64, node: Arc<Inbox>) {
        self.lane.push(Command::Attach { slot, node });
    }

    /// Carries out `writes`, syncs, and reports their tickets. Everything that is decided later must be handed over later.
    pub(crate) fn write(&self, slot: u64, writes: Writes) {
        self.lane.push_or_join(Command::Write { slot, writes }, Command::join);
    }

    /// Forgets the entries before `first_kept`, which are on the disk and in a snapshot. Nothing is reported.
    pub(crate) fn compact(&self, slot: u64, first_kept: LogIndex) {
        self.lane.push(Command::Compact { slot, first_kept });
    }

    /// There may be room on the disk now for the writes that wait for it.
    pub(crate) fn try_again(&self) {
        self.lane.push(Command::TryAgain);
    }

    /// Looks every few seconds whether somebody has removed the files of the engine. Costs no write anything.
    pub(super) async fn keep_checking(lane: Weak<Self>, env: Env) {
        loop {
            env.sleep(CHECK_FILES).await;
            let (sender, checked) = oneshot::channel();
            let Some(lane) = lane.upgrade() else { return };
            lane.lane.push(Command::CheckFiles(sender));
            drop(lane);
            // The lane has ended.
            let Ok(()) = checked.await else { return };
        }
    }

    /// Resolves when the group's last write is done. Nothing is reported afterwards.
    pub(crate) async fn close_group(&self, slot: u64) {
        let (closed, done) = oneshot::channel();
        self.lane.push(Command::CloseGroup { slot, closed });
        // The lane is gone: so is the group.
        drop(done.await);
    }

    /// Syncs of the log and of term and vote that reached the disk so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed) + self.meta_saves.load(Ordering::Relaxed)
    }
}

pub(super) fn gone() -> StorageError {
    StorageError::Other("the log is closed: its thread has ended, or never began".into())
}

impl Command {
    /// Adds what `next` has to write to what this one has, if both are of one group.
    pub(super) fn join(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Write { slot, writes }, Self::Write { slot: of, writes: more })
                if *slot == of =>
            {
                for (write, ticket) in more {
                    if writes.last().is_some_and(|(last, _)| write.replaces(last)) {
                        writes.pop();
                    }
                    writes.push((write, ticket));
                }
                None
            }
            (_, next) => Some(next),
        }
    }
}

impl Work for Command {
    /// A group that is open is closed, or knows.
    fn give_up(self) {
        if let Self::Attach { node, .. } = self {
            node.offer(Event::Failed(disk_status(&gone())));
        }
    }
}
pub(crate) mod metrics;
pub(crate) mod reader;
pub(crate) mod writer;
