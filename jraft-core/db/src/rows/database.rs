//! The state that the groups of a database share with its writer thread.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fmt, io, mem};

use jraft_core::GroupId;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::backend::FileAccess;
use super::bad_page::is_corruption;
use super::buffer::{Buffer, Buffers};
use super::file::GroupSizes;
use super::file_view::FileView;
use super::interrupt::Reads;
use super::pacing::Backlog;

/// The size at which the buffer is flushed. Commits wait at twice this size.
const FLUSH_BYTES: usize = 16 << 20;
/// How often a waiting call checks whether the disk is full.
const FULL_DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the disk must be full for such a call to fail. A shorter time must not fail a start.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Database {
    /// Never held during I/O.
    pub(super) state: Mutex<State>,
    /// Wakes the writer.
    pub(super) work: Condvar,
    /// Wakes the calls that wait for the writer.
    pub(super) progress: Condvar,
    pub(super) access: Arc<FileAccess>,
    pub(super) reads: Mutex<Reads>,
    /// As of the last flush.
    pub(super) group_sizes: Mutex<GroupSizes>,
}

#[derive(Default)]
pub(super) struct State {
    /// Receives the commits.
    pub(super) active: Buffers,
    /// The previous buffer, while it is being written.
    pub(super) flushing: Buffers,
    /// The groups that have [left](super::placement) the file, because it is corrupt.
    pub(super) left: BTreeSet<GroupId>,
    /// `None` while the file is compacted in place, or if it is too corrupt to open.
    pub(super) file: Option<Arc<FileView>>,
    /// The number of rows at which the buffer is flushed. It shrinks with the free disk space.
    pub(super) flush_rows: usize,
    /// When the last delayed commit may proceed. All groups share the speed of one disk.
    delayed_until: Option<Instant>,
    /// Increases when all delays are cancelled.
    delay_epoch: u64,
    pub(super) commits: u64,
    pub(super) durable_commits: u64,
    /// A call of `sync` waits for this many commits.
    requested_commits: u64,
    failure: Option<String>,
}

impl State {
    pub(super) fn is_flush_due(&self) -> bool {
        self.active.written_bytes >= FLUSH_BYTES
            || self.active.rows >= self.flush_rows
            || self.requested_commits > self.durable_commits
    }

    /// Lets the delayed commits proceed, because the backlog has shrunk. The caller wakes them.
    pub(super) const fn cancel_delays(&mut self) {
        self.delay_epoch += 1;
        self.delayed_until = None;
    }

    /// Returns the fraction of a full buffer that changes of this size take.
    fn fraction(&self, bytes: usize, rows: usize) -> f64 {
        let by_rows = rows as f64 / self.flush_rows.max(1) as f64;
        by_rows.max(bytes as f64 / FLUSH_BYTES as f64) / 2.0
    }

    fn has_changes_of(&self, group: &GroupId) -> bool {
        self.active.by_group.contains_key(group) || self.flushing.by_group.contains_key(group)
    }
}

impl Database {
    pub(super) fn new(access: Arc<FileAccess>) -> Arc<Self> {
        Arc::new(Self { access, ..Self::default() })
    }

    /// Returns the buffers, newest first, and the file beneath them.
    pub(super) fn contents(&self, group: &GroupId) -> io::Result<([Buffer; 3], Arc<FileView>)> {
        let state = self.wait_until(|state| state.file.is_some() || self.is_read_only())?;
        let Some(file) = state.file.clone() else { return Err(self.corruption()) };
        let buffers = [
            state.active.changes_of(group),
            state.flushing.changes_of(group),
            file.displaced.clone(),
        ];
        Ok((buffers, file))
    }

    pub(super) fn commit(&self, group: &GroupId, changes: &Buffer) -> io::Result<()> {
        self.delay_commit(changes);
        let mut state = self.wait_to_write(group, |state| {
            // The limit on rows only prevents a full disk, so it must not block deletions on one.
            state.active.written_bytes < 2 * FLUSH_BYTES
                && (state.active.rows < 2 * state.flush_rows || self.access.is_disk_full())
        })?;
        state.active.append(group, changes);
        state.commits += 1;
        if state.is_flush_due() {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Waits for as long as the [backlog](super::pacing) requires, or until a flush starts or ends.
    fn delay_commit(&self, changes: &Buffer) {
        let mut state = self.state.lock();
        let size = state.fraction(changes.written_bytes, changes.rows.size());
        let delay = self.backlog(&state).delay(size);
        // On a full disk, a delay would only hold up the deletions.
        if delay.is_zero() || self.access.is_disk_full() {
            return;
        }
        let now = Instant::now();
        let deadline = state.delayed_until.map_or(now, |until| until.max(now)) + delay;
        state.delayed_until = Some(deadline);
        let epoch = state.delay_epoch;
        let must_wait = |state: &mut State| state.delay_epoch == epoch && state.failure.is_none();
        self.progress.wait_while_until(&mut state, must_wait, deadline);
    }

    fn backlog(&self, state: &State) -> Backlog {
        let State { active, flushing, .. } = state;
        let flushed_rows = self.access.flushed_rows.load(Ordering::Relaxed);
        let unwritten_rows = (flushing.rows as u64).saturating_sub(flushed_rows);
        let flush_size = state.fraction(flushing.written_bytes, flushing.rows);
        Backlog {
            buffered: state.fraction(active.written_bytes, active.rows),
            unwritten: flush_size * unwritten_rows as f64 / flushing.rows.max(1) as f64,
        }
    }

    /// Replaces the active buffer with an empty one, and returns the changes of each group.
    pub(super) fn start_flush(&self, state: &mut State) -> Vec<Buffer> {
        assert!(state.flushing.by_group.is_empty(), "the previous flush has been published");
        state.flushing = mem::take(&mut state.active);
        state.cancel_delays();
        self.access.flushed_rows.store(0, Ordering::Relaxed);
        state.flushing.by_group.values().cloned().collect()
    }

    pub(super) fn sync(&self, group: &GroupId) -> io::Result<()> {
        let mut state = self.wait_to_write(group, |_| true)?;
        // A group must be able to start while the changes of others wait for disk space.
        if !state.has_changes_of(group) {
            return Ok(());
        }
        let commits = state.commits;
        state.requested_commits = commits;
        drop(state);
        self.work.notify_one();
        self.wait_to_write(group, |state| state.durable_commits >= commits).map(drop)
    }

    /// Fails if a commit of `group` would fail.
    pub(super) fn check_writable(&self, group: &GroupId) -> io::Result<()> {
        self.wait_to_write(group, |_| true).map(drop)
    }

    pub(super) fn has_left(&self, group: &GroupId) -> bool {
        self.state.lock().left.contains(group)
    }

    /// Rejects all further commits, because the file is too corrupt to write. Reads continue, from
    /// `file` if that is given.
    pub(super) fn set_read_only(&self, file: Option<Arc<FileView>>) {
        assert!(self.access.is_corrupt(), "only corruption makes a file read-only");
        let mut state = self.state.lock();
        self.access.is_read_only.store(true, Ordering::Relaxed);
        let _old_file = file.map(|file| state.file.replace(file));
        state.cancel_delays();
        drop(state);
        self.progress.notify_all();
    }

    fn is_read_only(&self) -> bool {
        self.access.is_read_only.load(Ordering::Relaxed)
    }

    fn corruption(&self) -> io::Error {
        self.access.check_intact().expect_err("the file is known to be corrupt")
    }

    /// Returns the first error of any read or write, other than corruption.
    pub(super) fn check(&self) -> io::Result<()> {
        self.wait_until(|_| true).map(drop)
    }

    /// Accesses the file. After an error other than corruption, all further calls fail, and the
    /// next maintenance stops the nodes, even if the application has ignored the error.
    pub(super) fn fail_on_error<T>(&self, access: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let result = catch_unwind(AssertUnwindSafe(access)).unwrap_or_else(|_| {
            Err(io::Error::other("redb has panicked: the file is probably corrupt"))
        });
        if let Err(error) = &result
            && !is_corruption(error)
        {
            self.state.lock().failure.get_or_insert_with(|| error.to_string());
            self.progress.notify_all();
        }
        result
    }

    /// Like [`Self::wait_until`], but fails if corruption keeps `group` from being flushed.
    fn wait_to_write(
        &self,
        group: &GroupId,
        is_ready: impl Fn(&State) -> bool,
    ) -> io::Result<MutexGuard<'_, State>> {
        let is_rejected = |state: &State| self.is_read_only() || state.left.contains(group);
        let state = self.wait_until(|state| is_ready(state) || is_rejected(state))?;
        if is_rejected(&state) { Err(self.corruption()) } else { Ok(state) }
    }

    fn wait_until(&self, is_ready: impl Fn(&State) -> bool) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        let mut full_since: Option<Instant> = None;
        loop {
            if !self.access.is_disk_full() {
                full_since = None;
            } else if full_since.is_none() {
                full_since = Some(Instant::now());
            }

            if let Some(failure) = &state.failure {
                return Err(io::Error::other(failure.clone()));
            }
            if is_ready(&state) {
                return Ok(state);
            }
            if full_since.is_some_and(|since| since.elapsed() >= FULL_DISK_TIMEOUT) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.progress.wait_for(&mut state, FULL_DISK_CHECK_INTERVAL);
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Database")
    }
}
