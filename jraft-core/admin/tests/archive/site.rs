//! A group, its clients' record, its archivers and their bucket, in virtual time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use jraft_archive::{
    Archive, Archiver, Catalog, Extracted, Goal, History, Source, StorePath, Subject, Time,
};
use jraft_core::env::{BoxFuture, Clock, MonoTime, SeededRng};
use jraft_core::{NodeOptions, RaftGroupService, Runtime};
use jraft_test_support::logs::Messages;
use jraft_tests::world::World;
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::apps::{self, Kind, Member, Numbers};
use super::store::Bucket;

pub(super) const GROUP: &str = "numbers";
pub(super) const DAY: Duration = Duration::from_secs(86_400);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// The world's clock, with a wall clock that can be set ahead.
struct ShiftedClock(Arc<dyn Clock>, Shift);

#[derive(Clone, Default)]
pub(super) struct Shift(Arc<AtomicU64>);

impl Shift {
    pub(super) fn set(&self, shift: Duration) {
        self.0.store(shift.as_secs(), Ordering::Relaxed);
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> MonoTime {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        self.0.wall() + Duration::from_secs(self.1.0.load(Ordering::Relaxed))
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(deadline)
    }
}

/// The write of one number, which is its position in the record.
struct Write {
    begun_at: Time,
    acknowledged_at: Option<Time>,
}

/// An archiver, which is killed when this is dropped.
pub(super) struct Running {
    pub(super) work_dir: PathBuf,
    stop: oneshot::Sender<()>,
    _kill: oneshot::Sender<()>,
    result: oneshot::Receiver<jraft_archive::Result<()>>,
}

pub(super) struct Site {
    pub(super) kind: Kind,
    pub(super) options: NodeOptions,
    pub(super) addresses: Vec<String>,
    pub(super) members: Vec<Option<(Member, Runtime)>>,
    pub(super) bucket: Arc<Bucket>,
    pub(super) log: Messages,
    pub(super) members_clock: Shift,
    pub(super) archivers_clock: Shift,
    /// The size of the text of each write.
    pub(super) padding: usize,
    record: Vec<Write>,
    next_name: AtomicU64,
    pub(super) world: World,
    dir: TempDir,
}

impl Site {
    /// Creates a site whose members are not started yet.
    pub(super) fn stopped(kind: Kind, size: usize) -> Self {
        let world = World::with_virtual_time();
        Self {
            kind,
            options: NodeOptions::default(),
            addresses: world.addresses::<3>()[..size].to_vec(),
            members: (0..size).map(|_| None).collect(),
            bucket: Arc::default(),
            log: Messages::default(),
            members_clock: Shift::default(),
            archivers_clock: Shift::default(),
            padding: 0,
            record: Vec::new(),
            next_name: AtomicU64::new(0),
            world,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Starts a group, and writes to it for a second.
    pub(super) fn new(kind: Kind, size: usize) -> Self {
        let mut site = Self::stopped(kind, size);
        site.start_all(/* backup */ None);
        site.write_for(1);
        site
    }

    pub(super) fn new_path(&self) -> PathBuf {
        self.dir.path().join(format!("new-{}", self.next_name.fetch_add(1, Ordering::Relaxed)))
    }

    pub(super) fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("member-{member}"))
    }

    pub(super) fn runtime(&self, shift: &Shift) -> Runtime {
        let mut env = self.world.env().clone();
        env.clock = Arc::new(ShiftedClock(env.clock, shift.clone()));
        env.rng = Arc::new(SeededRng::new(self.next_name.fetch_add(1, Ordering::Relaxed)));
        self.world.runtime().env(env).build().unwrap()
    }

    pub(super) fn start_node(
        &self,
        me: &str,
        peers: &str,
        dir: &Path,
        backup: Option<&Path>,
    ) -> (Member, Runtime) {
        let runtime = self.runtime(&self.members_clock);
        let builder = RaftGroupService::builder(GROUP, me).initial_conf(peers).data_dir(dir);
        let mut builder = builder.options(self.options.clone()).runtime(&runtime);
        if let Some(backup) = backup {
            builder = builder.recover_from(backup);
        }
        (self.world.block_on(apps::start(self.kind, builder)).unwrap(), runtime)
    }

    pub(super) fn start(&mut self, member: usize, backup: Option<&Path>) {
        let (me, peers) = (&self.addresses[member], self.addresses.join(","));
        self.members[member] = Some(self.start_node(me, &peers, &self.data_dir(member), backup));
    }

    pub(super) fn start_all(&mut self, backup: Option<&Path>) {
        (0..self.members.len()).for_each(|member| self.start(member, backup));
        self.leader();
    }

    pub(super) fn stop(&mut self, member: usize) {
        if let Some((member, _runtime)) = self.members[member].take() {
            self.world.block_on(member.shutdown);
        }
    }

    pub(super) fn stop_all(&mut self) {
        (0..self.members.len()).for_each(|member| self.stop(member));
    }

    pub(super) fn member(&self, member: usize) -> &Member {
        &self.members[member].as_ref().unwrap().0
    }

    pub(super) fn leader(&self) -> usize {
        let leads =
            |slot: &Option<(Member, _)>| slot.as_ref().is_some_and(|(own, _)| own.node.is_leader());
        self.world.until_some("there is a leader", || self.members.iter().position(leads))
    }

    /// Returns the time by the archivers' clock.
    pub(super) fn now(&self) -> Time {
        let shift = self.archivers_clock.0.load(Ordering::Relaxed);
        Time::now(self.world.env()).plus(Duration::from_secs(shift))
    }

    pub(super) fn wait(&self, seconds: u64) {
        self.world.wait(Duration::from_secs(seconds));
    }

    /// Writes one number after the other. Returns how many of the writes have failed.
    pub(super) fn write_for(&mut self, seconds: u64) -> usize {
        let end = self.world.now() + Duration::from_secs(seconds);
        let mut failures = 0;
        while self.world.now() < end {
            let (leader, begun_at) = (self.leader(), self.now());
            let add =
                (self.member(leader).add)((self.record.len() as u32, "x".repeat(self.padding)));
            let acknowledged_at = self.world.block_on(add).then(|| self.now());
            failures += usize::from(acknowledged_at.is_none());
            self.record.push(Write { begun_at, acknowledged_at });
            self.world.wait(WRITE_INTERVAL);
        }
        failures
    }

    pub(super) fn numbers(&self) -> Numbers {
        self.world.block_on((self.member(self.leader()).read)())
    }

    pub(super) fn root(&self) -> StorePath {
        StorePath::new(Arc::clone(&self.bucket) as _, "archive", "s3://bucket/archive").unwrap()
    }

    pub(super) fn start_archiver(&self, keep: Duration) -> Running {
        let runtime = self.runtime(&self.archivers_clock);
        let subject = Subject::Group(GROUP.parse().unwrap());
        let archive = self.world.block_on(Archive::open_or_create(&runtime, self.root(), &subject));
        let group = subject.group().cloned();
        let work_dir = self.new_path();
        let archiver = Archiver {
            archive: archive.unwrap(),
            source: Source::new(&runtime, self.addresses[0].parse().unwrap(), group),
            keep,
            work_dir: work_dir.clone(),
            log: self.log.logger(),
        };
        let ((stop, stopped), (_kill, killed)) = (oneshot::channel(), oneshot::channel());
        let (finished, result) = oneshot::channel();
        self.world.env().spawn_on_loop("archiver", async move {
            tokio::select! {
                biased;
                _ = killed => {}
                result = archiver.run(async { _ = stopped.await }) => drop(finished.send(result)),
            }
        });
        Running { work_dir, stop, _kill, result }
    }

    /// Gives the archiver the time for a base, and stops it.
    pub(super) fn stop_archiver(&self, archiver: Running) {
        self.wait(2);
        self.terminate(archiver);
    }

    /// Stops the archiver as SIGTERM does.
    pub(super) fn terminate(&self, archiver: Running) {
        archiver.stop.send(()).unwrap();
        self.world.block_on(archiver.result).unwrap().unwrap();
    }

    pub(super) fn archive(&self) -> Archive {
        self.world
            .block_on(Archive::open(&self.runtime(&self.archivers_clock), self.root()))
            .unwrap()
    }

    pub(super) fn catalog(&self) -> Catalog {
        self.world.block_on(self.archive().catalog()).unwrap()
    }

    pub(super) fn extract(
        &self,
        goal: Goal,
        history: Option<History>,
    ) -> Result<(Extracted, PathBuf), String> {
        let (archive, dir) = (self.archive(), self.new_path());
        let extract = archive.extract(self.catalog(), goal, history, &dir, &|_, _| {});
        let result = self.world.block_on(extract).map_err(|error| error.to_string());
        let verify = jraft_core::backup::verify;
        let verified =
            self.world.block_on(verify(&self.runtime(&Shift::default()), &dir, Arc::new(|_| {})));
        assert_eq!(verified.is_ok(), result.is_ok(), "{verified:?} {result:?}");
        result.map(|extracted| (extracted, dir))
    }

    /// Starts a new group from `backup`, and returns its numbers.
    pub(super) fn restore(&self, backup: &Path) -> Numbers {
        let ([me], dir) = (self.world.addresses(), self.new_path());
        let (member, _runtime) = self.start_node(&me, &me, &dir, Some(backup));
        self.world.until("it leads", || member.node.is_leader());
        let numbers = self.world.block_on((member.read)());
        self.world.block_on(member.shutdown);
        std::fs::remove_dir_all(dir).unwrap();
        numbers
    }

    /// Restores `goal`, and compares the result with the clients' record.
    #[track_caller]
    pub(super) fn check(&self, goal: Goal) -> Extracted {
        let (extracted, dir) = self.extract(goal, /* history */ None).unwrap();
        let numbers = self.restore(&dir);
        for (number, write) in (0..).zip(&self.record) {
            let is_required =
                write.acknowledged_at.is_some_and(|at| Some(at) < extracted.has_until);
            let is_allowed = write.begun_at < extracted.lacks_from;
            let is_right = if numbers.contains(&number) { is_allowed } else { !is_required };
            assert!(is_right, "{number} is wrong in {extracted:?}: {numbers:?}");
        }
        if let Goal::Until(time) = goal {
            assert!(extracted.lacks_from <= time, "{extracted:?} is after {time}");
        }
        extracted
    }

    /// Checks that the end of the newest history has exactly the state of the group.
    #[track_caller]
    pub(super) fn check_end(&self) -> Extracted {
        let mut histories: Vec<_> =
            self.catalog().periods().iter().map(|own| own.history).collect();
        histories.dedup();
        // With only one, the extraction must find it by itself.
        let history = histories.pop().filter(|_| !histories.is_empty());
        let (extracted, dir) = self.extract(Goal::End, history).unwrap();
        assert_eq!(self.restore(&dir), self.numbers());
        extracted
    }

    #[track_caller]
    pub(super) fn check_refused(&self, goal: Goal, expected: &[&str]) {
        let error = self.extract(goal, /* history */ None).unwrap_err();
        assert!(expected.iter().all(|part| error.contains(part)), "{expected:?}: {error}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop_all();
        }
    }
}
