//! Captures running groups at one instant, and downloads them from their leaders.
//!
//! `jraft_consensus::admission::hold` explains why there is such an instant, and
//! `service::admin::backup` is the other end.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use jraft_consensus::NodeReport;
use jraft_consensus::admission::hold::MAX_HOLD_TIME;
use jraft_consensus::snapshot::send::MAX_INTERRUPTION;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::snapshot::SnapshotTable;
use jraft_spi::{Configuration, Endpoint, GroupId, NodeOptions, RaftError, Status};

use super::target::Part;
use super::{BackupError, BackupKind, Description, Target};
use crate::admin::CliService;
use crate::service::UserClient;
use crate::service::admin::backup::{
    BACKUP_RPC, BackupRequest, BackupStep, CHUNK_BYTES, MAX_STREAMS, Replica,
};
use crate::service::admin::codec::encode;
use crate::service::admin::{REQUEST_TIMEOUT, rpc_status};
use crate::service::backup_dir::BackupWriter;
use crate::status::inventory::Inventory;
use crate::worker::snapshot::frames::{Frame, FrameDecoder, corrupt};

/// The longest hold of the first attempt. One slow group makes all others wait for this long, so
/// only later attempts get more time.
const FIRST_HOLD_TIME: Duration = Duration::from_millis(250);
/// How long the capture is repeated, which covers an election or the start of a process.
const CAPTURE_RETRY_TIME: Duration = Duration::from_secs(20);
/// For how long the capture is repeated without a warning. A busy group needs a few attempts.
const SILENT_RETRY_TIME: Duration = Duration::from_secs(2);
/// How often the whole backup starts again because a leader's process has stopped.
const MAX_RESTARTS: u32 = 3;
const CHUNKS_IN_FLIGHT: u64 = 4;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const CHUNK_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The process from which each group is downloaded, and its replica there.
pub type Sources = BTreeMap<GroupId, (Endpoint, Replica)>;

type FindSources<'a> = dyn Fn() -> BoxFuture<'a, Result<Sources, Status>> + Sync + 'a;

/// The result of a download of several groups.
#[derive(Debug)]
pub struct Downloaded {
    /// The table of each part.
    pub tables: Vec<SnapshotTable>,
    /// When and how they were captured. It lacks the application version.
    pub description: Description,
}

/// Returns the process of the replica with the newest log, among those that can export their state.
pub fn newest_copy<'a>(replicas: impl Iterator<Item = &'a NodeReport>) -> Option<&'a Endpoint> {
    let can_export = |replica: &&NodeReport| {
        let is_ahead = replica.database_ahead_of_log.is_some();
        let has_log = replica.status.last_log.index.0 > 0;
        has_log && !replica.lost_database && !is_ahead && replica.status.halted.is_none()
    };
    let newest = replicas.filter(can_export).max_by_key(|replica| replica.status.last_log)?;
    Some(newest.status.id.endpoint())
}

impl Target {
    /// Downloads one group, with every write that was acknowledged before the call. `members` lists
    /// some or all of its members.
    ///
    /// The commands of an `App` or a `StoredApp` wait while the leader captures its state: normally
    /// for milliseconds, and at most for two seconds per attempt.
    ///
    /// # Errors
    /// Returns [`BackupError::Remote`] if the group cannot be captured for 20 s (or 20 election
    /// timeouts, if that is longer), if the transfer fails four times, or if the leader needs the
    /// disk space that the backup holds (`ENOSPC`).
    /// Returns [`BackupError::Local`] if a write to the directory fails, or hangs for a minute.
    /// With TLS, the runtime needs an administrator's certificate.
    ///
    /// # Cancel safety
    /// If the future is dropped, the leader releases the state after 30 s.
    pub async fn download_group(
        &self,
        group: &GroupId,
        members: &Configuration,
    ) -> Result<SnapshotTable, BackupError> {
        let find_source =
            || async move { Ok([(group.clone(), self.find_source(group, members).await?)].into()) };
        let parts = [Part { group: group.clone(), subdir: None }];
        let election_timeout_ms =
            CliService::new(&self.runtime).election_timeout_ms(group, members).await;
        let Downloaded { mut tables, description } =
            self.download(&parts, election_timeout_ms, find_source).await?;
        self.store_description(description).await?;
        Ok(tables.remove(0))
    }

    async fn find_source(
        &self,
        group: &GroupId,
        members: &Configuration,
    ) -> Result<(Endpoint, Replica), Status> {
        let cli = CliService::new(&self.runtime);
        let error = match cli.get_leader(group, members).await {
            Ok(leader) => return Ok((leader.endpoint().clone(), Replica::Leader)),
            Err(error) => Status::from(error),
        };
        if self.needs_quorum {
            let advice = "`--without-quorum` takes the newest running copy instead";
            return Err(Status::from_wire(error.code(), format!("{}. {advice}", error.message())));
        }
        let inventory = Inventory::new(Some(group.clone()));
        let inventory = cli.discover(inventory, members.peers(), REQUEST_TIMEOUT).await;
        let replicas = inventory.groups.values().flat_map(|group| group.nodes.values());
        let process = newest_copy(replicas).ok_or(error)?;
        Ok((process.clone(), Replica::WithoutQuorum))
    }

    /// Downloads groups as of one instant during the call.
    ///
    /// Their commands wait while the leaders capture the states: normally for milliseconds, and at
    /// most for two seconds per attempt. `find_sources` is called before each attempt. A group that
    /// runs a `StateMachine` does not wait, and is saved at an instant of its own.
    ///
    /// # Errors
    /// Fails like [`download_group`](Self::download_group).
    pub(crate) async fn download<F: Future<Output = Result<Sources, Status>> + Send>(
        &self,
        parts: &[Part],
        election_timeout_ms: u64,
        find_sources: impl Fn() -> F + Sync,
    ) -> Result<Downloaded, BackupError> {
        let retry_time = NodeOptions::scale_wait(CAPTURE_RETRY_TIME, election_timeout_ms);
        self.download_boxed(parts, retry_time, &|| Box::pin(find_sources())).await
    }

    async fn add_versions(
        &self,
        mut description: Description,
        parts: &[Part],
    ) -> Result<Description, BackupError> {
        let dirs: Vec<_> = parts.iter().map(|part| self.dir_of(part)).collect();
        self.run_step(move |disk, _| {
            dirs.iter().try_for_each(|dir| description.add_versions(disk, dir))?;
            Ok(description)
        })
        .await
    }

    #[inline(never)]
    fn download_boxed<'a>(
        &'a self,
        parts: &'a [Part],
        retry_time: Duration,
        find_sources: &'a FindSources<'a>,
    ) -> BoxFuture<'a, Result<Downloaded, BackupError>> {
        Box::pin(async move {
            let mut restarts = 0;
            loop {
                let attempt = self
                    .capture(parts, retry_time, find_sources, restarts)
                    .await
                    .map_err(BackupError::Remote)?;
                let description = attempt.describe(parts);
                let result = tokio::select! {
                    biased;
                    result = self.download_parts(&attempt, parts) => result,
                    never = attempt.renew_forever() => never,
                };
                attempt.close().await;
                let error = match result {
                    Ok(tables) => {
                        let description = self.add_versions(description, parts).await?;
                        return Ok(Downloaded { tables, description });
                    }
                    // Deleting the files would hang too. The next backup does that.
                    Err(BackupError::Local(error)) if error.kind() == io::ErrorKind::TimedOut => {
                        return Err(error.into());
                    }
                    Err(error) => error,
                };

                // An incomplete backup only takes space.
                self.clear().await?;
                let may_pass = matches!(&error, BackupError::Remote(error) if !is_permanent(error));
                if !may_pass || restarts == MAX_RESTARTS {
                    return Err(error);
                }
                slog::warn!(attempt.env.log, "starting the backup again"; "error" => %error);
                restarts += 1;
            }
        })
    }

    /// Repeats attempts until one has captured all parts at one instant.
    async fn capture(
        &self,
        parts: &[Part],
        retry_time: Duration,
        find_sources: &FindSources<'_>,
        restarts: u32,
    ) -> Result<Attempt, Status> {
        let env = self.runtime.env();
        let deadline = env.clock.now() + retry_time;
        let mut warn_at = Some(env.clock.now() + SILENT_RETRY_TIME);
        let mut hold_time = FIRST_HOLD_TIME;
        loop {
            let attempt =
                find_sources().await.and_then(|sources| Attempt::new(self, parts, sources));
            let error = match attempt {
                Ok(attempt) => {
                    let Err(error) = attempt.hold_and_confirm(hold_time, restarts).await else {
                        return Ok(attempt);
                    };
                    attempt.close().await;
                    hold_time = (2 * hold_time).min(MAX_HOLD_TIME);
                    error
                }
                Err(error) => error,
            };
            if is_permanent(&error) || env.clock.now() >= deadline {
                return Err(error);
            }
            if warn_at.take_if(|time| env.clock.now() >= *time).is_some() {
                slog::warn!(env.log, "the backup cannot start yet; retrying";
                    "error" => error.message());
            }
            // The groups serve for most of the time, even if every attempt fails.
            env.sleep(2 * hold_time).await;
        }
    }

    async fn download_parts(
        &self,
        attempt: &Attempt,
        parts: &[Part],
    ) -> Result<Vec<SnapshotTable>, BackupError> {
        let mut waiting = parts.iter().enumerate();
        let mut running = FuturesUnordered::new();
        let mut tables = Ok(BTreeMap::new());
        loop {
            // After an error, the running downloads are not dropped, because their writes on worker
            // threads could overlap with the next attempt.
            while tables.is_ok()
                && running.len() < MAX_STREAMS
                && let Some((position, part)) = waiting.next()
            {
                running.push(async move { (position, self.download_part(attempt, part).await) });
            }
            match (running.next().await, &mut tables) {
                (None, _) => return tables.map(|tables| tables.into_values().collect()),
                (Some((position, Ok(table))), Ok(tables)) => drop(tables.insert(position, table)),
                (Some((_, Err(error))), Ok(_)) => {
                    tables = Err(error);
                    attempt.close().await;
                }
                // A volume that hangs explains why the sessions have ended.
                (Some((_, Err(error @ BackupError::Local(_)))), Err(_)) => tables = Err(error),
                (Some(_), Err(_)) => {}
            }
        }
    }

    async fn download_part(
        &self,
        attempt: &Attempt,
        part: &Part,
    ) -> Result<SnapshotTable, BackupError> {
        let group = &part.group;
        let read = |chunk: u64| attempt.read(group, chunk * CHUNK_BYTES);
        let mut in_flight: FuturesOrdered<_> = (0..CHUNKS_IN_FLIGHT).map(read).collect();
        let mut next_chunk = CHUNKS_IN_FLIGHT;
        let mut decoder = FrameDecoder::default();
        let mut writer = Box::new(self.writer(part));
        loop {
            let chunk = in_flight.next().await.expect("each chunk is replaced by a later one");
            let chunk = chunk.map_err(BackupError::Remote)?;
            in_flight.push_back(read(next_chunk));
            next_chunk += 1;

            let frames = if chunk.is_empty() {
                Err(corrupt("it is incomplete"))
            } else {
                decoder.decode(&chunk)
            };
            let frames = frames.map_err(|error| {
                BackupError::Remote(Status::new(RaftError::EIO, format!("{group}: {error}")))
            })?;
            let name = part.recorded_name();
            let (table, returned) = self
                .run_step(move |_, _| Ok((write_frames(&mut writer, frames, name)?, writer)))
                .await?;
            writer = returned;
            (self.on_bytes)(chunk.len() as u64);
            if let Some(table) = table {
                // If this fails, the end of the session releases the group.
                drop(attempt.call_with_retries(group, BackupStep::Finish(group.clone())).await);
                return Ok(table);
            }
        }
    }
}

/// Returns the table once the snapshot is complete.
fn write_frames(
    writer: &mut BackupWriter,
    frames: Vec<Frame>,
    group: Option<GroupId>,
) -> io::Result<Option<SnapshotTable>> {
    for frame in frames {
        match frame {
            Frame::File(name) => writer.start_file(&name)?,
            Frame::Data(data) => writer.write_all(&data)?,
            Frame::End(table) => {
                writer.copy_file_meta(&table)?;
                return writer.finish(table.last, group).map(Some);
            }
        }
    }
    Ok(None)
}

fn is_permanent(error: &Status) -> bool {
    use RaftError::{EACCES, EINVAL, ENOSPC, EPERM, ESTATEMACHINE};
    [EACCES, EPERM, EINVAL, ENOSPC, ESTATEMACHINE].into_iter().any(|code| error.is(code))
}

/// One attempt at a backup, which has a session on the process of each leader.
struct Attempt {
    id: u64,
    env: Env,
    client: UserClient,
    sources: Sources,
    groups_by_process: BTreeMap<Endpoint, Vec<(GroupId, Replica)>>,
}

impl Attempt {
    fn new(target: &Target, parts: &[Part], sources: Sources) -> Result<Self, Status> {
        let mut groups_by_process = BTreeMap::<_, Vec<_>>::new();
        for Part { group, .. } in parts {
            let no_leader = || Status::new(RaftError::EAGAIN, format!("{group} has no leader"));
            let (process, replica) = sources.get(group).ok_or_else(no_leader)?;
            groups_by_process.entry(process.clone()).or_default().push((group.clone(), *replica));
        }
        let env = target.runtime.env();
        let purpose = format!(
            "backup to {} at {}",
            target.staging_dir().display(),
            env.clock.now().as_nanos()
        );
        let id = env.rng.stream(&purpose)();
        let client = target.runtime.user_client();
        Ok(Self { id, env, client, sources, groups_by_process })
    }

    /// Describes the capture, which has just succeeded.
    fn describe(&self, parts: &[Part]) -> Description {
        let mut description = Description::new(BackupKind::OneInstant, &self.env);
        for part in parts {
            if let (_, Replica::WithoutQuorum) = self.sources[&part.group] {
                description.kind = BackupKind::WithoutQuorum;
                description.without_quorum.push(part.label());
            }
        }
        description
    }

    async fn hold_and_confirm(&self, time: Duration, restarts: u32) -> Result<(), Status> {
        let mut holds = Vec::new();
        for (process, groups) in &self.groups_by_process {
            let step = BackupStep::Hold { groups: groups.clone(), time, restarts };
            holds.push(self.call(process, step, REQUEST_TIMEOUT));
        }
        try_join_all(holds).await?;
        self.call_all(&BackupStep::Confirm, REQUEST_TIMEOUT).await
    }

    async fn renew_forever(&self) -> ! {
        let mut has_contact = true;
        loop {
            self.env.sleep(RENEWAL_INTERVAL).await;
            // A session that has ended fails the next read.
            let result = self.call_all(&BackupStep::Renew, RENEWAL_INTERVAL).await;
            if has_contact && let Err(error) = &result {
                slog::warn!(self.env.log, "the source of the backup does not respond; waiting for \
                    it before starting again"; "wait_s" => MAX_INTERRUPTION.as_secs(),
                    "error" => error.message());
            }
            has_contact = result.is_ok();
        }
    }

    /// Ends the sessions. One that does not receive this times out.
    async fn close(&self) {
        drop(self.call_all(&BackupStep::Close, Duration::from_secs(1)).await);
    }

    async fn read(&self, group: &GroupId, offset: u64) -> Result<Bytes, Status> {
        self.call_with_retries(group, BackupStep::Read { group: group.clone(), offset }).await
    }

    async fn call_with_retries(&self, group: &GroupId, step: BackupStep) -> Result<Bytes, Status> {
        let (process, _) = &self.sources[group];
        let mut contact_at = self.env.clock.now();
        loop {
            match self.call(process, step.clone(), CHUNK_TIMEOUT).await {
                // The leader has waited for its state machine, which is still capturing the state.
                Err(error) if error.is(RaftError::EAGAIN) => contact_at = self.env.clock.now(),
                // That code only means that this stream has ended. The message has the cause.
                Err(error) if error.is(RaftError::ENOENT) => {
                    return Err(Status::new(RaftError::EIO, error.message().to_owned()));
                }
                Err(error) if is_permanent(&error) => return Err(error),
                Err(_) if self.env.clock.now().since(contact_at) < MAX_INTERRUPTION => {
                    self.env.sleep(CHUNK_RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    async fn call_all(&self, step: &BackupStep, timeout: Duration) -> Result<(), Status> {
        let processes = self.groups_by_process.keys();
        let calls: Vec<_> =
            processes.map(|process| self.call(process, step.clone(), timeout)).collect();
        join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
    }

    async fn call(
        &self,
        process: &Endpoint,
        step: BackupStep,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let request = encode(BACKUP_RPC, &BackupRequest { id: self.id, step })?;
        let response = self.client.invoke(process, request, timeout).await.map_err(rpc_status);
        let name_process = |error: Status| {
            Status::from_wire(error.code(), format!("{process}: {}", error.message()))
        };
        response.map(|response| response.body).map_err(name_process)
    }
}
