//! Replaces the application of real processes under load. Each runs this test program.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{env, io, thread};

use jraft_core::admin::{CliService, HashCheck};
use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::task::Application;
use jraft_core::{AppHandle, RaftGroupService, Runtime, block_on};
use jraft_test_support::ports::ReservedPort;
use jraft_test_support::process::Process;
use tempfile::TempDir;

use crate::bank::{Bank, Command, InMemory, OldBank, total};
use crate::diverged_processes::run_flawed_member;
use crate::support::wait_until;

/// Makes a test run a member instead: the application, the address, the peers and the directory.
const MEMBER: &str = "JRAFT_TEST_MEMBER";

pub(crate) struct ApiOf<A>(PhantomData<A>);

impl<A: Application> Api for ApiOf<A> {
    type Command = A::Command;
    type Reply = A::Reply;
    type Query = ();
    type Answer = i64;
}

/// Serves until the parent process has ended.
pub(crate) fn serve<A: Application>(
    service: RaftGroupService<AppHandle<A>>,
    total: fn(&A::View) -> i64,
) -> ! {
    service.serve::<ApiOf<A>>(|_, _| true, move |state, ()| total(state)).unwrap();
    io::stdin().lines().count();
    process::exit(0)
}

fn run_member(arguments: &str) -> ! {
    let [app, me, peers, dir] = arguments.lines().collect::<Vec<_>>().try_into().unwrap();
    let builder = RaftGroupService::builder("bank", me).initial_conf(peers).data_dir(dir);
    let builder = builder.configure(|options| options.runtime.wal_segment_bytes = 1 << 20);
    match app {
        "flawed app" | "flawed sqlite" => run_flawed_member(builder, app, dir.as_ref()),
        "old" => serve(block_on(builder.start_stored(OldBank)).unwrap(), total),
        _ => serve(block_on(builder.start_stored(Bank::<2>)).unwrap(), total),
    }
}

pub(crate) struct Cluster {
    members: Vec<Option<Process>>,
    pub(crate) ports: Vec<ReservedPort>,
    pub(crate) runtime: Runtime,
    is_done: Arc<AtomicBool>,
    /// Each returns the replies to its deposits.
    clients: Vec<JoinHandle<Vec<i64>>>,
    dir: TempDir,
}

impl Cluster {
    pub(crate) fn start(app: &str, size: usize) -> Self {
        if let Ok(arguments) = env::var(MEMBER) {
            run_member(&arguments);
        }
        let mut cluster = Self {
            members: (0..size).map(|_| None).collect(),
            ports: (0..size).map(|_| ReservedPort::new()).collect(),
            runtime: Runtime::new().unwrap(),
            is_done: Arc::default(),
            clients: Vec::new(),
            dir: tempfile::tempdir().unwrap(),
        };
        cluster.restart(&Vec::from_iter(0..size), app);
        cluster
    }

    pub(crate) fn start_load(&mut self) {
        for id in 0..4 {
            let (client, is_done) = (self.client(&self.peers()), self.is_done.clone());
            let deposit = move |_| block_on(client.propose(Command::Deposit(id))).unwrap();
            let run = move || (0..).take_while(|_| !is_done.load(SeqCst)).map(deposit).collect();
            self.clients.push(thread::spawn(run));
        }
    }

    pub(crate) fn peers(&self) -> String {
        self.ports.iter().map(ReservedPort::address).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn dir_of(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    fn client(&self, addresses: &str) -> GroupClient<ApiOf<InMemory>> {
        let client = Client::new(&self.runtime, addresses).unwrap().discovery(false);
        client.timeout(Duration::from_secs(60)).group("bank").unwrap()
    }

    /// Kills the members, starts them with `app`, and waits until they apply new commands.
    pub(crate) fn restart(&mut self, indexes: &[usize], app: &str) {
        indexes.iter().for_each(|&index| self.kill(index));
        for &index in indexes {
            let (me, dir) = (self.ports[index].address(), self.dir_of(index));
            let mut command = process::Command::new(env::current_exe().unwrap());
            command.args(["--include-ignored", "--exact", thread::current().name().unwrap()]);
            command.env(MEMBER, [app, &me, &self.peers(), dir.to_str().unwrap()].join("\n"));
            self.members[index] = Some(Process::start(&mut command));
        }
        for &index in indexes {
            let (client, mut first) = (self.client(&self.ports[index].address()), None);
            let mut has_grown =
                |total| total >= *first.get_or_insert(total) + 10 * self.clients.len() as i64;
            wait_until(|| block_on(client.query(())).is_ok_and(&mut has_grown));
        }
    }

    pub(crate) fn kill(&mut self, index: usize) {
        if let Some(mut member) = self.members[index].take() {
            member.kill();
        }
    }

    fn reward(&self) -> bool {
        block_on(self.client(&self.peers()).propose(Command::Reward)).is_ok()
    }

    fn check_hash(&self) -> HashCheck {
        let (group, peers) = ("bank".parse().unwrap(), self.peers().parse().unwrap());
        let mut check = None;
        wait_until(|| {
            check = block_on(CliService::new(&self.runtime).check_hash(&group, &peers)).ok();
            check.is_some()
        });
        check.unwrap()
    }

    /// Returns the replies to all deposits.
    fn stop_clients(&mut self) -> Vec<i64> {
        self.is_done.store(true, SeqCst);
        self.clients.drain(..).flat_map(|client| client.join().unwrap()).collect()
    }

    /// Stops the clients and the members, without a check.
    pub(crate) fn abandon(mut self) {
        self.stop_clients();
        (0..self.members.len()).for_each(|index| self.kill(index));
    }

    /// Checks that each deposit was applied once and got its own reply, and that no member differs
    /// or has halted.
    pub(crate) fn finish(self) {
        self.finish_with(|mut replies, total| {
            replies.sort_unstable();
            assert!(replies.into_iter().eq(1..=total));
        });
    }

    /// Like [`Self::finish`], but `check_replies` compares the replies with the final total.
    pub(crate) fn finish_with(mut self, check_replies: impl FnOnce(Vec<i64>, i64)) {
        let replies = self.stop_clients();
        check_replies(replies, block_on(self.client(&self.peers()).query(())).unwrap());
        let check = self.check_hash();
        assert!(check.is_consistent(), "{check}");
        (0..self.members.len()).for_each(|index| self.kill(index));
    }
}

#[test]
fn rolling_upgrade_adds_command_and_column() {
    let mut cluster = Cluster::start("old", /* size */ 3);
    cluster.start_load();
    // The second step is a crash, and the fourth a rollback.
    for (index, app) in [(0, "new"), (2, "old"), (1, "new"), (0, "old"), (2, "new")] {
        cluster.restart(&[index], app);
        assert!(!cluster.reward());
    }
    cluster.restart(&[0], "new");
    wait_until(|| cluster.reward());
    cluster.restart(&[0, 1, 2], "new");
    cluster.finish();
}
