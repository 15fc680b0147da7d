//! Starts the local replica of a shard, and answers its queries.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jraft_core::rpc::{Access, Identity};
use jraft_core::{ApplyContext, ApplyError, GroupTime, StoredApp, StoredHandle};
use jraft_core::{RaftError, RaftGroupBuilder, RaftGroupService, Rejection, StartError, Status};
use jraft_db::rows::{self, Rows};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::api::{Answer, Query, Read, Record, ShardApi, Write};
use super::layout::Header;
use super::transaction::Transaction;
use super::view::{Records, View};
use crate::resp::Reply;

/// The maximum number of concurrent backups of a replica. Each keeps old rows on disk.
const MAX_EXPORTS: usize = 4;
/// How long the view of a backup is kept after its last use.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The application that the Raft group of a shard replicates.
pub struct Shard;

impl StoredApp for Shard {
    type Store = Rows;
    type Command = Vec<Write>;
    type Reply = Vec<Reply>;

    fn apply(
        db: &rows::Transaction,
        _: &ApplyContext,
        batch: Vec<Write>,
    ) -> Result<Vec<Reply>, ApplyError> {
        Ok(Transaction::run(db, |it| it.execute_batch(batch))?)
    }

    fn frees_space(batch: &Vec<Write>) -> bool {
        batch.iter().all(Write::frees_space)
    }

    fn on_time(db: &rows::Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        Ok(Transaction::run(db, |it| it.advance_time(context.time.0))?)
    }

    fn wake_at(db: &rows::Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        // The library wakes less often if the time stays the same, as it would while many keys with
        // one deadline are deleted.
        let Header { time, next_deadline, .. } = Header::read(db)?;
        Ok(next_deadline.map(|next| GroupTime(next.max(time.saturating_add(1)))))
    }
}

/// Returns whether a peer may use the cluster. Without TLS there is no identity, and anyone may.
pub fn is_trusted(identity: Option<&Identity>) -> bool {
    identity.is_none_or(|identity| identity.has_access(Access::MemberOrAdmin))
}

/// Starts the local replica of a shard, and serves [`ShardApi`] on the Raft port.
///
/// # Errors
/// Fails if the node cannot start, for example because the database does not match its log.
pub async fn start(
    builder: RaftGroupBuilder,
) -> Result<RaftGroupService<StoredHandle<Shard>>, StartError> {
    let service = builder.start_stored::<Shard>().await?;
    let reader = Arc::new(Reader {
        handle: service.handle().clone(),
        tokio: Handle::current(),
        exports: Mutex::default(),
    });
    let answer = move |query| Arc::clone(&reader).answer(query);
    service.serve_async::<ShardApi, _>(|identity, _| is_trusted(identity), answer)?;
    Ok(service)
}

struct Reader {
    handle: StoredHandle<Shard>,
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
        self.handle.propose(Vec::new()).await.map_err(failed)?;
        Ok(self.with_view(move |view| view.execute_batch(&batch, view.header.time)).await?.0)
    }

    async fn export(self: Arc<Self>, id: u64, page: u64) -> Result<Answer, Rejection> {
        if page == 0 {
            self.begin_export(id, self.with_view(|view| Ok(view.records())).await?)?;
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

    /// Runs `f` on a worker thread.
    async fn with_view<T: Send + 'static>(
        &self,
        f: impl FnOnce(View<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        self.handle.read_local(|db| f(View::new(db)?)).await?.map_err(failed)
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
    fn page(&mut self, number: u64) -> io::Result<Answer> {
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
