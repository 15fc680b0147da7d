//! Remote administration with `CliService` and `RouteTable` over an in-memory network.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::cluster::{Cluster, Typed};
use crate::support::{counter::Counter, in_virtual_time, sleep_ms};
use jraft_core::admin::RouteTable;
use jraft_core::internal::RuntimeExt;
use jraft_core::{Configuration, GroupId, PeerId, RaftError, RaftGroupService, Status};
use jraft_spi::message::{CliCommand, CliRequest, CliResponse, RaftRequest, RaftResponse};
use jraft_spi::rpc::RaftServerService;

type Fixture = Cluster<Typed<Counter>>;

impl Fixture {
    fn with_short_timeouts() -> Self {
        let mut fixture = Self::new();
        (fixture.options.election_timeout_ms, fixture.options.raft.max_election_delay_ms) =
            (600, 200);
        fixture
    }

    /// Starts group `g` and waits until its leader accepts membership changes.
    async fn with_members(members: &str) -> Self {
        let mut fixture = Self::with_short_timeouts();
        fixture.start_with_conf(members, members).await;
        let leader = fixture.find_leader(members).await.to_string();
        // A leader rejects changes until its first entry commits. A linearizable read waits for
        // that commit.
        fixture.node(&leader).read_index().await.unwrap();
        fixture
    }

    /// Waits until group `g` has a leader, and returns it.
    async fn find_leader(&self, members: &str) -> PeerId {
        self.group_leader("g", members).await
    }

    async fn group_leader(&self, group: &str, members: &str) -> PeerId {
        loop {
            if let Ok(leader) = self.cli().get_leader(&group_id(group), &conf(members)).await {
                return leader;
            }
            sleep_ms(20).await;
        }
    }

    /// Proposes `count` entries on the leader, and returns the index of the last one.
    async fn propose_entries(&self, members: &str, count: usize) -> u64 {
        let leader = self.find_leader(members).await.to_string();
        for _ in 0..count {
            self.handle(&leader).propose(1).await.unwrap();
        }
        self.node(&leader).status().committed.0
    }

    /// Waits until `nodes` have applied `index`.
    async fn wait_until_applied(&self, nodes: &str, index: u64) {
        for address in nodes.split(',') {
            self.node(address).watch().until(|status| status.applied.0 >= index).await.unwrap();
        }
    }

    /// Sends a raw CLI request and returns the response.
    async fn send_request(
        &self,
        group: &str,
        peer: Option<&str>,
        command: CliCommand,
    ) -> Result<CliResponse, Status> {
        let peer = peer.map(|text| text.parse().unwrap());
        let (group, caller) = (group_id(group), String::new());
        let request = RaftRequest::Cli(CliRequest { group, peer, command, caller });
        match self.runtime.node_manager().handle_async(request).await? {
            RaftResponse::Cli(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }
}

fn group_id(text: &str) -> GroupId {
    text.parse().unwrap()
}

fn conf(text: &str) -> Configuration {
    text.parse().unwrap()
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

fn join_peers(peers: &[PeerId]) -> String {
    peers.iter().map(PeerId::to_string).collect::<Vec<_>>().join(",")
}

const ALL_PEERS: &str = "a:1,b:1,c:1";

/// SOFAJRaft's message, followed by a hint that jraft adds.
const UNKNOWN_GROUP_MESSAGE: &str = "Empty nodes in group test; this server hosts group g";

// SOFAJRaft: BaseCliRequestProcessorTest.testOK, BaseCliRequestProcessorTest.testSingleNode,
// BaseCliRequestProcessorTest.testEmptyNodes, BaseCliRequestProcessorTest.testManyNodes,
// BaseCliRequestProcessorTest.testPeerIdNotFound
#[test]
fn request_is_routed_or_rejected_with_reason() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members("a:1").await;
        let get_peers = || CliCommand::GetPeers { only_alive: false };
        let members = CliResponse::Members(conf("a:1"));
        assert_eq!(fixture.send_request("g", Some("a:1"), get_peers()).await.unwrap(), members);
        assert_eq!(
            fixture.send_request("g", None, get_peers()).await.unwrap(),
            members,
            "a request without a peer must reach the only node"
        );
        fixture.start_with_conf("b:1", "").await;
        for (group, node, error, message) in [
            ("test", None, RaftError::ENOENT, UNKNOWN_GROUP_MESSAGE),
            ("test", Some("a:1"), RaftError::ENOENT, UNKNOWN_GROUP_MESSAGE),
            ("g", Some("x:1"), RaftError::ENOENT, "Fail to find node x:1 in group g"),
            (
                "g",
                None,
                RaftError::EINVAL,
                "Peer must be specified since there're 2 nodes in group g",
            ),
        ] {
            let rejection = fixture.send_request(group, node, get_peers()).await.unwrap_err();
            assert_eq!(rejection, Status::new(error, message));
        }
    });
}

// SOFAJRaft: BaseCliRequestProcessorTest.testDisableCli
#[test]
fn disable_cli_rejects_every_cli_request() {
    in_virtual_time(async {
        let fixture = Fixture::with_short_timeouts();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let builder = builder.runtime(&fixture.runtime).in_memory();
        let builder = builder.configure(|options| options.disable_cli = true);
        let service = builder.start_app(Counter::default()).await.unwrap();
        let peers = || vec![peer("b:1")];
        for command in [
            CliCommand::GetPeers { only_alive: true },
            CliCommand::AddPeer(peer("b:1")),
            CliCommand::RemovePeer(peer("b:1")),
            CliCommand::ChangePeers(peers()),
            CliCommand::AddLearners(peers()),
            CliCommand::RemoveLearners(peers()),
            CliCommand::ResetLearners(peers()),
            CliCommand::TransferLeader(None),
            CliCommand::ResetPeer(peers()),
            CliCommand::Snapshot,
        ] {
            let rejection = fixture.send_request("g", None, command).await.unwrap_err();
            let message = "Cli service is not allowed to access node <g/a:1>";
            assert_eq!(rejection, Status::new(RaftError::EACCES, message));
        }
        let rejection = fixture.cli().node_report(&group_id("g"), &peer("a:1")).await.unwrap_err();
        assert!(rejection.status().is(RaftError::EACCES), "{rejection}");
        assert_eq!(
            fixture.find_leader("a:1").await,
            peer("a:1"),
            "any client must be able to query the leader"
        );
        assert_eq!(service.node().status().conf, conf("a:1"));
    });
}

#[test]
fn invalid_cli_requests_are_rejected_with_reason() {
    in_virtual_time(async {
        let fixture = Fixture::with_members(ALL_PEERS).await;
        let leader = fixture.find_leader(ALL_PEERS).await.to_string();
        let follower = ALL_PEERS.split(',').find(|member| *member != leader).unwrap();
        let non_member = || vec![peer("x:1")];
        let duplicate_message = format!("{follower} already exists in current configuration");
        for (command, message) in [
            (CliCommand::AddPeer(peer(follower)), &duplicate_message[..]),
            (CliCommand::RemovePeer(peer("x:1")), "x:1 not found in current configuration"),
            (CliCommand::ChangePeers(vec![]), "a group needs at least one voter"),
            (CliCommand::AddLearners(vec![]), "the list of learners is empty"),
            (CliCommand::RemoveLearners(vec![]), "the list of learners is empty"),
            (CliCommand::ResetLearners(vec![]), "the list of learners is empty"),
        ] {
            let rejection = fixture.send_request("g", Some(&leader), command).await.unwrap_err();
            assert_eq!(rejection, Status::new(RaftError::EINVAL, message));
        }
        for command in [
            CliCommand::GetPeers { only_alive: true },
            CliCommand::ChangePeers(non_member()),
            CliCommand::AddLearners(non_member()),
            CliCommand::TransferLeader(None),
        ] {
            let rejection = fixture.send_request("g", Some(follower), command).await.unwrap_err();
            assert!(rejection.is(RaftError::EPERM), "{rejection}");
        }
        let (cli, group) = (&fixture.cli(), group_id("g"));
        // `x:1` is not running, so it cannot catch up with the log (`ECATCHUP`).
        let rejection = cli.add_peer(&group, &conf(ALL_PEERS), &peer("x:1")).await.unwrap_err();
        assert!(
            rejection.is_rejected() && rejection.status().is(RaftError::ECATCHUP),
            "{rejection}"
        );
        assert_eq!(join_peers(&cli.get_peers(&group, &conf(ALL_PEERS)).await.unwrap()), ALL_PEERS);
    });
}

// SOFAJRaft: CliServiceTest.testLearnerServices
#[test]
fn adds_removes_and_promotes_learners() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members(ALL_PEERS).await;
        fixture.start_with_conf("l:1,m:1", "").await;
        let (cli, group, all_peers) = (fixture.cli(), group_id("g"), conf(ALL_PEERS));
        let (learner_l, learner_m) = ([peer("l:1")], [peer("m:1")]);
        let last_index = fixture.propose_entries(ALL_PEERS, 10).await;
        assert_eq!(cli.add_learners(&group, &all_peers, &learner_l).await.unwrap(), learner_l);
        fixture.wait_until_applied("l:1", last_index).await;
        assert_eq!(cli.get_learners(&group, &all_peers).await.unwrap(), learner_l);
        assert_eq!(cli.get_alive_learners(&group, &all_peers).await.unwrap(), learner_l);
        // `reset_learners` replaces the whole list of learners.
        assert_eq!(cli.reset_learners(&group, &all_peers, &learner_m).await.unwrap(), learner_m);
        let last_index = fixture.propose_entries(ALL_PEERS, 10).await;
        fixture.wait_until_applied("m:1", last_index).await;
        assert!(
            fixture.node("l:1").status().applied.0 < last_index,
            "a removed learner must receive no entries"
        );
        let voters = cli.learner_to_follower(&group, &all_peers, &learner_m[0]).await.unwrap();
        assert_eq!(join_peers(&voters), "a:1,b:1,c:1,m:1");
        assert_eq!(cli.add_learners(&group, &all_peers, &learner_l).await.unwrap(), learner_l);
        fixture.stop("l:1").await;
        while !cli.get_alive_learners(&group, &all_peers).await.unwrap().is_empty() {
            sleep_ms(50).await;
        }
        assert_eq!(cli.get_learners(&group, &all_peers).await.unwrap(), learner_l);
        assert_eq!(cli.remove_learners(&group, &all_peers, &learner_l).await.unwrap(), []);
        assert_eq!(cli.members(&group, &all_peers).await.unwrap(), conf("a:1,b:1,c:1,m:1"));
    });
}

// SOFAJRaft: CliServiceTest.testAddPeerRemovePeer, CliServiceTest.testChangePeers
#[test]
fn adds_removes_and_replaces_voters() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members(ALL_PEERS).await;
        fixture.start_with_conf("d:1,e:1,f:1", "").await;
        let (cli, group, all_peers) = (fixture.cli(), group_id("g"), conf(ALL_PEERS));
        let last_index = fixture.propose_entries(ALL_PEERS, 10).await;
        let voters = cli.add_peer(&group, &all_peers, &peer("d:1")).await.unwrap();
        assert_eq!(join_peers(&voters), "a:1,b:1,c:1,d:1");
        fixture.wait_until_applied("a:1,b:1,c:1,d:1", last_index).await;
        let voters = cli.remove_peer(&group, &all_peers, &peer("d:1")).await.unwrap();
        assert_eq!(join_peers(&voters), ALL_PEERS);
        let new_conf = conf("d:1,e:1,f:1");
        let voters = cli.change_peers(&group, &all_peers, new_conf.peers()).await.unwrap();
        assert_eq!(voters, new_conf.peers());
        // The old leader is no longer a member, but remains leader until it has transferred its
        // leadership.
        while !new_conf.contains(&fixture.find_leader("d:1,e:1,f:1").await) {
            sleep_ms(20).await;
        }
        let last_index = fixture.propose_entries("d:1,e:1,f:1", 10).await;
        fixture.wait_until_applied("d:1,e:1,f:1", last_index).await;
        assert_eq!(cli.members(&group, &new_conf).await.unwrap(), new_conf);
    });
}

// SOFAJRaft: CliServiceTest.testSnapshot
#[test]
fn saves_snapshot_on_cli_request() {
    in_virtual_time(async {
        let fixture = Fixture::with_members(ALL_PEERS).await;
        let last_index = fixture.propose_entries(ALL_PEERS, 5).await;
        fixture.wait_until_applied(ALL_PEERS, last_index).await;
        fixture.cli().snapshot(&group_id("g"), &peer("b:1")).await.unwrap();
        // A peer is `host:port:index:priority`. The priority is ignored when a node is looked up,
        // but the index is not.
        let report = fixture.cli().node_report(&group_id("g"), &peer("b:1::5")).await.unwrap();
        assert_eq!(report.status, fixture.node("b:1").status());
        let error = fixture.cli().node_report(&group_id("g"), &peer("b:1:7")).await.unwrap_err();
        assert!(error.status().is(RaftError::ENOENT), "{error}");
        let snapshot_indexes =
            ["a:1", "b:1", "c:1"].map(|address| fixture.node(address).status().snapshot.index.0);
        assert_eq!(snapshot_indexes, [0, last_index, 0]);
    });
}

// SOFAJRaft: CliServiceTest.testTransferLeader, CliServiceTest.testGetPeers,
// CliServiceTest.testGetAlivePeers
#[test]
fn leader_lists_live_peers() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members(ALL_PEERS).await;
        let (cli, group, all_peers) = (fixture.cli(), group_id("g"), conf(ALL_PEERS));
        cli.transfer_leader(&group, &all_peers, Some(&peer("b:1"))).await.unwrap();
        assert_eq!(cli.get_leader(&group, &all_peers).await.unwrap(), peer("b:1"));
        assert_eq!(join_peers(&cli.get_alive_peers(&group, &all_peers).await.unwrap()), ALL_PEERS);
        fixture.stop("a:1").await;
        while join_peers(&cli.get_alive_peers(&group, &all_peers).await.unwrap()) != "b:1,c:1" {
            sleep_ms(50).await;
        }
        assert_eq!(join_peers(&cli.get_peers(&group, &all_peers).await.unwrap()), ALL_PEERS);
        fixture.stop("c:1").await;
        fixture.stop("b:1").await;
        let rejection = cli.get_peers(&group, &all_peers).await.unwrap_err();
        assert!(
            rejection.status().message().contains("Fail to get leader of group g"),
            "{rejection}"
        );
    });
}

// SOFAJRaft: CliServiceTest.testRebalance, CliServiceTest.testRebalanceOnLeaderFail, CliServiceTest
#[test]
fn rebalance_spreads_leaders_over_members() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_short_timeouts();
        let groups: Vec<GroupId> = (0..8).map(|number| group_id(&format!("g{number}"))).collect();
        for group in &groups {
            fixture.start_other(group.as_str(), ALL_PEERS, ALL_PEERS).await;
        }
        let (cli, all_peers) = (fixture.cli(), conf(ALL_PEERS));
        for group in &groups {
            let leader = fixture.group_leader(group.as_str(), ALL_PEERS).await;
            if leader != peer("a:1") {
                cli.transfer_leader(group, &all_peers, Some(&peer("a:1"))).await.unwrap();
            }
        }
        let leaders = cli.rebalance(&groups, &all_peers).await.unwrap();
        let mut leader_counts = BTreeMap::new();
        for group in &groups {
            let leader = fixture.group_leader(group.as_str(), ALL_PEERS).await;
            assert_eq!(leaders[group], leader);
            *leader_counts.entry(leader).or_insert(0) += 1;
        }
        assert!(
            leader_counts.len() == 3 && leader_counts.values().all(|count| *count <= 3),
            "{leader_counts:?}"
        );
        let with_unknown_group = [groups[0].clone(), group_id("unknown")];
        let rejection = cli.rebalance(&with_unknown_group, &all_peers).await.unwrap_err();
        assert!(rejection.status().message().contains("Fail to get leader"), "{rejection}");
        // Make one member the leader of two groups. The second group cannot transfer leadership,
        // because a membership change is in progress.
        for group in &groups[..2] {
            if fixture.group_leader(group.as_str(), ALL_PEERS).await != peer("a:1") {
                cli.transfer_leader(group, &all_peers, Some(&peer("a:1"))).await.unwrap();
            }
        }
        let unreachable = peer("x:1");
        let (add_result, rejection) =
            tokio::join!(cli.add_peer(&groups[1], &all_peers, &unreachable), async {
                sleep_ms(200).await;
                cli.rebalance(&groups[..2], &conf("a:1,b:1")).await.unwrap_err()
            });
        assert!(rejection.status().message().contains("Fail to transfer leader"), "{rejection}");
        assert!(rejection.status().is(RaftError::EBUSY), "{rejection}");
        assert!(add_result.unwrap_err().status().is(RaftError::ECATCHUP));
    });
}

// SOFAJRaft: RouteTableTest.testUpdateConfSelectLeader, RouteTableTest.testUpdateLeaderNull,
// RouteTableTest.testRefreshLeaderWhenLeaderStops, RouteTableTest.testRefreshConfiguration,
// RouteTableTest.testRefreshConfigurationFail
#[test]
fn route_table_finds_leader_and_members() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members(ALL_PEERS).await;
        let (cli, group, table) = (fixture.cli(), group_id("g"), RouteTable::new());
        let error = table.refresh_leader(&cli, &group).await.unwrap_err();
        assert!(error.status().is(RaftError::ENOENT), "{error}");
        table.update_configuration(&group, conf(ALL_PEERS));
        assert_eq!(table.select_leader(&group), None);
        let old_leader = table.refresh_leader(&cli, &group).await.unwrap();
        assert_eq!(table.select_leader(&group), Some(old_leader.clone()));
        table.update_leader(&group, None);
        assert_eq!(table.select_leader(&group), None);
        assert_eq!(table.refresh_leader(&cli, &group).await.unwrap(), old_leader);
        // The table discovers all members, including learners, from a single member.
        let learner = [peer("l:1")];
        cli.add_learners(&group, &conf(ALL_PEERS), &learner).await.unwrap();
        table.update_configuration(&group, conf(&old_leader.to_string()));
        assert_eq!(
            table.select_leader(&group),
            Some(old_leader.clone()),
            "a leader that is still a member must stay cached"
        );
        let members = table.refresh_configuration(&cli, &group).await.unwrap();
        assert_eq!(members, conf("a:1,b:1,c:1,l:1/learner"));
        assert_eq!(table.configuration(&group), Some(members.clone()));
        // Stop the leader. The refresh must succeed even if the table queries the stopped node
        // first.
        fixture.stop(&old_leader.to_string()).await;
        let new_leader = fixture.find_leader(ALL_PEERS).await;
        assert_eq!(table.refresh_leader(&cli, &group).await.unwrap(), new_leader);
        assert_ne!(new_leader, old_leader);
        table.update_configuration(&group, conf("x:1"));
        assert_eq!(
            table.select_leader(&group),
            None,
            "a leader that is no longer a member must be cleared"
        );
        assert!(table.refresh_leader(&cli, &group).await.is_err());
        assert!(table.refresh_configuration(&cli, &group).await.is_err());
        assert!(table.remove_group(&group) && !table.remove_group(&group));
    });
}

#[test]
fn timed_out_change_reports_unknown_outcome_and_still_completes() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_members(ALL_PEERS).await;
        let (group, all_peers) = (group_id("g"), conf(ALL_PEERS));
        // `change_timeout` sets the timeout for membership changes.
        let short_timeout_cli = fixture.cli().change_timeout(Duration::from_millis(1));
        let error = short_timeout_cli.add_peer(&group, &all_peers, &peer("d:1")).await.unwrap_err();
        // `is_rejected` would mean that the change certainly did not take effect.
        assert!(!error.is_rejected() && error.status().is(RaftError::ETIMEDOUT), "{error}");
        fixture.start_with_conf("d:1", "").await;
        while fixture.cli().get_peers(&group, &all_peers).await.unwrap().len() < 4 {
            sleep_ms(50).await;
        }
    });
}

#[test]
fn change_reports_unknown_outcome_if_leader_loses_quorum() {
    in_virtual_time(async {
        let mut fixture = Fixture::with_short_timeouts();
        // Long enough to stop two nodes before the leader detects the loss of quorum.
        fixture.options.election_timeout_ms = 2500;
        fixture.start_with_conf(ALL_PEERS, ALL_PEERS).await;
        let leader = fixture.find_leader(ALL_PEERS).await.to_string();
        let last_index = fixture.propose_entries(ALL_PEERS, 1).await;
        fixture.wait_until_applied(ALL_PEERS, last_index).await;
        let others: Vec<&str> = ALL_PEERS.split(',').filter(|member| *member != leader).collect();
        for other in &others {
            fixture.stop(*other).await;
        }
        let leader_conf = conf(&leader);
        let error = fixture
            .cli()
            .remove_peer(&group_id("g"), &leader_conf, &peer(others[0]))
            .await
            .unwrap_err();
        assert!(!error.is_rejected() && error.status().is(RaftError::ETIMEDOUT), "{error}");
        assert!(error.status().message().contains("may still commit"), "{error}");
    });
}
