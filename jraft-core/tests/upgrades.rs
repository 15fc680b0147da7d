//! Tests rolling upgrades in which the new application version adds a command.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use jraft_core::internal::EntryExt;
use jraft_core::sim::ForwardingStateMachine;
use jraft_core::{
    App, AppHandle, ApplyContext, ApplyError, Configuration, Entries, Error, LogId,
    RaftGroupService, RequestId, StateMachine,
};
use serde::{Deserialize, Serialize};

use crate::halt::{TestHost, transfer_leadership_to};
use crate::support::{
    PEERS, TEST_TIMEOUT, block, blocking_runtime, in_virtual_time, sleep_ms, wait_until,
};

/// The old application.
#[derive(Default, Serialize, Deserialize)]
struct OldApp {
    total: i64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

impl App for OldApp {
    type Command = OldCommand;
    type Reply = i64;

    fn apply(&mut self, OldCommand::Add(amount): OldCommand) -> i64 {
        self.total += amount;
        self.total
    }
}

/// The new application. It adds the command `Double`, and counts how often that is applied. Once
/// the group has reached version 2, `Add(n)` adds `n + 1` instead of `n`.
#[derive(Default, Serialize, Deserialize)]
struct NewApp {
    total: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    doubled: u32,
    /// The group's current application version, as stored in its log.
    #[serde(skip)]
    version: u32,
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Double,
}

impl App for NewApp {
    type Command = NewCommand;
    type Reply = i64;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: NewCommand) -> i64 {
        match command {
            // Old commands are replayed after a restart and must have their original effect.
            NewCommand::Add(amount) if self.version < 2 => self.total += amount,
            NewCommand::Add(amount) => self.total += amount + 1,
            NewCommand::Double => {
                self.total *= 2;
                self.doubled += 1;
            }
        }
        self.total
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.version = context.version;
    }

    fn required_version(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Double) { 2 } else { 1 }
    }
}

/// A client's handle to a member of either version. `Closed` while the member restarts.
#[derive(Clone)]
enum ClientEndpoint {
    Old(AppHandle<OldApp>),
    New(AppHandle<NewApp>),
    Closed,
}

impl ClientEndpoint {
    async fn add(&self, id: RequestId) -> Option<Result<i64, Error>> {
        match self {
            Self::Old(handle) => Some(handle.propose_once(id, OldCommand::Add(1)).await),
            Self::New(handle) => Some(handle.propose_once(id, NewCommand::Add(1)).await),
            Self::Closed => None,
        }
    }

    fn new_request_id(&self) -> Option<RequestId> {
        match self {
            Self::Old(handle) => Some(handle.new_request_id()),
            Self::New(handle) => Some(handle.new_request_id()),
            Self::Closed => None,
        }
    }
}

type ClientEndpoints = Arc<Mutex<Vec<ClientEndpoint>>>;

/// Proposes `Add(1)` until `stop` is set, and counts the successes in `acked`. After a failure, it
/// retries with the same request ID on the next member.
async fn client(
    endpoints: ClientEndpoints,
    first_member: usize,
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicI64>,
) {
    let mut i = first_member;
    let endpoint = |i: usize| endpoints.lock().unwrap()[i % 3].clone();
    while !stop.load(Ordering::Relaxed) {
        let Some(id) = (0..3).find_map(|offset| endpoint(i + offset).new_request_id()) else {
            continue;
        };
        loop {
            match endpoint(i).add(id).await {
                Some(Ok(_)) => break,
                // The only acceptable rejection is that the member is shutting down.
                Some(Err(Error::Rejected(reason))) if !reason.to_string().contains("shut") => {
                    panic!("{reason}")
                }
                _ => i += 1,
            }
            sleep_ms(1).await;
        }
        acked.fetch_add(1, Ordering::Relaxed);
        // Sleep between commands, because virtual time advances only while all tasks wait.
        sleep_ms(5).await;
    }
}

#[test]
fn rolling_upgrade_under_load_enables_new_command() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let builder = |i: usize| host.builder(i);
        let mut old_members = Vec::new();
        for i in 0..3 {
            old_members.push(builder(i).start_app(OldApp::default()).await.unwrap());
        }
        let handles = old_members
            .iter()
            .map(|service| ClientEndpoint::Old(service.handle().clone()))
            .collect();
        let endpoints: ClientEndpoints = Arc::new(Mutex::new(handles));
        let stop = Arc::new(AtomicBool::new(false));
        let acked = Arc::new(AtomicI64::new(0));
        #[allow(clippy::disallowed_methods, reason = "the clients run concurrently with the test")]
        let clients = (0..6).map(|number| {
            tokio::spawn(client(
                Arc::clone(&endpoints),
                number,
                Arc::clone(&stop),
                Arc::clone(&acked),
            ))
        });
        let clients: Vec<_> = clients.collect();

        let mut new_members: Vec<RaftGroupService<AppHandle<NewApp>>> = Vec::new();
        for (i, service) in old_members.into_iter().enumerate() {
            sleep_ms(100).await;
            endpoints.lock().unwrap()[i] = ClientEndpoint::Closed;
            service.shutdown().await.unwrap();
            new_members.push(builder(i).start_app(NewApp::default()).await.unwrap());
            endpoints.lock().unwrap()[i] = ClientEndpoint::New(new_members[i].handle().clone());
            if i < 2 {
                // The leader learns the new version from the next heartbeat response.
                sleep_ms(200).await;
                let reason = propose_double_expecting_rejection(&new_members[i]).await;
                let is_named_in_reason =
                    |old: &&str| reason.contains(&format!("upgrade {old} first"));
                assert!(PEERS[i + 1..].iter().any(is_named_in_reason), "{reason}");
                // `common_version` is the highest application version that all members support.
                assert_eq!(new_members[i].handle().common_version(), 1);
            }
        }
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        let acked = acked.load(Ordering::Relaxed);
        assert!(acked > 0);
        wait_until(|| new_members[0].handle().common_version() == 2).await;
        let doubled = new_members[0].handle().propose(NewCommand::Double).await.unwrap();
        assert_eq!(doubled, 2 * acked);
        assert_eq!(new_members[1].handle().propose(NewCommand::Add(1)).await.unwrap(), doubled + 2);
        // Restart one member. Replaying the whole log must lead it to the same state as the others.
        new_members.pop().unwrap().shutdown().await.unwrap();
        new_members.push(builder(2).start_app(NewApp::default()).await.unwrap());
        for service in &new_members {
            let state = service.handle().read(|app| (app.total, app.doubled)).await.unwrap();
            assert_eq!(state, (doubled + 2, 1));
        }
    });
}

type NewMember = RaftGroupService<AppHandle<NewApp>>;

async fn start_new(host: &TestHost, i: usize) -> NewMember {
    host.builder(i).start_app(NewApp::default()).await.unwrap()
}

/// Proposes the new command `Double`, and returns the reason for which the group rejects it.
async fn propose_double_expecting_rejection(member: &NewMember) -> String {
    let error = member.handle().propose(NewCommand::Double).await.unwrap_err();
    assert!(error.is_rejected(), "{error}");
    assert_eq!(error.http_status(), 503, "{error}");
    error.to_string()
}

#[test]
fn stopped_old_member_blocks_version_until_removed() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let [a, b] = [start_new(&host, 0).await, start_new(&host, 1).await];
        let c = host.builder(2).start_app(OldApp::default()).await.unwrap();
        transfer_leadership_to(a.node(), &[a.node(), b.node(), c.node()]).await;
        a.handle().propose(NewCommand::Add(5)).await.unwrap();
        // `c` reports its version in the response to a heartbeat.
        sleep_ms(1000).await;
        c.shutdown().await.unwrap();
        sleep_ms(30_000).await;
        let reason = propose_double_expecting_rejection(&b).await;
        assert!(reason.contains("c:1 runs version 1: upgrade c:1 first, or remove it"), "{reason}");

        // The group is still at version 1, so an upgraded member can be rolled back.
        a.shutdown().await.unwrap();
        b.shutdown().await.unwrap();
        let a = start_new(&host, 0).await;
        let b = host.builder(1).start_app(OldApp::default()).await.unwrap();
        assert_eq!(b.handle().propose(OldCommand::Add(1)).await.unwrap(), 6);
        assert_eq!(b.handle().read(|old| old.total).await.unwrap(), 6);

        // The current process of `a` started after `c` had stopped, so it does not know the version
        // of `c`. Once `b` has also restarted, no running member does.
        b.shutdown().await.unwrap();
        let b = start_new(&host, 1).await;
        transfer_leadership_to(b.node(), &[a.node(), b.node()]).await;
        sleep_ms(30_000).await;
        let reason = propose_double_expecting_rejection(&a).await;
        assert!(
            reason.contains("c:1 has not reported its version: start it, or remove it"),
            "{reason}"
        );
        b.node().remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        assert_eq!(a.handle().propose(NewCommand::Double).await.unwrap(), 12);
    });
}

/// The leader still counts the member as reachable, and has its report of the new version.
#[test]
fn member_that_has_just_stopped_can_roll_back_during_last_restart() {
    in_virtual_time(async {
        let mut host = TestHost::new();
        host.options.election_timeout_ms = 5000;
        let [a, b] = [start_new(&host, 0).await, start_new(&host, 1).await];
        let c = host.builder(2).start_app(OldApp::default()).await.unwrap();
        transfer_leadership_to(a.node(), &[a.node(), b.node(), c.node()]).await;
        sleep_ms(20_000).await;

        b.shutdown().await.unwrap();
        c.shutdown().await.unwrap();
        let _c = start_new(&host, 2).await;
        sleep_ms(3000).await;
        assert!(a.node().is_leader());
        assert_eq!(a.handle().common_version(), 1);

        let b = host.builder(1).start_app(OldApp::default()).await.unwrap();
        for total in 1..=50 {
            assert_eq!(b.handle().propose(OldCommand::Add(1)).await.unwrap(), total);
            sleep_ms(50).await;
        }
        assert_eq!(a.handle().common_version(), 1);
    });
}

#[test]
fn stopped_upgraded_member_blocks_version_increase() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let [a, c] = [start_new(&host, 0).await, start_new(&host, 2).await];
        let b = host.builder(1).start_app(OldApp::default()).await.unwrap();
        transfer_leadership_to(a.node(), &[a.node(), b.node(), c.node()]).await;
        sleep_ms(2000).await;
        c.shutdown().await.unwrap();
        sleep_ms(30_000).await;
        let term = a.node().status().term;
        b.shutdown().await.unwrap();
        let _b = start_new(&host, 1).await;
        sleep_ms(30_000).await;
        assert_eq!((a.node().is_leader(), a.node().status().term), (true, term));
        assert_eq!(a.handle().common_version(), 1);

        let _c = start_new(&host, 2).await;
        wait_until(|| a.handle().common_version() == 2).await;
    });
}

#[test]
fn new_group_does_not_wait_for_learner() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let start = async |i| {
            let builder = host.builder(i).initial_conf("a:1,b:1/learner");
            // The gate stays open, so the state machine never blocks.
            let gate = tokio::sync::watch::channel(true).1;
            builder.runtime(&blocking_runtime()).start_raw(TimeEcho { gate }).await.unwrap()
        };
        let voter = start(0).await;
        assert_ne!(
            voter.handle().propose("").await.unwrap()[..],
            [0; 8],
            "the command must have a timestamp"
        );
    });
}

#[test]
fn recorded_version_persists_while_member_is_down() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let [a, b] = [start_new(&host, 0).await, start_new(&host, 1).await];
        let c = start_new(&host, 2).await;
        wait_until(|| a.handle().common_version() == 2).await;
        c.shutdown().await.unwrap();
        assert_eq!(a.handle().propose(NewCommand::Add(0)).await.unwrap(), 1);
        for (leader, total) in [(&a, 2), (&b, 4)] {
            transfer_leadership_to(leader.node(), &[a.node(), b.node()]).await;
            assert_eq!(leader.handle().propose(NewCommand::Double).await.unwrap(), total);
        }
        a.shutdown().await.unwrap();
        b.shutdown().await.unwrap();
        let [a, _b] = [start_new(&host, 0).await, start_new(&host, 1).await];
        assert_eq!(a.handle().propose(NewCommand::Double).await.unwrap(), 8);
    });
}

/// Replies to each command with its timestamp. While `gate` holds `false`, the FSM worker blocks in
/// `on_configuration_committed`, which stalls log replay.
struct TimeEcho {
    gate: tokio::sync::watch::Receiver<bool>,
}

impl StateMachine for TimeEcho {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let time = entry.apply_context().time.0.to_be_bytes();
            entry.reply(Bytes::copy_from_slice(&time));
        }
        Ok(())
    }

    fn on_configuration_committed(&mut self, _: &Configuration, _: LogId) {
        block(self.gate.wait_for(|is_open| *is_open)).unwrap();
    }
}

impl ForwardingStateMachine for TimeEcho {}

#[test]
fn leader_timestamps_commands_during_log_replay() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let runtime = blocking_runtime();
        let (gate_tx, gate) = tokio::sync::watch::channel(true);
        let start = async |i| {
            let builder = host.builder(i).runtime(&runtime);
            builder.start_raw(TimeEcho { gate: gate.clone() }).await.unwrap()
        };
        let members = [start(0).await, start(1).await, start(2).await];
        let first_reply = members[0].handle().propose("").await.unwrap();
        for member in members {
            member.shutdown().await.unwrap();
        }
        sleep_ms(10_000).await;
        gate_tx.send_replace(false);
        let [a, _b] = [start(0).await, start(1).await];
        a.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        let proposal = a.handle().propose("");
        sleep_ms(100).await;
        gate_tx.send_replace(true);
        let second_reply = proposal.await.unwrap();
        let millis = |reply: &Bytes| u64::from_be_bytes(reply[..].try_into().unwrap());
        assert!(millis(&second_reply) >= millis(&first_reply) + 10_000);
    });
}
