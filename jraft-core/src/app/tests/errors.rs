//! Tests that a mistake in an application causes a clear error before any data is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::{PeerId, RaftError};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Counter, TestHost, in_virtual_time, rejection_status};
use crate::app::App;
use crate::error::Error;
use crate::memory::{MemoryLogEngine, MemorySnapshotStorage};
use crate::node::Node;
use crate::service::{RaftGroupBuilder, SharedLogEngine};
use crate::state_machine::{
    ApplyError, Entries, ForwardingStateMachine, SaveSnapshot, StateMachine,
};
use crate::support::{sleep_ms, wait_until};

/// A group in which `a:1` has the highest election priority, and becomes the leader.
const THREE: &str = "a:1::100,b:1::10,c:1::1";

/// Builds nodes whose storage survives a restart. A snapshot compacts all entries that it covers.
pub(super) struct Host {
    inner: TestHost,
    disks: Mutex<BTreeMap<String, (SharedLogEngine, MemorySnapshotStorage)>>,
}

impl Host {
    pub(super) fn new() -> Self {
        Self::on(TestHost::new())
    }

    pub(super) fn on(inner: TestHost) -> Self {
        Self { inner, disks: Mutex::default() }
    }

    pub(super) fn builder(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        let mut disks = self.disks.lock();
        let (log, snapshots) = disks.entry(address.to_owned()).or_insert_with(|| {
            let log = SharedLogEngine::new(MemoryLogEngine::new());
            (log, MemorySnapshotStorage::new())
        });
        let builder = self.inner.builder(address, conf).log_engine(log);
        let builder = builder.snapshot_storage(snapshots.clone());
        builder.configure(|options| options.raft.log_retention_bytes = 0)
    }
}

fn peer(address: &str) -> PeerId {
    address.parse().unwrap()
}

fn halt_reason(node: &Node) -> String {
    node.status().halted.map(|halted| halted.reason.to_string()).unwrap_or_default()
}

#[derive(Default, Serialize, Deserialize)]
struct OldAccount {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
struct OldDeposit {
    amount: i64,
}

impl App for OldAccount {
    type Command = OldDeposit;
    type Reply = ();

    fn apply(&mut self, deposit: OldDeposit) {
        self.balance += deposit.amount;
    }
}

/// Adds a field to the state and to the command, but wrongly keeps `VERSION` at 1.
#[derive(Default, Serialize, Deserialize)]
struct NewAccount {
    balance: i64,
    #[serde(default)]
    points: i64,
}

#[derive(Serialize, Deserialize)]
struct NewDeposit {
    amount: i64,
    #[serde(default)]
    points: i64,
}

impl App for NewAccount {
    type Command = NewDeposit;
    type Reply = ();

    fn apply(&mut self, deposit: NewDeposit) {
        self.balance += deposit.amount;
        self.points += deposit.points;
    }
}

const DEPOSIT_WITH_POINTS: NewDeposit = NewDeposit { amount: 5, points: 7 };

#[test]
fn old_follower_halts_on_unknown_field_until_upgraded() {
    in_virtual_time(async {
        let host = Host::new();
        let start_new = async |address| {
            host.builder(address, THREE).start_app(NewAccount::default()).await.unwrap()
        };
        let (a, _b) = (start_new("a:1").await, start_new("b:1").await);
        let c = host.builder("c:1", THREE).start_app(OldAccount::default()).await.unwrap();
        a.handle().propose(DEPOSIT_WITH_POINTS).await.unwrap();
        sleep_ms(1000).await;
        let (reason, snapshot) = (halt_reason(c.node()), c.node().snapshot().await);
        c.shutdown().await.unwrap();

        let c = start_new("c:1").await;
        assert_eq!(c.handle().read(|app| (app.balance, app.points)).await.unwrap(), (5, 7));
        assert!(reason.contains("cannot decode the command: unknown field `points`"), "{reason}");
        assert!(snapshot.is_err());
    });
}

#[test]
fn old_leader_rejects_unknown_field() {
    in_virtual_time(async {
        let (host, conf) = (Host::new(), "a:1,b:1/learner");
        let _a = host.builder("a:1", conf).start_app(OldAccount::default()).await.unwrap();
        let b = host.builder("b:1", conf).start_app(NewAccount::default()).await.unwrap();
        let error = b.handle().propose(DEPOSIT_WITH_POINTS).await.unwrap_err();
        let message = rejection_status(&error).message();
        assert!(message.contains("unknown field `points`"), "{message}");
        assert!(message.contains("upgrade a:1 first"), "{message}");
        assert!(message.starts_with("the members run different versions"), "{message}");
        assert_eq!(error.http_status(), 503);
        assert!(error.public_message().contains("try again"), "{}", error.public_message());
    });
}

#[test]
fn rollback_does_not_drop_unknown_field_from_snapshot() {
    in_virtual_time(async {
        let host = Host::new();
        let builder = || host.builder("a:1", "a:1");
        let new = builder().start_app(NewAccount::default()).await.unwrap();
        new.handle().propose(DEPOSIT_WITH_POINTS).await.unwrap();
        new.node().snapshot().await.unwrap();
        new.shutdown().await.unwrap();

        let error = builder().start_app(OldAccount::default()).await.unwrap_err().to_string();
        assert!(error.contains("unknown field `points`"), "{error}");
        let new = builder().start_app(NewAccount::default()).await.unwrap();
        assert_eq!(new.handle().read(|app| app.points).await.unwrap(), 7);
    });
}

#[test]
fn rejects_command_that_requires_more_than_own_version() {
    #[derive(Serialize, Deserialize)]
    struct VersionNotRaised;

    impl App for VersionNotRaised {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {}

        fn required_version((): &()) -> u32 {
            2
        }
    }

    in_virtual_time(async {
        let service = Host::new().builder("a:1", "a:1").start_app(VersionNotRaised).await.unwrap();
        let error = service.handle().propose(()).await.unwrap_err();
        let status = rejection_status(&error);
        assert!(status.is(RaftError::EINVAL), "{status}");
        assert!(status.message().contains("`VERSION` is 1"), "{status}");
    });
}

/// Stores a `T` for each command. The conversion can create a value that no command contains.
#[derive(Serialize, Deserialize)]
struct Items<T>(Vec<T>);

impl<T: From<u8> + Serialize + DeserializeOwned + Send + 'static> App for Items<T> {
    type Command = u8;
    type Reply = ();

    fn apply(&mut self, number: u8) {
        self.0.push(number.into());
    }
}

/// Saves a snapshot after the command 1, and tries again after the command 0. Checks that the
/// second snapshot fails and that the node recovers both commands. Returns the snapshot's error.
async fn second_snapshot_error<T>() -> String
where
    T: From<u8> + Serialize + DeserializeOwned + Send + 'static,
{
    let host = Host::new();
    let start = async || host.builder("a:1", "a:1").start_app(Items::<T>(Vec::new())).await;
    let service = start().await.unwrap();
    service.handle().propose(1).await.unwrap();
    let first = service.node().snapshot().await.unwrap();
    service.handle().propose(0).await.unwrap();
    let second = service.node().snapshot().await;
    sleep_ms(1000).await;
    let latest_snapshot = service.node().status().snapshot.index.0;
    service.shutdown().await.unwrap();

    let service = start().await.unwrap();
    assert_eq!(service.handle().read(|items| items.0.len()).await.unwrap(), 2);
    assert_eq!(latest_snapshot, first.index.0);
    second.unwrap_err().to_string()
}

#[test]
fn undecodable_snapshot_is_not_published() {
    /// Lacks `#[serde(default)]`, so an empty item cannot be decoded.
    #[derive(Serialize, Deserialize)]
    struct Item {
        #[serde(skip_serializing_if = "String::is_empty")]
        note: String,
    }

    impl From<u8> for Item {
        fn from(len: u8) -> Self {
            Self { note: "x".repeat(len.into()) }
        }
    }

    let error = in_virtual_time(second_snapshot_error::<Item>());
    assert!(error.contains("cannot decode the encoded state: missing field `note`"), "{error}");
}

#[test]
fn snapshot_that_loses_data_is_not_published() {
    /// Serde decodes a `Long` as a `Short`, which is the first variant that matches.
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Item {
        Short { id: u8 },
        Long { id: u8, owner: String },
    }

    impl From<u8> for Item {
        fn from(id: u8) -> Self {
            if id == 0 { Self::Long { id, owner: "ann".to_owned() } } else { Self::Short { id } }
        }
    }

    let error = in_virtual_time(second_snapshot_error::<Item>());
    assert!(error.contains("it loses the field `owner`"), "{error}");
}

/// Counts commands, but wrongly takes at most `limit` of them in each call.
struct PartialBatches {
    limit: usize,
    count: Arc<Mutex<usize>>,
}

impl StateMachine for PartialBatches {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        *self.count.lock() += entries.take(self.limit).count();
        Ok(())
    }
}

impl ForwardingStateMachine for PartialBatches {}

/// Proposes 100 commands with request IDs, and checks that exactly the first `limit` succeed.
async fn assert_halts_after(limit: usize) {
    let (host, count) = (Host::new(), Arc::default());
    let machine = PartialBatches { limit, count: Arc::clone(&count) };
    let service = host.builder("a:1", "a:1").start_raw(machine).await.unwrap();
    let handle = service.handle();
    sleep_ms(1000).await;
    let proposals: Vec<_> =
        (0..100).map(|_| handle.propose_once(handle.new_request_id(), "add")).collect();
    for (number, proposal) in proposals.into_iter().enumerate() {
        match proposal.await {
            Ok(_) => assert!(number < limit, "command {number} was not applied"),
            Err(Error::Unknown(_)) => assert!(number >= limit),
            Err(error) => panic!("command {number}: {error}"),
        }
    }
    assert_eq!(*count.lock(), limit);
    wait_until(|| service.node().status().halted.is_some()).await;
    let (reason, left) = (halt_reason(service.node()), 100 - limit);
    assert!(reason.contains(&format!("on_apply returned with {left} entries left")), "{reason}");
}

#[test]
fn forwarding_machine_halts_if_it_leaves_entries() {
    in_virtual_time(assert_halts_after(10));
}

#[test]
fn forwarding_machine_halts_if_it_takes_no_entry() {
    in_virtual_time(assert_halts_after(0));
}

/// Saves snapshots, but does not implement `on_snapshot_load`.
struct CannotLoad;

impl StateMachine for CannotLoad {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        Some(SaveSnapshot::new(|writer| Ok(writer.write("state", b"")?)))
    }
}

#[test]
fn change_fails_if_new_voter_cannot_load_snapshot() {
    in_virtual_time(async {
        let host = Host::new();
        let a = host.builder("a:1", "a:1").start(CannotLoad).await.unwrap();
        a.node().propose::<()>("first").await.unwrap();
        a.node().snapshot().await.unwrap();
        wait_until(|| a.node().metrics().log.first.0 > 1).await;

        let _b = host.builder("b:1", "").start(CannotLoad).await.unwrap();
        // The second attempt finds the snapshot already installed.
        for _ in 0..2 {
            let error = a.node().change_peers(vec![peer("b:1")]).await.unwrap_err();
            assert!(error.is_rejected(), "{error}");
            let message = error.to_string();
            assert!(message.contains("depends on b:1"), "{message}");
            assert!(message.contains("does not implement `on_snapshot_load`"), "{message}");
        }
        a.node().propose::<()>("second").await.unwrap();
    });
}

#[test]
fn change_fails_until_new_voter_can_apply_log() {
    in_virtual_time(async {
        let host = Host::new();
        let a = host.builder("a:1", "a:1").start_app(NewAccount::default()).await.unwrap();
        a.handle().propose(DEPOSIT_WITH_POINTS).await.unwrap();
        // `Counter` cannot decode the state.
        let b = host.builder("b:1", "").start_app(Counter::default()).await.unwrap();
        let error = a.node().change_peers(vec![peer("b:1")]).await.unwrap_err().to_string();
        assert!(error.contains("cannot load the snapshot"), "{error}");

        b.shutdown().await.unwrap();
        let b = host.builder("b:1", "").start_app(NewAccount::default()).await.unwrap();
        a.node().change_peers(vec![peer("b:1")]).await.unwrap();
        assert_eq!(b.handle().read(|app| app.points).await.unwrap(), 7);
    });
}

#[test]
fn change_fails_if_only_halted_voters_remain() {
    in_virtual_time(async {
        let (host, conf) = (Host::new(), "a:1::100,b:1::1");
        let a = host.builder("a:1", conf).start_app(NewAccount::default()).await.unwrap();
        let b = host.builder("b:1", conf).start_app(Counter::default()).await.unwrap();
        a.handle().propose(DEPOSIT_WITH_POINTS).await.unwrap();
        wait_until(|| b.node().status().halted.is_some()).await;
        sleep_ms(1000).await;
        let error = a.node().remove_peer(peer("a:1")).await.unwrap_err().to_string();
        assert!(error.contains("depends on b:1"), "{error}");
        a.node().remove_peer(peer("b:1")).await.unwrap();
    });
}

/// Adds the length of each command to a total that outlives the node, as a file would.
struct ExternalTotal(Arc<Mutex<usize>>);

impl StateMachine for ExternalTotal {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            *self.0.lock() += entry.data().len();
            entry.reply(Bytes::new());
        }
        Ok(())
    }
}

#[test]
fn external_state_must_be_cleared_before_each_start() {
    let totals_after_starts = async |should_clear: bool| {
        let (host, total, mut totals) = (Host::new(), Arc::new(Mutex::new(0)), Vec::new());
        for command in ["five!", "", ""] {
            if should_clear {
                *total.lock() = 0;
            }
            let machine = ExternalTotal(Arc::clone(&total));
            let service = host.builder("a:1", "a:1").start(machine).await.unwrap();
            service.node().propose::<Bytes>(command).await.unwrap();
            totals.push(*total.lock());
            service.shutdown().await.unwrap();
        }
        totals
    };
    in_virtual_time(async {
        assert_eq!(totals_after_starts(true).await, [5, 5, 5]);
        // The limit that the book describes.
        assert_eq!(totals_after_starts(false).await, [5, 10, 15]);
    });
}
