//! The handle for all operations, and how they wait.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::Runtime;
use jraft_core::backup::OnBytes;
use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;

use super::status::{self, ClusterStatus, Monitor};
use super::survey::Survey;
use crate::client::Router;
use crate::directory::{Directory, parse_addresses};
use crate::error::{Error, Result, ensure, list};
use crate::placement::{Change, Group, Placement, PlacementApp, Version};
use crate::protocol::{Install, Report, call};
use crate::sync::timeout;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a step is repeated, which covers an election or the start of a machine.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(20);
/// How long a finished operation waits for the machines to learn of it. One may hang.
const PROPAGATION_TIME: Duration = Duration::from_secs(3);

/// The operations of `jraft-admin cluster`. With TLS, they need an administrator's certificate.
///
/// If the future of an operation is dropped, the cluster is left in a valid state, and completes
/// what it has accepted.
///
/// Any operation can fail with [`Error::Unavailable`] if no machine responds, with
/// [`Error::AccessDenied`], and with [`Error::OtherCluster`] if the seeds belong to several
/// clusters. One that changes the cluster can also fail with [`Error::Incomplete`].
#[derive(Clone)]
pub struct Admin {
    pub(super) directory: Arc<Directory>,
    pub(super) placement_group: Arc<Router<PlacementApp>>,
    pub(super) timeout: Duration,
    on_progress: Arc<dyn Fn(Progress<'_>) + Send + Sync>,
}

/// The state of a long operation.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Progress<'a> {
    /// What is counted, such as "replicas moved".
    pub unit: &'a str,
    /// The count so far.
    pub done: usize,
    /// The count at the end. It is 0 for the bytes of a backup, whose size is not known in advance.
    pub total: usize,
    /// Whether these count bytes. `unit` is then a word such as "verified".
    pub is_bytes: bool,
    /// Why the operation may not advance, or `""`.
    pub problem: &'a str,
}

impl Admin {
    /// Creates a handle for the cluster at `seeds`, a comma-separated list of Raft addresses. One
    /// machine that is up is enough.
    ///
    /// # Errors
    /// Returns [`Error::InvalidInput`] if an address is invalid.
    pub fn new(runtime: &Runtime, seeds: &str) -> Result<Self> {
        Ok(Self::with_seeds(runtime, parse_addresses(seeds)?))
    }

    pub(crate) fn with_seeds(runtime: &Runtime, seeds: BTreeSet<Endpoint>) -> Self {
        let directory = Directory::new(runtime, seeds, None);
        let placement_group = Router::new(&directory, /* timeout */ None);
        Self {
            directory,
            placement_group,
            timeout: Duration::from_secs(86_400),
            on_progress: Arc::new(|_| {}),
        }
    }

    /// Sets how long to wait for replicas to move, before [`Error::Incomplete`]. Default: 24 hours.
    #[must_use = "this returns the modified handle"]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets a callback for the progress of long operations. It must not block.
    #[must_use = "this returns the modified handle"]
    pub fn on_progress(self, callback: impl Fn(Progress<'_>) + Send + Sync + 'static) -> Self {
        Self { on_progress: Arc::new(callback), ..self }
    }

    /// Returns the health of the cluster, and the state of all machines and groups. This needs no
    /// quorum, and also works before [`init`](Self::init).
    ///
    /// # Errors
    /// Fails if no machine responds.
    pub async fn status(&self) -> Result<ClusterStatus> {
        status::collect(&self.directory).await
    }

    /// Makes the status port of the runtime show this cluster, until the result is dropped.
    #[doc(hidden)]
    pub fn monitor(&self) -> impl Sized + use<> {
        Monitor::start(&self.directory, Box::new(Vec::new))
    }

    /// Moves all replicas off `machines`, and removes them from the cluster.
    ///
    /// A machine may be up or down. When it runs, it deletes its data and stops. The cluster
    /// completes the drain by itself, unless it is [cancelled](Self::cancel_drain).
    ///
    /// # Errors
    /// Returns [`Error::InvalidInput`] if a machine is unknown, if fewer machines than replicas
    /// would remain, or if those have no room for the replicas. Also fails if the placement group,
    /// or a shard of these machines, has no quorum, and if the drain is cancelled meanwhile.
    pub async fn drain(&self, machines: &[Endpoint]) -> Result<()> {
        self.drain_boxed(machines).await
    }

    #[inline(never)]
    fn drain_boxed<'a>(&'a self, machines: &'a [Endpoint]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let placement = self.directory.fetch().await?;
            let machines = &placement.spellings_of(machines);
            self.check_quorums_for_drain(&placement, machines)?;
            self.check_room_for_drain(&placement, machines)?;
            let version = self.change(Change::Drain(machines.iter().cloned().collect())).await?;
            let remaining = |survey: &Survey| count_replicas_to_move(&survey.placement, machines);
            self.wait(version, "replicas moved", self.timeout, remaining).await?;
            check_removed(&placement, &*self.directory.current()?, machines)
        })
    }

    /// Keeps `machines` in the cluster, although their drain has started. The replicas that are
    /// moving complete their moves, and the cluster then balances its shards again.
    ///
    /// # Errors
    /// Returns [`Error::InvalidInput`] if a machine is unknown or is not draining. Also
    /// fails if the placement group has no quorum.
    pub async fn cancel_drain(&self, machines: &[Endpoint]) -> Result<()> {
        self.cancel_drain_boxed(machines).await
    }

    #[inline(never)]
    fn cancel_drain_boxed<'a>(&'a self, machines: &'a [Endpoint]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let placement = self.directory.fetch().await?;
            let machines = &placement.spellings_of(machines);
            for machine in machines {
                ensure!(!placement.is_active(machine), InvalidInput, "{machine} is not draining");
            }
            self.change_and_wait(Change::CancelDrain(machines.iter().cloned().collect())).await
        })
    }

    /// A drain that has started is not refused again, so that its command can be repeated.
    fn check_room_for_drain(&self, placement: &Placement, machines: &[Endpoint]) -> Result<()> {
        let is_leaving =
            |machine: &&Endpoint| machines.contains(machine) && placement.is_active(machine);
        let leaving = placement.machines.keys().filter(is_leaving).count();
        let remaining = placement.count_active_machines() - leaving;
        // With too few machines, the change itself fails, and no space would help.
        if leaving == 0 || remaining < placement.settings.replicas {
            return Ok(());
        }
        let space = self.directory.availability().space;
        let Some(shortfall) = placement.shortfall(&space, machines) else { return Ok(()) };
        let message = format!(
            "draining {} would leave no room for {}: {shortfall}. First add a machine, enlarge a \
             disk, or delete data",
            list(machines),
            Group::abbreviate(&shortfall.groups)
        );
        Err(Error::InvalidInput(message.into()))
    }

    fn check_quorums_for_drain(&self, placement: &Placement, machines: &[Endpoint]) -> Result<()> {
        let is_affected = |host: &Endpoint| machines.contains(host) && placement.is_active(host);
        let mut groups = placement.groups_where(|assignment| assignment.hosts().any(is_affected));
        let outages = self.directory.outages();
        groups.retain(|group| outages.contains_key(group));
        ensure!(
            groups.is_empty(),
            Unavailable,
            "{} cannot move without a working leader: see `status`. If machines are lost for good, \
             use `cluster recover` instead",
            Group::abbreviate(&groups)
        );
        Ok(())
    }

    /// Sets [`Settings::replace_after`](crate::placement::Settings::replace_after).
    ///
    /// # Errors
    /// Fails if the placement group has no quorum.
    pub async fn set_replace_after(&self, time: Option<Duration>) -> Result<()> {
        self.change_and_wait(Change::ReplaceAfter(time)).await
    }

    /// Applies `change`, and waits until the machines have learned of it.
    #[inline(never)]
    fn change_and_wait(&self, change: Change) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let version = self.change(change).await?;
            self.wait(version, "changes", self.timeout, |_| 0).await
        })
    }

    async fn change(&self, change: Change) -> Result<Version> {
        self.placement_group.change(&*self.directory.fetch().await?, change).await
    }

    /// Starts a generation on all its machines.
    pub(super) async fn install(&self, placement: Placement) -> Result<()> {
        placement.validate()?;
        let placement = Arc::new(placement);
        let request = Install(Arc::clone(&placement));
        let runtime = &self.directory.runtime;

        let mut machines = placement.machines.keys();
        // Of two concurrent creations, only the one that the first machine accepts continues.
        let first =
            machines.next().ok_or_else(|| Error::InvalidInput("no machine remains".into()))?;
        call(runtime, first, &request).await.map_err(Error::into_incomplete)?;
        // One that misses this fetches the placement from another.
        join_all(machines.map(|machine| call(runtime, machine, &request)).collect::<Vec<_>>())
            .await;
        // The known placement may contradict a recovery, which the operator has now confirmed.
        self.directory.placement.set(Some(placement));
        Ok(())
    }

    /// Passes the progress to the callback, unless there is nothing to count.
    pub(super) fn report(&self, unit: &str, done: usize, total: usize, problem: &str) {
        if total > 0 {
            (self.on_progress)(Progress { unit, done, total, is_bytes: false, problem });
        }
    }

    /// Returns a function that adds up bytes, and passes their sum to the callback.
    pub(super) fn byte_counter(&self, unit: impl Into<String>, total: u64) -> OnBytes {
        let on_progress = Arc::clone(&self.on_progress);
        let unit = unit.into();
        let sum = AtomicU64::new(0);
        Arc::new(move |bytes| {
            let done = (sum.fetch_add(bytes, Ordering::Relaxed) + bytes) as usize;
            on_progress(Progress {
                unit: &unit,
                done,
                total: total as usize,
                is_bytes: true,
                problem: "",
            });
        })
    }

    /// Repeats `step` for [`RETRY_TIME`] after its first failure, unless a retry cannot succeed.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        step: impl Fn() -> F,
    ) -> Result<T> {
        let env = &self.directory.env;
        let mut first_failure_at = None;
        loop {
            let result = step().await;
            if matches!(result, Ok(_) | Err(Error::Exists | Error::AccessDenied(_))) {
                return result;
            }
            let now = env.clock.now();
            let retry_time = self.directory.scale_wait(RETRY_TIME).min(self.timeout);
            if now.since(*first_failure_at.get_or_insert(now)) >= retry_time {
                return result;
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all machines that are up have adopted `version`.
    async fn wait_for_copies(&self, version: Version) {
        let is_behind =
            |report: &Arc<Report>| report.version.is_some() && version.supersedes(report.version);
        while self.directory.reports().values().flatten().any(is_behind) {
            self.directory.env.sleep(POLL_INTERVAL / 2).await;
            self.directory.refresh().await;
        }
    }

    /// Waits until the placement has reached `version`, and `count_remaining` returns 0.
    pub(super) async fn wait(
        &self,
        version: Version,
        unit: &str,
        limit: Duration,
        count_remaining: impl Fn(&Survey) -> usize,
    ) -> Result<()> {
        let env = &self.directory.env;
        let deadline = env.clock.now() + limit.min(self.timeout);
        let mut total = 0;
        loop {
            let survey = Survey::take(&self.directory).await?;
            let current = survey.placement.version;
            let remaining = count_remaining(&survey);
            ensure!(
                current.generation <= version.generation,
                Incomplete,
                "the cluster was recovered meanwhile"
            );
            if remaining == 0 && !version.supersedes(Some(current)) {
                timeout(env, PROPAGATION_TIME, self.wait_for_copies(current)).await;
                return Ok(());
            }

            total = total.max(remaining);
            let done = total - remaining;
            let problems = ClusterStatus::new(&survey).overview.problems;
            let problems = problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            self.report(unit, done, total, &problems);
            if env.clock.now() >= deadline {
                let message = format!("only {done} of {total} {unit} so far. {problems}");
                return Err(Error::Incomplete(message.into()));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Admin({:?})", self.directory.addresses())
    }
}

/// Fails if one of `machines` was a member `before` its drain, and still is the same one `after`.
fn check_removed(before: &Placement, after: &Placement, machines: &[Endpoint]) -> Result<()> {
    for address in machines {
        let id_in =
            |placement: &Placement| placement.machines.get(address).map(|machine| machine.id);
        let has_stayed = id_in(after).is_some() && id_in(after) == id_in(before);
        ensure!(!has_stayed, Failed, "the drain of {address} was cancelled");
    }
    Ok(())
}

/// Returns the number of replicas that the drain of `machines` has yet to move.
fn count_replicas_to_move(placement: &Placement, machines: &[Endpoint]) -> usize {
    let hosts = placement.groups().flat_map(|(_, assignment)| assignment.hosts());
    // A machine that has joined again is not draining.
    hosts.filter(|host| machines.contains(host) && !placement.is_active(host)).count()
}
