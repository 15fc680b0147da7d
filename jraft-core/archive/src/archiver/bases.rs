//! Takes a base whenever one is due, and prunes the archive after each.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use jraft_core::internal::RuntimeExt;
use jraft_core::internal::health::{count_of, format_bytes};
use jraft_core::snapshot::SnapshotTable;
use jraft_core::{RaftError, Status};

use super::recorder::Recorder;
use super::retry::Retry;
use super::{Progress, Session};
use crate::error::{Error, Result};
use crate::names::BaseName;
use crate::segment::{Mark, position_of};
use crate::store::LocalBackup;

const BASE_INTERVAL: Duration = Duration::from_secs(86_400);
/// Each attempt loads the leaders, and can take disk space there.
const MAX_DOWNLOAD_DELAY: Duration = Duration::from_secs(900);
/// The time between bases after a second gap. It doubles with each further one.
const MIN_GAP_PAUSE: Duration = Duration::from_secs(15);
const MAX_GAP_PAUSE: Duration = Duration::from_secs(3600);
const MAX_UPLOAD_DELAY: Duration = Duration::from_secs(30);

impl Progress {
    fn needs_base(&self) -> bool {
        self.usable_base().is_none_or(|base| {
            let is_old = base.time.distance(self.survey.mark.until()) >= BASE_INTERVAL;
            is_old || base.versions != self.survey.versions()
        })
    }
}

impl Session<'_> {
    pub(super) async fn take_bases(&self) -> Infallible {
        let mut retry = Retry::new(self.archiver, "take a base", MAX_DOWNLOAD_DELAY);
        let mut pause = Duration::ZERO;
        if !self.progress.borrow().needs_base() {
            self.prune().await;
        }
        loop {
            let stored_at = self.env.clock.now();
            self.wait_until(Progress::needs_base).await;
            // Frequent gaps must not keep the leaders exporting, and fill the archive with bases.
            let has_gap =
                |progress: &Progress| progress.base.is_some() && progress.usable_base().is_none();
            if self.env.clock.now().since(stored_at) >= MAX_GAP_PAUSE {
                pause = Duration::ZERO;
            }
            if has_gap(&self.progress.borrow()) {
                self.env.clock.sleep_until(stored_at + pause).await;
                pause = (2 * pause).clamp(MIN_GAP_PAUSE, MAX_GAP_PAUSE);
            }
            while let Err(error) = self.take_base().await {
                retry.after(&error).await;
            }
            retry.on_success();
            self.mark_last_base().await;
            self.prune().await;
        }
    }

    /// Makes the newest base restorable by itself, if a gap has come before any later mark.
    pub(super) async fn mark_last_base(&self) {
        let mark = {
            let progress = self.progress.borrow();
            progress.base_mark.clone().filter(|_| progress.usable_base().is_none())
        };
        if let Some(mark) = mark {
            Recorder::store_mark(self, mark).await;
        }
    }

    async fn take_base(&self) -> Result<()> {
        let dir = self.archiver.work_dir.join("base");
        self.remove(&dir).await?;
        let result = self.download_and_upload(&dir).await;
        let removed = self.remove(&dir).await;
        result.and(removed)
    }

    async fn remove(&self, dir: &Path) -> Result<()> {
        let dir = dir.to_owned();
        Ok(self.archiver.archive.runtime.with_disk(move |disk| disk.remove_tree(&dir)).await??)
    }

    async fn download_and_upload(&self, dir: &Path) -> Result<()> {
        let survey = self.survey();
        let tables = self.archiver.source.back_up(&survey, dir).await?;
        let archive = &self.archiver.archive;
        let backup = LocalBackup::list(&archive.runtime, dir).await?;
        let last: Vec<_> = tables.iter().map(|table| table.last.id).collect();
        let histories = tables.iter().map(|table| table.last.history_id.current);
        if !histories.eq(survey.histories()) || position_of(&last) < survey.mark.position() {
            return Err(Status::new(RaftError::EAGAIN, "the backup is of another history").into());
        }
        self.wait_until(|progress| progress.survey.mark.can_follow(&last)).await;
        let base = BaseName {
            history: self.history,
            position: position_of(&last),
            time: self.survey().mark.until(),
            versions: survey.versions(),
            writer: self.writer,
        };

        let folder = archive.root.join(base);
        let mut retry = Retry::new(self.archiver, "store a base", MAX_UPLOAD_DELAY);
        loop {
            let upload = async {
                archive.check_is_present().await?;
                folder.upload_backup(&archive.runtime, &backup, &|_, _| {}).await
            };
            match upload.await {
                Err(error @ Error::Store(_)) => retry.after(&error).await,
                result => break result?,
            }
        }
        let size = format_bytes(tables.iter().map(SnapshotTable::bytes).sum());
        slog::info!(self.archiver.log, "stored a base of {size} in {folder}");
        let mark = Mark { last, has_until: survey.mark.has_until, lacks_from: base.time };
        self.progress.send_modify(|progress| progress.add_base(base, mark));
        Ok(())
    }

    /// A failure only costs space, so the next attempt follows the next base.
    async fn prune(&self) {
        // One clock that is far ahead must not empty the archive.
        let now = self.survey().earliest_time();
        let log = &self.archiver.log;
        match self.archiver.archive.prune(self.history, now, self.archiver.keep).await {
            Ok((0, 0)) => {}
            Ok((bases, segments)) => {
                let bases = count_of(bases, "base");
                let segments = count_of(segments, "segment");
                slog::info!(log, "deleted {bases} and {segments}, which `--keep` no longer needs");
            }
            Err(error) => slog::warn!(log, "cannot prune the archive: {error}"),
        }
    }
}
