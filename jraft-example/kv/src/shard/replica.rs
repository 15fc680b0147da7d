//! Starts the local replica of a shard, and answers its queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jraft_core::rpc::{Access, Identity};
use jraft_core::task::RawHandle;
use jraft_core::{RaftError, RaftGroupBuilder, RaftGroupService, Rejection, StartError, Status};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::api::{Answer, Query, Read, Record, ShardApi};
use super::database::Database;
use super::machine::ShardMachine;
use super::view::{Records, View};
use crate::resp::Reply;

/// The maximum number of concurrent backups of a replica. Each keeps old files on disk.
const MAX_EXPORTS: usize = 4;
/// How long the view of a backup is kept after its last use.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// An empty batch of writes in MessagePack.
const EMPTY_BATCH: [u8; 1] = [0x90];

/// Returns whether a peer may use the cluster. Without TLS there is no identity, and anyone may.
pub fn is_trusted(identity: Option<&Identity>) -> bool {
    identity.is_none_or(|identity| identity.has_access(Access::MemberOrAdmin))
}

/// Starts the local replica of `shard`, and serves [`ShardApi`] on the Raft port.
///
/// # Errors
/// Fails if the node cannot start, for example because the database does not match its log.
pub async fn start(
    builder: RaftGroupBuilder,
    database: &Database,
    shard: u16,
) -> Result<RaftGroupService<RawHandle>, StartError> {
    let service = builder.start_forwarding(ShardMachine::new(database.clone(), shard)).await?;
    let reader = Arc::new(Reader {
        handle: service.handle().clone(),
        database: database.clone(),
        shard,
        tokio: Handle::current(),
        exports: Mutex::default(),
    });
    let answer = move |query| Arc::clone(&reader).answer(query);
    service.serve::<ShardApi, _>(|identity, _| is_trusted(identity), answer)?;
    Ok(service)
}

struct Reader {
    handle: RawHandle,
    database: Database,
    shard: u16,
    tokio: Handle,
    /// The running backups by their ID, each with the time of its last use.
    exports: Mutex<BTreeMap<u64, (SharedExport, Instant)>>,
}

impl Reader {
    /// Answers a query. The library calls this after a read barrier, on its event loop.
    async fn answer(self: Arc<Self>, query: Query) -> Result<Answer, Rejection> {
        match query {
            Query::Read(batch) => self.read(batch.into()).await.map(Answer::Replies),
            Query::Export { id, page } => self.export(id, page).await,
        }
    }

    async fn read(self: Arc<Self>, batch: Arc<[Read]>) -> Result<Vec<Reply>, Rejection> {
        // Without an estimate, assume that any key may have expired.
        let now = self.handle.node().group_time().map_or(u64::MAX, |time| time.0);
        let first_attempt = Arc::clone(&batch);
        let (replies, is_outdated) =
            self.with_view(move |view| view.execute_batch(&first_attempt, now)).await?;
        if !is_outdated {
            return Ok(replies);
        }
        // This entry gets a timestamp from after the start of the query, so one is enough.
        self.handle.propose(EMPTY_BATCH).await.map_err(failed)?;
        Ok(self.with_view(move |view| view.execute_batch(&batch, view.header.time)).await?.0)
    }

    async fn export(self: Arc<Self>, id: u64, page: u64) -> Result<Answer, Rejection> {
        if page == 0 {
            self.begin_export(id, self.with_view(|view| Ok(view.into_records())).await?)?;
        }
        let touch = |(export, used_at): &mut (SharedExport, Instant)| {
            *used_at = Instant::now();
            Arc::clone(export)
        };
        let Some(export) = self.exports.lock().get_mut(&id).map(touch) else {
            return Ok(Answer::ViewLost);
        };
        let answer = self.tokio.spawn_blocking(move || export.lock().page(page)).await;
        let answer = answer.map_err(failed)?.map_err(failed)?;
        if matches!(&answer, Answer::Page(records) if records.is_empty()) {
            self.exports.lock().remove(&id);
        }
        Ok(answer)
    }

    fn begin_export(self: &Arc<Self>, id: u64, records: Records) -> Result<(), Rejection> {
        let mut exports = self.exports.lock();
        // A retry of the first request must not replace the view.
        if exports.contains_key(&id) {
            return Ok(());
        }
        if exports.len() >= MAX_EXPORTS {
            return Err(failed(format!("{MAX_EXPORTS} other backups are running")));
        }
        let export = Export { records: Some(records), pages_read: 0, last_page: Vec::new() };
        exports.insert(id, (Arc::new(export.into()), Instant::now()));
        let reader = Arc::clone(self);
        self.tokio.spawn(async move {
            while reader.exports.lock().contains_key(&id) {
                tokio::time::sleep(EXPORT_TIMEOUT / 10).await;
                reader.exports.lock().retain(|_, (_, used_at)| used_at.elapsed() < EXPORT_TIMEOUT);
            }
        });
        Ok(())
    }

    /// Runs `f` on the state machine's thread, between two batches of writes.
    async fn with_view<T: Send + 'static>(
        &self,
        f: impl FnOnce(View) -> fjall::Result<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        let (database, shard) = (self.database.clone(), self.shard);
        self.handle.read_local(move || f(View::new(&database, shard)?)).await?.map_err(failed)
    }
}

/// A running backup of a replica. Only the retries of one request contend for the lock.
type SharedExport = Arc<Mutex<Export>>;

struct Export {
    /// `None` after an error, so that a retry cannot skip records.
    records: Option<Records>,
    pages_read: u64,
    /// Kept for a retry after a lost response.
    last_page: Vec<Record>,
}

impl Export {
    fn page(&mut self, number: u64) -> fjall::Result<Answer> {
        if let Some(mut records) = self.records.take_if(|_| number == self.pages_read) {
            self.last_page = records.next_page()?;
            (self.records, self.pages_read) = (Some(records), number + 1);
        }
        let is_last = self.pages_read.checked_sub(1) == Some(number);
        Ok(if is_last { Answer::Page(self.last_page.clone()) } else { Answer::ViewLost })
    }
}

/// Returns an error after which the client tries another replica.
fn failed(error: impl ToString) -> Rejection {
    Rejection::Failed(Status::new(RaftError::EIO, error.to_string()))
}
