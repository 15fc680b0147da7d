//! Keeps an archive up to date.
//!
//! Three activities follow one history at the same time, so that none waits for another: the
//! [marker](marks), the [recorder](recorder) and the taking of [bases]. Each retries for ever. What
//! is not archived yet stays in the members' logs, for as long as they happen to keep it.

mod bases;
mod marks;
mod recorder;
mod retry;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::RaftError;
use jraft_core::env::Env;
use slog::Logger;
use tokio::sync::watch;

use self::recorder::Recorder;
use self::retry::Retry;
use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::names::{BaseName, History, SegmentName};
use crate::segment::Mark;
use crate::source::{Source, Survey};
use crate::time::Time;

/// How long a shutdown waits for the last segment.
const SHUTDOWN_TIME: Duration = Duration::from_secs(20);

/// Copies bases and the log of a group or a cluster to its archive.
#[derive(Debug)]
pub struct Archiver {
    /// The archive.
    pub archive: Archive,
    /// The group or the cluster.
    pub source: Source,
    /// For how long each instant stays restorable.
    pub keep: Duration,
    /// A directory with room for one backup. The archiver owns what it contains.
    pub work_dir: PathBuf,
    /// Receives failures, gaps, bases and deletions.
    pub log: Logger,
}

/// The archiver while it follows one history.
struct Session<'a> {
    archiver: &'a Archiver,
    env: Env,
    history: History,
    writer: u32,
    progress: watch::Sender<Progress>,
}

/// What the activities of a session share.
struct Progress {
    survey: Arc<Survey>,
    /// The marks whose entries are not fetched yet.
    marks: VecDeque<Mark>,
    /// The position from which the segments leave out no entry.
    chain_start: u64,
    /// The newest base of this history.
    base: Option<BaseName>,
    /// The state of that base, until a segment has a mark that it can be advanced to.
    base_mark: Option<Mark>,
    last_segment: Option<SegmentName>,
    /// The last time that can be restored, or the start of the archiver if there is none.
    restorable_until: Time,
}

impl Progress {
    /// Returns the newest base, if the current chain continues it.
    fn usable_base(&self) -> Option<BaseName> {
        self.base.filter(|base| base.position >= self.chain_start)
    }

    fn add_segment(&mut self, segment: SegmentName) {
        let is_continued = |base: BaseName| base.position >= self.chain_start.min(segment.first);
        if self.base.is_some_and(|base| base.precedes(&segment) && is_continued(base)) {
            self.base_mark = None;
            self.restorable_until = segment.until;
        }
        self.last_segment =
            self.last_segment.into_iter().chain([segment]).max_by_key(|name| name.last);
    }

    fn add_base(&mut self, base: BaseName, mark: Mark) {
        self.base = Some(base);
        self.base_mark = Some(mark);
        if let Some(segment) = self.last_segment {
            self.add_segment(segment);
        }
    }
}

/// Why a session has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// The group has another history ID.
    NewHistory,
    /// The group has the same history ID, but other entries.
    Diverged,
    Shutdown,
}

/// What the next session needs to know of the last one.
struct Ended {
    history: History,
    end: End,
    survey: Arc<Survey>,
}

impl Archiver {
    /// Runs until `shutdown` completes, and then stores the log up to one more mark.
    ///
    /// # Errors
    /// Fails at the start if the archive cannot be listed, or if the group refuses this process or
    /// cannot be archived. Fails at the end if the last segment cannot be stored.
    pub async fn run(&self, shutdown: impl Future<Output = ()>) -> Result<()> {
        let mut shutdown = pin!(shutdown);
        let env = self.archive.runtime.env();
        let started_at = Time::now(&env);
        let mut random = env.rng.stream(&format!("archiver at {}", env.clock.now().as_nanos()));
        let mut ended = None;
        loop {
            let (session, mut recorder) = tokio::select! {
                biased;
                () = &mut shutdown => return Ok(()),
                started = self.start(ended.as_ref(), started_at, &mut *random) => started?,
            };
            let follow = async {
                let end = tokio::select! {
                    biased;
                    end = session.take_marks(&mut *random) => end,
                    end = recorder.run(&session) => end,
                    never = session.take_bases() => match never {},
                };
                recorder.flush_until_done(&session).await;
                end
            };
            let end = tokio::select! {
                biased;
                () = &mut shutdown => End::Shutdown,
                end = follow => end,
            };
            if end == End::Shutdown {
                session.take_last_mark(random()).await;
                let is_late =
                    || Error::Store("the last segment could not be stored in time".into());
                return env
                    .timeout(SHUTDOWN_TIME, recorder.finish(&session))
                    .await
                    .ok_or_else(is_late)?;
            }
            ended = Some(Ended { history: session.history, end, survey: session.survey() });
        }
    }

    /// Finds out which history the group has, and where its archive ends.
    async fn start(
        &self,
        ended: Option<&Ended>,
        started_at: Time,
        random: &mut (dyn FnMut() -> u64 + Send),
    ) -> Result<(Session<'_>, Recorder)> {
        let env = self.archive.runtime.env();
        let mut retry = Retry::new(self, "start", Duration::from_secs(10));
        // The listing comes first, so that the mark is after all that another archiver has stored.
        let catalog = loop {
            match self.archive.catalog().await {
                Err(error) if ended.is_some() => retry.after(&error).await,
                result => break result?,
            }
        };
        let restorable_until = catalog.restorable_until().unwrap_or(started_at);
        let survey = loop {
            let age = Time::now(&env).distance(restorable_until);
            match self.source.discover(ended.map(|ended| &*ended.survey), random(), age).await {
                Err(error) if ended.is_some() || !is_permanent(&error) => retry.after(&error).await,
                result => break result?,
            }
        };

        let history = self.choose_history(&catalog, &survey, ended);
        let progress = Progress {
            marks: [survey.mark.clone()].into(),
            chain_start: survey.mark.position(),
            survey: Arc::new(survey),
            base: None,
            base_mark: None,
            last_segment: None,
            restorable_until,
        };
        let progress = watch::Sender::new(progress);
        let session = Session { archiver: self, env, history, writer: random() as u32, progress };
        let recorder = Recorder::resume(&session, &catalog).await;
        Ok((session, recorder))
    }

    fn choose_history(&self, catalog: &Catalog, survey: &Survey, ended: Option<&Ended>) -> History {
        let id = History::id_of(&survey.histories());
        let after_divergence = ended.filter(|ended| ended.end == End::Diverged).map(|ended| {
            slog::warn!(
                self.log,
                "the log differs from the one in {}, although it has the same \
                history ID. The members may have returned to old copies of their disks",
                ended.history
            );
            History { branch: ended.history.branch + 1, ..ended.history }
        });
        let known = catalog.segments.keys().map(|segment| segment.history).chain(after_divergence);
        let history = known.filter(|history| history.id == id).max();
        if history.is_none()
            && let Some(last) = catalog.last_segment(/* history */ None)
        {
            slog::warn!(
                self.log,
                "the members do not continue the history {}, which ends at {}. That is expected \
                after a restore or a recovery. Otherwise they have lost their data, or are another \
                group that needs its own archive",
                last.history,
                last.until
            );
        }
        let history = history.unwrap_or(History { id, branch: 0 });
        slog::info!(
            self.log,
            "archiving {} to {}/{history}",
            self.archive.subject(),
            self.archive.root
        );
        history
    }
}

impl Session<'_> {
    fn survey(&self) -> Arc<Survey> {
        Arc::clone(&self.progress.borrow().survey)
    }

    async fn wait_until(&self, condition: impl FnMut(&Progress) -> bool) {
        drop(self.progress.subscribe().wait_for(condition).await);
    }
}

/// Returns whether only an operator can end `error`.
fn is_permanent(error: &Error) -> bool {
    [RaftError::EACCES, RaftError::EINVAL, RaftError::ENOENT].contains(&error.to_status().error())
}
