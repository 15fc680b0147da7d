//! The flight recorder: who requested an operation, and periodic load samples.

use crate::support::{Sum, TestCluster, number, quick, runtime, tick, within};
use jraft_core::admin::{Cause, explain};
use jraft_core::memory::Network;
use jraft_core::rpc::RaftServerService;
use jraft_core::rpc::message::{CliCommand, CliRequest, RaftRequest};
use jraft_core::{Node, RaftGroupService};

/// Waits for a record that contains the given text, and returns it.
async fn wait_for_record(node: &Node, what: &str) -> String {
    loop {
        let records = node.recorder();
        if let Some(found) = records.iter().find(|record| record.text.contains(what)) {
            return found.text.clone();
        }
        tick(20).await;
    }
}

#[test]
fn records_who_requested_a_transfer() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let node = cluster.leader_node().await;
        node.propose::<i64>(number(1)).await.unwrap();
        let request = RaftRequest::Cli(CliRequest {
            group: "test".parse().unwrap(),
            peer: Some(node.id().clone()),
            command: CliCommand::TransferLeader(None),
            caller: "10.0.0.7 (alice)".to_owned(),
        });
        cluster.runtime.node_manager().handle_async(request).await.unwrap();
        wait_for_record(&node, "transfer leadership to the best follower; from=10.0.0.7 (alice)")
            .await;
        node.watch()
            .until(|status| status.leader.as_ref().is_some_and(|new| new != node.id()))
            .await;
        let records: Vec<_> =
            cluster.services.iter().flat_map(|one| one.node().recorder()).collect();
        let last = explain(&records).pop().unwrap();
        assert_eq!(last.code, Cause::Transfer, "{}", last.text);
        assert!(
            last.text.contains("10.0.0.7 (alice) requested a leadership transfer to"),
            "{}",
            last.text
        );
    });
}

#[test]
fn busy_node_records_periodic_samples() {
    within(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.in_memory(&Network::new()).options(quick());
        let service = builder.start(Sum::default()).await.unwrap();
        let node = service.node();
        node.watch().until(|status| status.leader.is_some()).await;
        let busy = async {
            loop {
                node.propose::<i64>(number(1)).await.unwrap();
                // Virtual time advances only while the node is idle.
                tick(20).await;
            }
        };
        let pulse = tokio::select! {
            biased;
            pulse = wait_for_record(node, "entries written") => pulse,
            () = busy => unreachable!("it goes on for ever"),
        };
        assert!(pulse.starts_with("in 10 s: ") && !pulse.contains(": 0 entries"), "{pulse}");
    });
}
