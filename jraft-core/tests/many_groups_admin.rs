//! Operations on processes that host many groups: listening without groups, listing, replacing a
//! process, rebalancing and shutting down.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use jraft_core::admin::{CliService, GroupResults};
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{Inventory, Listing};
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Access, UserMessage};
use jraft_core::status::{Check, NodeReport};
use jraft_core::{
    ApplyError, Entries, RaftError, RaftGroupBuilder, RaftGroupService, Runtime, StartError,
    StateMachine,
};

use crate::support::cluster::Members;
use crate::support::{
    Sum, block, blocking_runtime, encode_number, in_virtual_time, runtime, runtime_builder,
    sleep_ms, wait_until,
};

const ABC: &str = "a:1,b:1,c:1";

type Cluster = crate::support::Cluster<Sum>;

impl Cluster {
    /// Returns a builder for a member in the process at `address`.
    fn in_process(&mut self, group: &str, address: &str) -> RaftGroupBuilder {
        self.hosts[address.index()].runtime.get_or_insert_with(runtime);
        self.builder_without_storage(group, address, "").in_memory()
    }

    /// Starts the groups with the given numbers in the processes at `addresses`.
    async fn start_groups(&mut self, numbers: std::ops::Range<usize>, addresses: &str, conf: &str) {
        for i in addresses.indexes() {
            self.hosts[i].runtime.get_or_insert_with(runtime);
        }
        for number in numbers {
            self.start_other(&format!("g{number:03}"), addresses, conf).await;
        }
    }

    fn processes(&self) -> impl Iterator<Item = &Runtime> {
        self.hosts.iter().flat_map(|host| &host.runtime)
    }

    fn reports(&self) -> Vec<NodeReport> {
        let nodes = self.processes().flat_map(|runtime| runtime.nodes());
        nodes.map(|node| node.report()).collect()
    }

    /// Waits until `count` groups have a leader whose members are all healthy.
    async fn wait_until_healthy(&self, count: usize) {
        let is_healthy =
            |node: &&NodeReport| node.status.is_leader() && node.unhealthy_peers().count() == 0;
        while self.reports().iter().filter(is_healthy).count() < count {
            sleep_ms(100).await;
        }
    }

    /// Returns the number of leaders in each process, in the order of their addresses.
    fn leader_counts(&self) -> Vec<usize> {
        let count =
            |runtime: &Runtime| runtime.nodes().iter().filter(|node| node.is_leader()).count();
        self.processes().map(count).collect()
    }

    /// Returns the number of groups for each configuration, according to their leaders.
    fn configurations(&self) -> Vec<(String, usize)> {
        let mut counts = BTreeMap::new();
        for leader in self.reports().iter().filter(|node| node.status.is_leader()) {
            *counts.entry(leader.status.conf.to_string()).or_default() += 1;
        }
        counts.into_iter().collect()
    }

    async fn move_leaders_to(&self, address: &str) {
        let peer = address.parse().unwrap();
        for node in self.reports().iter().filter(|node| node.status.is_leader()) {
            if node.status.conf.contains(&peer) {
                self.cli()
                    .transfer_leader(&node.status.group, &node.status.conf, Some(&peer))
                    .await
                    .unwrap();
            }
        }
    }

    async fn replace(&self, old: &str, new: &str) -> GroupResults {
        let (seeds, old, new) = ([endpoint("a:1")], endpoint(old), endpoint(new));
        self.cli().replace_everywhere(&seeds, &old, &new).await.unwrap()
    }
}

fn endpoint(address: &str) -> Endpoint {
    address.parse().unwrap()
}

fn failures(results: &GroupResults) -> Vec<(&str, RaftError)> {
    let errors = results.iter().filter_map(|(group, result)| Some((group, result.as_ref().err()?)));
    errors.map(|(group, error)| (group.as_str(), error.status().error())).collect()
}

#[cfg(feature = "bolt")]
#[test]
fn port_and_handler_outlive_groups() {
    crate::support::in_real_time(async {
        let (server, client) = (Runtime::builder().insecure().build().unwrap(), runtime());
        let port = crate::support::ports::ReservedPort::new();
        let address = port.address();
        let endpoint = endpoint(&address);
        // Only Linux lets a second socket bind the wildcard address of a reserved port.
        let host = if cfg!(target_os = "linux") { "0.0.0.0" } else { "127.0.0.1" };
        server.listen(&*format!("{host}:{}", endpoint.port())).await.unwrap();
        let count = |runtime: Runtime, _| async move {
            Ok(UserMessage::new("count", runtime.nodes().len().to_string()))
        };
        server.on_request("count", Access::Anyone, count).unwrap();
        let (cli, client) = (CliService::new(&client), client.user_client());
        let timeout = Duration::from_secs(60);
        let request_count = || client.invoke(&endpoint, UserMessage::new("count", ""), timeout);
        assert_eq!(cli.list_groups(&endpoint).await.unwrap(), []);

        let builder = RaftGroupService::builder("g", &*address).runtime(&server);
        let engine = jraft_core::memory::MemoryLogEngine::new();
        let builder = builder.log_engine(&jraft_core::storage::SharedLogEngine::new(engine));
        let service = builder.start(Sum::default()).await.unwrap();
        assert_eq!(request_count().await.unwrap().body, "1");
        assert_eq!(cli.list_groups(&endpoint).await.unwrap()[0].status.group.as_str(), "g");
        service.shutdown().await.unwrap();
        assert_eq!(request_count().await.unwrap().body, "0");
        assert_eq!(cli.list_groups(&endpoint).await.unwrap(), []);
        server.shutdown().await.unwrap();
        cli.list_groups(&endpoint).await.unwrap_err();
    });
}

#[test]
fn runtime_and_groups_cannot_handle_same_request() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        let service = cluster.in_process("g", "a:1").start(Sum::default()).await.unwrap();
        let add_to_group = |name| {
            service.on_request(name, Access::Anyone, |_, _| async { Ok(UserMessage::new("", "")) })
        };
        add_to_group("first").unwrap();
        let respond = |_, _| async { Ok(UserMessage::new("", "")) };
        let register = |name| cluster.runtime_of("a:1").on_request(name, Access::Anyone, respond);
        assert!(matches!(register("first"), Err(StartError::Duplicate(_))));
        register("second").unwrap();
        assert!(matches!(register("second"), Err(StartError::Duplicate(_))));
        assert!(matches!(add_to_group("second"), Err(StartError::Duplicate(_))));
    });
}

/// A state machine that takes one second to shut down.
struct SlowShutdown;

impl StateMachine for SlowShutdown {
    fn on_apply(&mut self, _: &mut Entries<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn on_shutdown(&mut self) {
        block(sleep_ms(1000));
    }
}

#[test]
fn runtime_stops_groups_concurrently() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.hosts["a:1".index()].runtime = Some(blocking_runtime());
        for group in ["f", "g", "h"] {
            let service = cluster.in_process(group, "a:1").start(SlowShutdown).await.unwrap();
            cluster.others.push(service);
        }
        let clock = cluster.runtime_of("a:1").env().clock;
        let start = clock.now();
        cluster.runtime_of("a:1").shutdown().await.unwrap();
        assert_eq!(clock.now().since(start).as_secs(), 1);
    });
}

#[test]
fn lists_groups_of_one_port_in_pages() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..600, "a:1", "").await;
        let same_runtime = cluster.runtime_of("a:1").clone();
        cluster.hosts["b:1".index()].runtime = Some(same_runtime);
        let builder =
            cluster.in_process("private", "b:1").configure(|options| options.disable_cli = true);
        let _private = builder.start(Sum::default()).await.unwrap();
        let builder =
            cluster.in_process("g100x", "a:1").configure(|options| options.disable_cli = true);
        let _omitted = builder.start(Sum::default()).await.unwrap();

        let nodes = cluster.cli().list_groups(&endpoint("a:1")).await.unwrap();
        let names = nodes.iter().map(|node| node.status.group.to_string());
        assert!(names.eq((0..600).map(|number| format!("g{number:03}"))), "{} nodes", nodes.len());
        assert_eq!(nodes[0].failed_checks.keys().next(), Some(&Check::Member));
        let inventory = cluster
            .cli()
            .discover(Inventory::default(), &[endpoint("a:1").into()], Duration::from_secs(1))
            .await;
        assert_eq!(inventory.processes[&endpoint("a:1")], Listing::Listed { hidden: 1 });
        for (address, code) in [("b:1", RaftError::EACCES), ("c:1", RaftError::EHOSTDOWN)] {
            assert_eq!(
                cluster.cli().list_groups(&endpoint(address)).await.unwrap_err().status().error(),
                code
            );
        }
    });
}

#[test]
fn replaces_stopped_process_and_resumes_with_remaining_groups() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..20, ABC, ABC).await;
        // The seed `a:1` is not a member of the next group, and `c:1` is only a learner in it.
        cluster.start_groups(20..21, "b:1,c:1", "b:1,c:1/learner").await;
        cluster.start_groups(21..22, "a:1,b:1", "a:1,b:1").await;
        cluster.start_groups(22..23, "a:1,c:1,d:1", "a:1,c:1,d:1").await;
        cluster.wait_until_healthy(23).await;
        cluster.runtime_of("c:1").shutdown().await.unwrap();
        cluster.start_groups(1..21, "d:1", "").await;
        let progress = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&progress);
        let cli =
            cluster.cli().on_progress(move |done, total| sink.lock().unwrap().push((done, total)));

        let results = cli
            .replace_everywhere(&[endpoint("a:1")], &endpoint("c:1"), &endpoint("d:1"))
            .await
            .unwrap();
        assert_eq!(failures(&results), [("g000", RaftError::ENOENT), ("g022", RaftError::EINVAL)]);
        assert!(progress.lock().unwrap().iter().copied().eq((0..=22).map(|done| (done, 22))));
        cluster.start_groups(0..1, "d:1", "").await;
        sleep_ms(500).await;
        let results = cluster.replace("c:1", "d:1").await;
        assert_eq!((results.len(), failures(&results)), (2, vec![("g022", RaftError::EINVAL)]));
        let expected =
            [("a:1,b:1", 1), ("a:1,b:1,d:1", 20), ("a:1,c:1,d:1", 1), ("b:1,d:1/learner", 1)];
        assert_eq!(
            cluster.configurations(),
            expected.map(|(conf, count)| (conf.to_owned(), count))
        );
    });
}

#[test]
fn replaces_process_that_leads_all_groups() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..20, ABC, ABC).await;
        cluster.wait_until_healthy(20).await;
        cluster.move_leaders_to("a:1").await;
        cluster.start_groups(0..20, "d:1", "").await;
        let results = cluster.replace("a:1", "d:1").await;
        assert_eq!((results.len(), failures(&results)), (20, vec![]));
        wait_until(|| cluster.leader_counts()[1..].iter().sum::<usize>() == 20).await;
        assert_eq!(cluster.configurations(), [("d:1,b:1,c:1".to_owned(), 20)]);
    });
}

#[test]
fn replacing_unknown_address_fails_unless_replacement_is_complete() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..2, ABC, ABC).await;
        cluster.wait_until_healthy(2).await;
        cluster.start_groups(0..2, "d:1", "").await;
        let (seeds, typo, new) = ([endpoint("a:1")], endpoint("c:2"), endpoint("d:1"));
        let error = cluster.cli().replace_everywhere(&seeds, &typo, &new).await.unwrap_err();
        assert!(error.status().message().ends_with("members found: a:1, b:1, c:1"), "{error}");
        assert_eq!(cluster.replace("c:1", "d:1").await.len(), 2);
        cluster.runtime_of("c:1").shutdown().await.unwrap();
        sleep_ms(5000).await;
        assert!(cluster.replace("c:1", "d:1").await.is_empty());
    });
}

/// Adds a voter after each step of the replacement in turn.
#[test]
fn replacement_preserves_concurrent_membership_change() {
    for steps in 0..15 {
        in_virtual_time(async move {
            let mut cluster = Cluster::new();
            cluster.start_groups(0..1, ABC, ABC).await;
            cluster.wait_until_healthy(1).await;
            cluster.move_leaders_to("a:1").await;
            cluster.start_groups(0..1, "d:1,e:1", "").await;
            let mut replacement = std::pin::pin!(cluster.replace("c:1", "d:1").fuse());
            let mut results = None;
            for _ in 0..steps {
                results = results.or_else(|| (&mut replacement).now_or_never());
                sleep_ms(1).await;
            }
            let leader = cluster.others[0].node();
            while leader.add_peer("e:1".parse().unwrap()).await.is_err() {
                sleep_ms(100).await;
            }
            let results = match results {
                Some(results) => results,
                None => replacement.await,
            };
            assert_eq!(failures(&results), [], "after {steps} steps");
            assert_eq!(leader.status().conf.to_string(), "a:1,b:1,d:1,e:1", "after {steps} steps");
        });
    }
}

#[test]
fn shutdown_spreads_leaderships_over_remaining_processes() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..60, ABC, ABC).await;
        cluster.wait_until_healthy(60).await;
        cluster.move_leaders_to("a:1").await;
        sleep_ms(500).await;
        cluster.runtime_of("a:1").shutdown().await.unwrap();
        wait_until(|| cluster.leader_counts()[1..].iter().sum::<usize>() == 60).await;
        let counts = cluster.leader_counts();
        assert!(counts[1..].iter().all(|count| *count >= 20), "{counts:?}");
    });
}

#[test]
fn rebalances_groups_with_different_members() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..12, ABC, ABC).await;
        cluster.start_groups(12..20, "c:1,d:1,e:1", "c:1,d:1,e:1").await;
        cluster.wait_until_healthy(20).await;
        cluster.move_leaders_to("c:1").await;
        sleep_ms(500).await;
        let seeds = [endpoint("a:1")];
        let results = cluster.cli().rebalance_everywhere(&seeds).await.unwrap();
        assert_eq!((results.len(), failures(&results)), (16, vec![]));
        assert_eq!(cluster.leader_counts(), [4; 5]);
        let is_healthy = |node: &NodeReport| node.is_ready() && node.unhealthy_peers().count() == 0;
        assert!(cluster.reports().iter().all(is_healthy));
        assert!(cluster.cli().rebalance_everywhere(&seeds).await.unwrap().is_empty());

        cluster.move_leaders_to("c:1").await;
        let groups: Vec<_> = cluster.reports().into_iter().map(|node| node.status.group).collect();
        let conf = "a:1,d:1".parse().unwrap();
        cluster.cli().rebalance(&groups, &conf).await.unwrap();
        assert_eq!(cluster.leader_counts(), [4; 5]);
    });
}

#[test]
fn periodic_rebalancing_gives_late_process_its_share() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        for host in &mut cluster.hosts[..3] {
            host.runtime =
                Some(runtime_builder().rebalance_interval(Duration::from_secs(2)).build().unwrap());
        }
        let conf = "a:1,b:1";
        cluster.start_groups(0..12, conf, conf).await;
        cluster.wait_until_healthy(12).await;
        cluster.start_groups(0..12, "c:1", "").await;
        for node in cluster.reports().iter().filter(|node| node.status.is_leader()) {
            let new = "c:1".parse().unwrap();
            // A transfer may be in progress.
            while cluster.cli().add_peer(&node.status.group, &node.status.conf, &new).await.is_err()
            {
                sleep_ms(100).await;
            }
        }
        wait_until(|| cluster.leader_counts() == [4; 3]).await;
        let terms = || cluster.reports().iter().map(|node| node.status.term.0).sum::<u64>();
        sleep_ms(500).await;
        let terms_when_balanced = terms();
        sleep_ms(10_000).await;
        assert_eq!(terms(), terms_when_balanced, "balanced leaders must not move");
    });
}

#[test]
fn idle_group_records_no_load_samples_beside_busy_group() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        let engine = jraft_core::memory::MemoryLogEngine::new();
        let engine = jraft_core::storage::SharedLogEngine::new(engine);
        for group in ["busy", "idle"] {
            let builder = cluster.in_process(group, "a:1").initial_conf("a:1").log_engine(&engine);
            cluster.others.push(builder.start(Sum::default()).await.unwrap());
        }
        cluster.wait_until_healthy(2).await;
        for _ in 0..90 {
            cluster.others[0].node().propose::<i64>(encode_number(1)).await.unwrap();
            sleep_ms(500).await;
        }
        let samples = |service: &RaftGroupService| {
            let records = service.node().recorder();
            records.iter().filter(|record| record.text.contains("entries written")).count()
        };
        assert_eq!(cluster.others.iter().map(samples).collect::<Vec<_>>(), [4, 0]);
    });
}

#[test]
fn replacement_reports_waiting_group_that_it_cannot_find() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        cluster.start_groups(0..1, ABC, ABC).await;
        cluster.start_groups(1..2, "c:1,e:1,f:1", "c:1,e:1,f:1").await;
        cluster.wait_until_healthy(2).await;
        cluster.runtime_of("c:1").shutdown().await.unwrap();
        cluster.start_groups(0..2, "d:1", "").await;
        let results = cluster.replace("c:1", "d:1").await;
        assert_eq!(failures(&results), [("g001", RaftError::EINVAL)]);
    });
}
