//! Remote administration with `CliService` and `RouteTable` over an in-memory network.
#![cfg(feature = "app")]

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::{counter::Counter, runtime, tick, within};
use jraft_core::admin::{CliService, RouteTable};
use jraft_core::members::{Configuration, GroupId};
use jraft_core::memory::Network;
use jraft_core::rpc::RaftServerService;
use jraft_core::rpc::message::{CliCommand, CliRequest, CliResponse, RaftRequest, RaftResponse};
use jraft_core::{AppHandle, NodeOptions, PeerId, RaftError, RaftGroupService, Runtime, Status};

/// Nodes of any number of groups, and a `CliService` connected to them.
struct Fixture {
    runtime: Runtime,
    network: Network,
    nodes: BTreeMap<(String, String), RaftGroupService<AppHandle<Counter>>>,
    cli: CliService,
    election_timeout_ms: u64,
}

impl Fixture {
    fn new() -> Self {
        let (runtime, network) = (runtime(), Network::new());
        let cli = CliService::in_memory(&runtime, &network);
        Self { runtime, network, nodes: BTreeMap::new(), cli, election_timeout_ms: 600 }
    }

    /// Starts group `g` and waits until its leader accepts membership changes.
    async fn with(members: &str) -> Self {
        let mut fixture = Self::new();
        fixture.start("g", members, members).await;
        let leader = fixture.leader(members).await.to_string();
        // A leader rejects changes until its first entry commits. A read also waits for that entry.
        fixture.node(&leader).read_index().await.unwrap();
        fixture
    }

    /// Starts nodes; without `conf` they wait to be added.
    async fn start(&mut self, group: &str, nodes: &str, conf: &str) {
        for me in nodes.split(',') {
            let mut options = NodeOptions::default();
            options.election_timeout_ms = self.election_timeout_ms;
            options.raft.max_election_delay_ms = 200;
            let mut builder = RaftGroupService::builder(group, me).runtime(&self.runtime);
            if !conf.is_empty() {
                builder = builder.initial_conf(conf);
            }
            let builder = builder.options(options).in_memory(&self.network);
            let service = builder.start_app(Counter::default()).await.unwrap();
            self.nodes.insert((group.to_owned(), me.to_owned()), service);
        }
    }

    async fn stop(&mut self, me: &str) {
        self.nodes.remove(&("g".to_owned(), me.to_owned())).unwrap().shutdown().await;
    }

    fn node(&self, me: &str) -> &jraft_core::Node {
        self.nodes[&("g".to_owned(), me.to_owned())].node()
    }

    /// Waits for the leader.
    async fn leader(&self, members: &str) -> PeerId {
        self.leader_of("g", members).await
    }

    async fn leader_of(&self, group: &str, members: &str) -> PeerId {
        loop {
            if let Ok(leader) = self.cli.get_leader(&id(group), &conf(members)).await {
                return leader;
            }
            tick(20).await;
        }
    }

    /// Proposes `count` entries on the leader, and returns the index of the last one.
    async fn add(&self, members: &str, count: usize) -> u64 {
        let leader = self.leader(members).await.to_string();
        for _ in 0..count {
            self.nodes[&("g".to_owned(), leader.clone())].handle().propose(1).await.unwrap();
        }
        self.node(&leader).status().committed.0
    }

    /// Waits until `nodes` have applied `index`.
    async fn reach(&self, nodes: &str, index: u64) {
        for me in nodes.split(',') {
            self.node(me).watch().until(|status| status.applied.0 >= index).await;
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
        let (group, by) = (id(group), String::new());
        let request = RaftRequest::Cli(CliRequest { group, peer, command, caller: by });
        match self.runtime.node_manager().handle_async(request).await? {
            RaftResponse::Cli(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }
}

fn id(text: &str) -> GroupId {
    text.parse().unwrap()
}

fn conf(text: &str) -> Configuration {
    text.parse().unwrap()
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

fn text(peers: &[PeerId]) -> String {
    peers.iter().map(PeerId::to_string).collect::<Vec<_>>().join(",")
}

const ALL: &str = "a:1,b:1,c:1";

/// SOFAJRaft's message, followed by our hint.
const OTHER_GROUP: &str = "Empty nodes in group test; this server hosts group g";

#[test]
fn request_is_routed_to_its_node_or_rejected_with_reason() {
    within(async {
        let mut fixture = Fixture::with("a:1").await;
        let get = || CliCommand::GetPeers { only_alive: false };
        let members = CliResponse::Members(conf("a:1"));
        assert_eq!(fixture.send_request("g", Some("a:1"), get()).await.unwrap(), members);
        assert_eq!(fixture.send_request("g", None, get()).await.unwrap(), members, "the only node");
        fixture.start("g", "b:1", "").await;
        for (group, node, error, text) in [
            ("test", None, RaftError::ENOENT, OTHER_GROUP),
            ("test", Some("a:1"), RaftError::ENOENT, OTHER_GROUP),
            ("g", Some("x:1"), RaftError::ENOENT, "Fail to find node x:1 in group g"),
            (
                "g",
                None,
                RaftError::EINVAL,
                "Peer must be specified since there're 2 nodes in group g",
            ),
        ] {
            let refused = fixture.send_request(group, node, get()).await.unwrap_err();
            assert_eq!(refused, Status::new(error, text));
        }
    });
}

#[test]
fn disable_cli_rejects_every_cli_request() {
    within(async {
        let fixture = Fixture::new();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let builder = builder.runtime(&fixture.runtime).in_memory(&fixture.network);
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
            let refused = fixture.send_request("g", None, command).await.unwrap_err();
            let text = "Cli service is not allowed to access node <g/a:1>";
            assert_eq!(refused, Status::new(RaftError::EACCES, text));
        }
        let refused = fixture.cli.node_status(&id("g"), &peer("a:1")).await.unwrap_err();
        assert!(refused.is(RaftError::EACCES), "{refused}");
        assert_eq!(fixture.leader("a:1").await, peer("a:1"), "any client may query the leader");
        assert_eq!(service.node().status().conf, conf("a:1"));
    });
}

#[test]
fn invalid_cli_requests_are_rejected_with_reason() {
    within(async {
        let fixture = Fixture::with(ALL).await;
        let leader = fixture.leader(ALL).await.to_string();
        let follower = ALL.split(',').find(|one| *one != leader).unwrap();
        let non_member = || vec![peer("x:1")];
        let already = format!("{follower} already exists in current configuration");
        for (command, text) in [
            (CliCommand::AddPeer(peer(follower)), &already[..]),
            (CliCommand::RemovePeer(peer("x:1")), "x:1 not found in current configuration"),
            (CliCommand::ChangePeers(vec![]), "a group needs at least one voter"),
            (CliCommand::AddLearners(vec![]), "the list of learners is empty"),
            (CliCommand::RemoveLearners(vec![]), "the list of learners is empty"),
            (CliCommand::ResetLearners(vec![]), "the list of learners is empty"),
        ] {
            let refused = fixture.send_request("g", Some(&leader), command).await.unwrap_err();
            assert_eq!(refused, Status::new(RaftError::EINVAL, text));
        }
        for command in [
            CliCommand::GetPeers { only_alive: true },
            CliCommand::ChangePeers(non_member()),
            CliCommand::AddLearners(non_member()),
            CliCommand::TransferLeader(None),
        ] {
            let refused = fixture.send_request("g", Some(follower), command).await.unwrap_err();
            assert!(refused.is(RaftError::EPERM), "{refused}");
        }
        let (cli, group) = (&fixture.cli, id("g"));
        let refused = cli.add_peer(&group, &conf(ALL), &peer("x:1")).await.unwrap_err();
        assert!(refused.is_rejected() && refused.status().is(RaftError::ECATCHUP), "{refused}");
        assert_eq!(text(&cli.get_peers(&group, &conf(ALL)).await.unwrap()), ALL);
    });
}

#[test]
fn adds_removes_and_promotes_learners() {
    within(async {
        let mut fixture = Fixture::with(ALL).await;
        fixture.start("g", "l:1,m:1", "").await;
        let (cli, group, all) = (fixture.cli.clone(), id("g"), conf(ALL));
        let (l, m) = ([peer("l:1")], [peer("m:1")]);
        let last = fixture.add(ALL, 10).await;
        assert_eq!(cli.add_learners(&group, &all, &l).await.unwrap(), l);
        fixture.reach("l:1", last).await;
        assert_eq!(cli.get_learners(&group, &all).await.unwrap(), l);
        assert_eq!(cli.get_alive_learners(&group, &all).await.unwrap(), l);
        assert_eq!(cli.reset_learners(&group, &all, &m).await.unwrap(), m);
        let last = fixture.add(ALL, 10).await;
        fixture.reach("m:1", last).await;
        assert!(
            fixture.node("l:1").status().applied.0 < last,
            "a removed learner receives no entries"
        );
        let voters = cli.learner_to_follower(&group, &all, &m[0]).await.unwrap();
        assert_eq!(text(&voters), "a:1,b:1,c:1,m:1");
        assert_eq!(cli.add_learners(&group, &all, &l).await.unwrap(), l);
        fixture.stop("l:1").await;
        while !cli.get_alive_learners(&group, &all).await.unwrap().is_empty() {
            tick(50).await;
        }
        assert_eq!(cli.get_learners(&group, &all).await.unwrap(), l);
        assert_eq!(cli.remove_learners(&group, &all, &l).await.unwrap(), []);
        assert_eq!(cli.get_members(&group, &all).await.unwrap(), conf("a:1,b:1,c:1,m:1"));
    });
}

#[test]
fn adds_removes_and_replaces_voters() {
    within(async {
        let mut fixture = Fixture::with(ALL).await;
        fixture.start("g", "d:1,e:1,f:1", "").await;
        let (cli, group, all) = (fixture.cli.clone(), id("g"), conf(ALL));
        let last = fixture.add(ALL, 10).await;
        let voters = cli.add_peer(&group, &all, &peer("d:1")).await.unwrap();
        assert_eq!(text(&voters), "a:1,b:1,c:1,d:1");
        fixture.reach("a:1,b:1,c:1,d:1", last).await;
        let voters = cli.remove_peer(&group, &all, &peer("d:1")).await.unwrap();
        assert_eq!(text(&voters), ALL);
        let new = conf("d:1,e:1,f:1");
        let voters = cli.change_peers(&group, &all, new.peers()).await.unwrap();
        assert_eq!(voters, new.peers());
        // The old leader transfers leadership first.
        while !new.contains(&fixture.leader("d:1,e:1,f:1").await) {
            tick(20).await;
        }
        let last = fixture.add("d:1,e:1,f:1", 10).await;
        fixture.reach("d:1,e:1,f:1", last).await;
        assert_eq!(cli.get_members(&group, &new).await.unwrap(), new);
    });
}

#[test]
fn saves_snapshot_on_cli_request() {
    within(async {
        let fixture = Fixture::with(ALL).await;
        let last = fixture.add(ALL, 5).await;
        fixture.reach(ALL, last).await;
        fixture.cli.snapshot(&id("g"), &peer("b:1")).await.unwrap();
        let told = fixture.cli.node_status(&id("g"), &peer("b:1::5")).await.unwrap();
        assert_eq!(told, fixture.node("b:1").status());
        let missing = fixture.cli.node_status(&id("g"), &peer("b:1:7")).await.unwrap_err();
        assert!(missing.is(RaftError::ENOENT), "{missing}");
        let saved = ["a:1", "b:1", "c:1"].map(|me| fixture.node(me).status().snapshot.index.0);
        assert_eq!(saved, [0, last, 0]);
    });
}

#[test]
fn leader_lists_live_peers() {
    within(async {
        let mut fixture = Fixture::with(ALL).await;
        let (cli, group, all) = (fixture.cli.clone(), id("g"), conf(ALL));
        cli.transfer_leader(&group, &all, Some(&peer("b:1"))).await.unwrap();
        assert_eq!(cli.get_leader(&group, &all).await.unwrap(), peer("b:1"));
        assert_eq!(text(&cli.get_alive_peers(&group, &all).await.unwrap()), ALL);
        fixture.stop("a:1").await;
        while text(&cli.get_alive_peers(&group, &all).await.unwrap()) != "b:1,c:1" {
            tick(50).await;
        }
        assert_eq!(text(&cli.get_peers(&group, &all).await.unwrap()), ALL);
        fixture.stop("c:1").await;
        fixture.stop("b:1").await;
        let refused = cli.get_peers(&group, &all).await.unwrap_err();
        assert!(refused.message().contains("Fail to get leader of group g"), "{refused}");
    });
}

#[test]
fn rebalance_spreads_leaders_over_members() {
    within(async {
        let mut fixture = Fixture::new();
        let groups: Vec<GroupId> = (0..8).map(|number| id(&format!("g{number}"))).collect();
        for group in &groups {
            fixture.start(group.as_str(), ALL, ALL).await;
        }
        let (cli, all) = (fixture.cli.clone(), conf(ALL));
        for group in &groups {
            let leader = fixture.leader_of(group.as_str(), ALL).await;
            if leader != peer("a:1") {
                cli.transfer_leader(group, &all, Some(&peer("a:1"))).await.unwrap();
            }
        }
        let mut leaders = BTreeMap::new();
        cli.rebalance(&groups, &all, &mut leaders).await.unwrap();
        let mut led = BTreeMap::new();
        for group in &groups {
            let leader = fixture.leader_of(group.as_str(), ALL).await;
            assert_eq!(leaders[group], leader);
            *led.entry(leader).or_insert(0) += 1;
        }
        assert!(led.len() == 3 && led.values().all(|count| *count <= 3), "{led:?}");
        let with_unknown = [groups[0].clone(), id("unknown")];
        leaders.clear();
        let refused = cli.rebalance(&with_unknown, &all, &mut leaders).await.unwrap_err();
        assert!(refused.status().message().contains("Fail to get leader"), "{refused}");
        assert_eq!(leaders.len(), 1, "the partial result is reported");
        // One member leads both groups. The second cannot transfer leadership during a membership
        // change.
        for group in &groups[..2] {
            if fixture.leader_of(group.as_str(), ALL).await != peer("a:1") {
                cli.transfer_leader(group, &all, Some(&peer("a:1"))).await.unwrap();
            }
        }
        leaders.clear();
        let unreachable = peer("x:1");
        let (not_added, refused) =
            tokio::join!(cli.add_peer(&groups[1], &all, &unreachable), async {
                tick(200).await;
                cli.rebalance(&groups[..2], &conf("a:1,b:1"), &mut leaders).await.unwrap_err()
            });
        assert!(refused.status().message().contains("Fail to transfer leader"), "{refused}");
        assert!(refused.status().is(RaftError::EBUSY) && leaders.len() == 2, "{refused}");
        assert!(not_added.unwrap_err().status().is(RaftError::ECATCHUP));
    });
}

#[test]
fn route_table_finds_leader_and_members() {
    within(async {
        let mut fixture = Fixture::with(ALL).await;
        let (cli, group, table) = (fixture.cli.clone(), id("g"), RouteTable::new());
        let missing = table.refresh_leader(&cli, &group).await.unwrap_err();
        assert!(missing.is(RaftError::ENOENT), "{missing}");
        table.update_configuration(&group, conf(ALL));
        assert_eq!(table.select_leader(&group), None);
        let old = table.refresh_leader(&cli, &group).await.unwrap();
        assert_eq!(table.select_leader(&group), Some(old.clone()));
        table.update_leader(&group, None);
        assert_eq!(table.select_leader(&group), None);
        assert_eq!(table.refresh_leader(&cli, &group).await.unwrap(), old);
        // The table discovers all members, including learners, from one.
        let learner = [peer("l:1")];
        cli.add_learners(&group, &conf(ALL), &learner).await.unwrap();
        table.update_configuration(&group, conf(&old.to_string()));
        assert_eq!(table.select_leader(&group), Some(old.clone()), "it is still a member");
        let members = table.refresh_configuration(&cli, &group).await.unwrap();
        assert_eq!(members, conf("a:1,b:1,c:1,l:1/learner"));
        assert_eq!(table.configuration(&group), Some(members.clone()));
        // Stop the leader, which the table may query first.
        fixture.stop(&old.to_string()).await;
        let new = fixture.leader(ALL).await;
        assert_eq!(table.refresh_leader(&cli, &group).await.unwrap(), new);
        assert_ne!(new, old);
        table.update_configuration(&group, conf("x:1"));
        assert_eq!(table.select_leader(&group), None, "it is no member");
        assert!(table.refresh_leader(&cli, &group).await.is_err());
        assert!(table.refresh_configuration(&cli, &group).await.is_err());
        assert!(table.remove_group(&group) && !table.remove_group(&group));
    });
}

#[test]
fn timed_out_change_is_unknown_and_continues() {
    within(async {
        let mut fixture = Fixture::with(ALL).await;
        let (group, all) = (id("g"), conf(ALL));
        let hasty = fixture.cli.clone().change_timeout(Duration::from_millis(1));
        let unknown = hasty.add_peer(&group, &all, &peer("d:1")).await.unwrap_err();
        assert!(!unknown.is_rejected() && unknown.status().is(RaftError::ETIMEDOUT), "{unknown}");
        fixture.start("g", "d:1", "").await;
        while fixture.cli.get_peers(&group, &all).await.unwrap().len() < 4 {
            tick(50).await;
        }
    });
}

#[test]
fn change_interrupted_on_the_leader_is_unknown() {
    within(async {
        let mut fixture = Fixture::new();
        // Long enough to stop two nodes before the leader detects the loss of quorum.
        fixture.election_timeout_ms = 2500;
        fixture.start("g", ALL, ALL).await;
        let leader = fixture.leader(ALL).await.to_string();
        let last = fixture.add(ALL, 1).await;
        fixture.reach(ALL, last).await;
        let others: Vec<&str> = ALL.split(',').filter(|one| *one != leader).collect();
        for other in &others {
            fixture.stop(other).await;
        }
        let alone = conf(&leader);
        let unknown =
            fixture.cli.remove_peer(&id("g"), &alone, &peer(others[0])).await.unwrap_err();
        assert!(!unknown.is_rejected() && unknown.status().is(RaftError::ETIMEDOUT), "{unknown}");
        assert!(unknown.status().message().contains("may still commit"), "{unknown}");
    });
}
