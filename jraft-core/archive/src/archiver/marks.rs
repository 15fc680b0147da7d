//! Takes a mark at regular intervals.

use std::sync::Arc;
use std::time::Duration;

use super::retry::Retry;
use super::{End, Progress, Session};
use crate::error::Result;
use crate::source::Survey;
use crate::time::Time;

const GROUP_INTERVAL: Duration = Duration::from_secs(1);
/// A mark of several shards holds their commands back for a moment.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(10);
const LAST_MARK_TIME: Duration = Duration::from_secs(2);
/// The most marks that wait for the archive. Beyond that, the oldest are lost, but no entries.
const MAX_WAITING_MARKS: usize = 3600;

impl Session<'_> {
    /// Returns once a mark does not continue the earlier ones.
    pub(super) async fn take_marks(&self, random: &mut (dyn FnMut() -> u64 + Send)) -> End {
        let interval =
            if self.survey().has_several_shards() { CLUSTER_INTERVAL } else { GROUP_INTERVAL };
        let mut retry = Retry::new(self.archiver, "take a mark", interval);
        let mut pause = self.env.sleep(interval);
        loop {
            pause.await;
            pause = self.env.sleep(interval);
            match self.take_mark(random(), /* needs_discovery */ retry.is_failing()).await {
                Ok(Some(end)) => return end,
                Ok(None) => retry.on_success(),
                Err(error) => {
                    retry.after(&error).await;
                    // The holds of two archivers must not collide again.
                    pause = self.env.sleep(Duration::from_millis(random() % 200));
                }
            }
        }
    }

    /// Adds a mark, so that a planned stop leaves out no write. The members may be gone already.
    pub(super) async fn take_last_mark(&self, hold_id: u64) {
        self.env.timeout(LAST_MARK_TIME, self.take_mark(hold_id, /* needs_discovery */ true)).await;
    }

    /// Adds a mark, or returns why it does not continue the earlier ones.
    async fn take_mark(&self, hold_id: u64, needs_discovery: bool) -> Result<Option<End>> {
        let source = &self.archiver.source;
        let earlier = self.survey();
        let age = Time::now(&self.env).distance(self.progress.borrow().restorable_until);
        let survey = if needs_discovery {
            source.discover(Some(&earlier), hold_id, age).await?
        } else {
            source.survey_again(&earlier, hold_id, age).await?
        };
        if survey.histories() != earlier.histories() {
            return Ok(Some(End::NewHistory));
        }
        if !survey.mark.can_follow(&earlier.mark.last) {
            return Ok(Some(End::Diverged));
        }
        self.progress.send_modify(|progress| progress.add_mark(survey));
        Ok(None)
    }
}

impl Progress {
    fn add_mark(&mut self, mut survey: Survey) {
        survey.mark.absorb(&self.survey.mark);
        self.marks.pop_back_if(|earlier| earlier.last == survey.mark.last);
        if self.marks.len() == MAX_WAITING_MARKS {
            self.marks.pop_front();
        }
        self.marks.push_back(survey.mark.clone());
        self.survey = Arc::new(survey);
    }
}
