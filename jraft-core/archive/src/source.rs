//! Takes marks, entries and bases from a running group or cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_cluster::admin::{Admin, shard_dir};
use jraft_core::admin::CliService;
use jraft_core::backup::{self, Target};
use jraft_core::internal::archive::{
    Anchor, Application, ArchiveClient, Batch, EntriesRequest, FetchError, GroupMark, MarkRequest,
};
use jraft_core::internal::health::list;
use jraft_core::members::Endpoint;
use jraft_core::snapshot::SnapshotTable;
use jraft_core::{Configuration, GroupId, LogId, PeerId, RaftError, Runtime, Status};

use crate::error::{Error, Result};
use crate::segment::Mark;
use crate::time::Time;

/// The longest time for which a mark holds back the commands of a cluster.
const HOLD_TIME: Duration = Duration::from_millis(100);

/// The leader of each shard.
type Leaders = Vec<(GroupId, Endpoint)>;

/// A running group or cluster.
#[derive(Debug)]
pub struct Source {
    runtime: Runtime,
    client: ArchiveClient,
    seeds: Configuration,
    /// `None` for a cluster.
    group: Option<GroupId>,
}

/// A mark, and what the leaders have reported with it.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) mark: Mark,
    shards: Vec<(GroupId, GroupMark)>,
}

impl Survey {
    pub(crate) fn histories(&self) -> Vec<u64> {
        self.reports().map(|report| report.history).collect()
    }

    /// Returns whether its mark has needed a hold.
    pub(crate) const fn has_several_shards(&self) -> bool {
        self.shards.len() > 1
    }

    pub(crate) fn application(&self) -> &Application {
        &self.shards[0].1.application
    }

    /// Returns a hash of the versions whose change calls for a new base.
    pub(crate) fn versions(&self) -> u32 {
        let engines = self.reports().filter_map(|report| match &report.application {
            Application::Stored { engine } => engine.as_deref(),
            _ => None,
        });
        let app_version = self.reports().map(|report| report.app_version).max().unwrap_or_default();
        crc32fast::hash(format!("{app_version} {}", engines.max().unwrap_or_default()).as_bytes())
    }

    /// Returns the time of the mark by the slowest clock, among the archiver and the leaders.
    pub(crate) fn earliest_time(&self) -> Time {
        self.reports().map(|report| Time(report.wall_ms)).fold(self.mark.until(), Time::min)
    }

    fn leaders(&self) -> Leaders {
        let shards = self.shards.iter();
        shards.map(|(group, report)| (group.clone(), report.leader.endpoint().clone())).collect()
    }

    fn voters(&self) -> Configuration {
        let voters = self.reports().flat_map(|report| report.members.peers());
        Configuration::new(Vec::from_iter(BTreeSet::from_iter(voters.cloned())), Vec::new())
    }

    fn reports(&self) -> impl Iterator<Item = &GroupMark> {
        self.shards.iter().map(|(_, report)| report)
    }
}

impl Source {
    /// Refers to `group`, or with `None` to a cluster. `seeds` are some or all of its members.
    pub fn new(runtime: &Runtime, seeds: Configuration, group: Option<GroupId>) -> Self {
        Self { runtime: runtime.clone(), client: ArchiveClient::new(runtime), seeds, group }
    }

    /// Finds the leaders through the voters of `earlier`, or else through the seeds, and takes a
    /// mark. `hold_id` must be new.
    pub(crate) async fn discover(
        &self,
        earlier: Option<&Survey>,
        hold_id: u64,
        archive_age: Duration,
    ) -> Result<Survey> {
        let survey_seeds =
            async || self.survey(self.find_leaders(&self.seeds).await?, hold_id, archive_age).await;
        let Some(earlier) = earlier else { return survey_seeds().await };
        let error = match self.find_leaders(&earlier.voters()).await {
            Ok(leaders) => return self.survey(leaders, hold_id, archive_age).await,
            Err(error) => error,
        };
        // The address of a former member may be reused, as for the rehearsal of a restore.
        match survey_seeds().await {
            Ok(survey) if survey.histories() == earlier.histories() => Ok(survey),
            Ok(_) => Err(Error::Invalid(format!(
                "{error}. The leader of {} has another history: if it has replaced the archived \
                 members, restart the archiver",
                self.seeds
            ))),
            Err(_) => Err(error),
        }
    }

    /// Takes a mark from the leaders of `earlier`.
    pub(crate) async fn survey_again(
        &self,
        earlier: &Survey,
        hold_id: u64,
        archive_age: Duration,
    ) -> Result<Survey> {
        self.survey(earlier.leaders(), hold_id, archive_age).await
    }

    async fn find_leaders(&self, members: &Configuration) -> Result<Leaders> {
        let Some(group) = &self.group else {
            return Ok(self.cluster(members)?.shard_leaders().await?);
        };
        let leader = CliService::new(&self.runtime).get_leader(group, members).await;
        Ok(vec![(group.clone(), leader.map_err(Status::from)?.endpoint().clone())])
    }

    /// A handle stays with the first cluster that it reaches, which a restore may have replaced.
    fn cluster(&self, members: &Configuration) -> Result<Admin> {
        Ok(Admin::new(&self.runtime, &list(members.peers().iter().map(PeerId::endpoint)))?)
    }

    async fn survey(
        &self,
        leaders: Leaders,
        hold_id: u64,
        archive_age: Duration,
    ) -> Result<Survey> {
        let mut processes = BTreeMap::<_, Vec<_>>::new();
        for (group, process) in &leaders {
            processes.entry(process.clone()).or_default().push(group.clone());
        }
        let hold = (leaders.len() > 1).then_some((hold_id, HOLD_TIME));
        let env = self.runtime.env();
        let has_until = Time::now(&env);
        let mut reports = self.mark_all(&processes, hold, archive_age).await?;
        let lacks_from = Time::now(&env).plus(Duration::from_millis(1));

        let mut take =
            |(group, _): (GroupId, _)| reports.remove_entry(&group).expect("it was asked");
        let shards: Vec<_> = leaders.into_iter().map(&mut take).collect();
        if let Some((group, _)) = shards.iter().find(|(_, report)| report.history == 0) {
            return Err(Error::Invalid(format!(
                "{group} has no history ID, so a restore could not tell its entries from those of \
                 another group. It was created by SOFAJRaft, or without a data directory. Restoring \
                 it from a backup gives it one"
            )));
        }
        let last = shards.iter().map(|(_, report)| report.last).collect();
        Ok(Survey { mark: Mark { last, has_until, lacks_from }, shards })
    }

    /// `jraft_consensus::admission::hold` explains why marks with a hold are one instant.
    async fn mark_all(
        &self,
        processes: &BTreeMap<Endpoint, Vec<GroupId>>,
        hold: Option<(u64, Duration)>,
        archive_age: Duration,
    ) -> Result<BTreeMap<GroupId, GroupMark>> {
        let mut requests = Vec::new();
        for (process, groups) in processes {
            let request = MarkRequest { groups: groups.clone(), hold, archive_age };
            requests.push(self.client.mark(process, request));
        }
        let responses = join_all(requests).await;
        let marks = processes.values().zip(&responses);
        let marks = marks.flat_map(|(groups, marks)| groups.iter().zip(marks.iter().flatten()));
        let marks: BTreeMap<_, _> =
            marks.map(|(group, mark)| (group.clone(), mark.clone())).collect();

        // The holds also end after a failure, so that no command waits for their expiry.
        let mut releases = Vec::new();
        for ((process, groups), (id, _)) in processes.iter().zip(hold.iter().cycle()) {
            let term = |group| marks.get(group).map(|mark| mark.last.term).unwrap_or_default();
            let terms = groups.iter().map(|group| (group.clone(), term(group))).collect();
            releases.push(self.client.release(process, *id, terms));
        }
        let released = join_all(releases).await;
        let results = responses.into_iter().map(|response| response.map(drop)).chain(released);
        results.collect::<std::result::Result<(), _>>().map_err(explain_failed_mark)?;
        Ok(marks)
    }

    /// Returns the next entries of `shard`, from the leader in `survey` or any other member.
    ///
    /// A repaired follower has no log, and one follower can return to an old disk. Only the leader
    /// therefore decides that entries are compacted, or that the group has diverged.
    pub(crate) async fn fetch(
        &self,
        survey: &Survey,
        shard: usize,
        (after, last): (Anchor, LogId),
        timeout: Duration,
    ) -> std::result::Result<Batch, FetchError> {
        let (group, GroupMark { history, leader, members, .. }) = &survey.shards[shard];
        let ask = |member: &PeerId| {
            let group = group.clone();
            let member = member.clone();
            let request = EntriesRequest { group, member, history: *history, after, last };
            self.client.entries(request, timeout)
        };
        let error = match ask(leader).await {
            Err(error @ (FetchError::Compacted | FetchError::Failed(_))) => error,
            result => return result,
        };
        let members = [members.peers(), members.learners()].concat();
        for member in members.iter().filter(|member| *member != leader) {
            if let Ok(batch) = ask(member).await {
                return Ok(batch);
            }
        }
        Err(error)
    }

    /// Saves a backup in `dir`, from the members in `survey`. Returns the table of each shard.
    pub(crate) async fn back_up(&self, survey: &Survey, dir: &Path) -> Result<Vec<SnapshotTable>> {
        let Some(group) = &self.group else {
            let info = self.cluster(&survey.voters())?.backup(dir).await?;
            let mut tables = Vec::new();
            for shard in 0..info.shards {
                tables.push(backup::read_table(&self.runtime, dir.join(shard_dir(shard))).await?);
            }
            return Ok(tables);
        };
        let target = Target::create(&self.runtime, dir).await?;
        let table = target.download_group(group, &survey.voters()).await?;
        target.complete().await?;
        Ok(vec![table])
    }
}

fn explain_failed_mark(error: Status) -> Error {
    if !error.is(RaftError::ENOENT) {
        return Error::Remote(error);
    }
    let advice = "The leader runs SOFAJRaft, or a build of jraft without archives";
    Error::Remote(Status::new(RaftError::ENOENT, format!("{}. {advice}", error.message())))
}
