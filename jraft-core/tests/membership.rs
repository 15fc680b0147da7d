//! Tests of members that join after compaction and need a snapshot, and of nodes that are not
//! members. Follows SOFAJRaft's `NodeTest`.

use crate::support::cluster::{ALL, Cluster, Typed, address};
use crate::support::{TEST_TIMEOUT, in_virtual_time, sleep_ms};
use jraft_core::admin::CliService;
use jraft_core::env::{Rng, SeededRng};
use jraft_core::members::ConfigurationChange;
use jraft_core::{App, Configuration, Error, NodeOptions, PeerId, RaftError, Rejection};

/// The numbers applied so far, in order. Each command returns the new length of the list.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct History(Vec<i64>);

impl App for History {
    type Command = i64;
    type Reply = usize;

    fn apply(&mut self, number: i64) -> usize {
        self.0.push(number);
        self.0.len()
    }
}

/// Six nodes. The first three form a group; the rest wait to be added.
type Group = Cluster<Typed<History>>;

impl Group {
    async fn start_six(configure: fn(&mut NodeOptions)) -> Self {
        let mut group = Self::new();
        (group.group, group.options.election_timeout_ms) = ("members", 500);
        configure(&mut group.options);
        group.start(&ALL).await;
        group.start_with_conf("d:1,e:1,f:1", "").await;
        group
    }

    async fn change_members_with_retries(&self, change: ConfigurationChange) {
        loop {
            match self.leader_node().await.change_members(change.clone()).await {
                Ok(_) => return,
                Err(Error::Rejected(_) | Error::Unknown(_)) => sleep_ms(10).await,
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn history(&self, i: usize) -> Vec<i64> {
        self.handle(i).read(|history| history.0.clone()).await.unwrap()
    }
}

fn peer(i: usize) -> PeerId {
    address(i).parse().unwrap()
}

// SOFAJRaft: NodeTest.testTransferShouldWorkAfterInstallSnapshot
#[test]
fn new_member_installs_snapshot_then_leads() {
    in_virtual_time(async {
        let group = Group::start_six(|options| {
            options.raft.log_retention_bytes = 0;
            options.raft.snapshot_bytes_per_sec = 20_000;
        })
        .await;
        let numbers: Vec<i64> = (0..2000).collect();
        for &number in &numbers {
            group.handle(0).propose(number).await.unwrap();
        }
        for i in 0..3 {
            group.node(i).snapshot().await.unwrap();
        }
        sleep_ms(1000).await;
        group.handle(0).propose(2000).await.unwrap();
        group.change_members_with_retries(ConfigurationChange::add_peers([peer(3)])).await;
        assert!(
            group.node(3).status().snapshot.index.0 >= 2000,
            "the new member must install a snapshot"
        );
        let new_leader =
            group.leader_node().await.transfer_leadership(Some(peer(3)), TEST_TIMEOUT).await;
        assert_eq!(new_leader.unwrap(), peer(3));
        assert_eq!(group.handle(3).propose(2001).await.unwrap(), 2002);
        assert_eq!(group.history(1).await, [numbers, vec![2000, 2001]].concat());
        group.runtime.shutdown().await.unwrap();
    });
}

// SOFAJRaft: NodeTest.testChangePeersChaosWithSnapshot
#[test]
fn change_peers_at_random_with_snapshots() {
    in_virtual_time(async {
        let group = Group::start_six(|options| {
            options.raft.log_retention_bytes = 0;
            options.raft.snapshot_log_bytes = 5000;
        })
        .await;
        let mut rng = SeededRng::new(3).stream("members");
        let (mut acknowledged, mut unknown) = (0, 0);
        for round in 0..30 {
            let members: Vec<PeerId> = (0..6).filter(|_| rng() % 4 > 1).map(peer).collect();
            if !members.is_empty() {
                group.change_members_with_retries(ConfigurationChange::set_peers(members)).await;
            }
            for number in 0..50 {
                // A proposal can fail, because a leader that was just removed may step down before
                // it responds.
                match group.handle(group.leader().await).propose(round * 100 + number).await {
                    Ok(_) => acknowledged += 1,
                    Err(_) => unknown += 1,
                }
                // Let time pass, because nodes check only periodically whether a snapshot is due.
                sleep_ms(10).await;
            }
        }
        group
            .change_members_with_retries(ConfigurationChange::set_peers(
                (0..6).map(peer).collect::<Vec<_>>(),
            ))
            .await;
        let history = group.history(0).await;
        assert!(
            (acknowledged..=acknowledged + unknown).contains(&history.len()),
            "{acknowledged}, {unknown}"
        );
        assert!(history.is_sorted() && unknown < 20, "{unknown}");
        for i in 1..6 {
            assert_eq!(group.history(i).await, history);
        }
        assert!((3..6).any(|i| group.node(i).status().snapshot.index.0 > 0));
        group.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn non_member_rejects_immediately_and_lists_members() {
    in_virtual_time(async {
        // With this long timeout, a request that waited for a leader would take ten minutes.
        let group = Group::start_six(|options| options.request_timeout_ms = 600_000).await;
        group.handle(0).propose(1).await.unwrap();
        group.change_members_with_retries(ConfigurationChange::remove_peers([peer(2)])).await;
        while group.node(2).leader().is_some() {
            sleep_ms(10).await;
        }
        let remaining_members: Configuration = "a:1,b:1".parse().unwrap();
        let listed_members = |reason: &Rejection| match reason {
            Rejection::NotMember { members, .. } => members.clone(),
            other => panic!("{other}"),
        };
        let removed = group.handle(2);
        let Err(Error::Rejected(reason)) = removed.propose(2).await else { panic!() };
        assert_eq!(listed_members(&reason), remaining_members);
        assert_eq!(
            listed_members(&removed.read(|history| history.0.len()).await.unwrap_err()),
            remaining_members
        );
        assert_eq!(
            listed_members(&group.node(2).wait_for_leader(TEST_TIMEOUT * 2).await.unwrap_err()),
            remaining_members
        );
        let cli = CliService::new(&group.runtime);
        let non_members = "c:1,f:1".parse().unwrap();
        let reason = cli.get_leader(removed.node().group(), &non_members).await.unwrap_err();
        assert!(
            reason.status().is(RaftError::EPERM) && reason.status().message().contains("a:1,b:1"),
            "{reason}"
        );
        // Node 5 was never added to the group, so it knows no members.
        let Err(Error::Rejected(reason)) = group.handle(5).propose(2).await else { panic!() };
        assert!(listed_members(&reason).is_empty());
        group.runtime.shutdown().await.unwrap();
    });
}
