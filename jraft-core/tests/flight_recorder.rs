//! Tests that the flight recorder records who requested an operation, and samples the load
//! periodically.

use crate::support::{
    Cluster, Sum, encode_number, in_virtual_time, runtime, sleep_ms, test_options,
};
use jraft_core::admin::{Cause, explain};
use jraft_core::internal::RuntimeExt;
use jraft_core::{Node, RaftGroupService};
use jraft_spi::message::{CliCommand, CliRequest, RaftRequest};
use jraft_spi::rpc::RaftServerService;

/// Waits until the node's flight recorder has a record that contains `text`, and returns the
/// record's full text.
async fn wait_for_record(node: &Node, text: &str) -> String {
    loop {
        let records = node.recorder();
        if let Some(record) = records.iter().find(|record| record.text.contains(text)) {
            return record.text.clone();
        }
        sleep_ms(20).await;
    }
}

#[test]
fn records_caller_of_leadership_transfer() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let node = cluster.leader_node().await;
        node.propose::<i64>(encode_number(1)).await.unwrap();
        let request = RaftRequest::Cli(CliRequest {
            group: "g".parse().unwrap(),
            peer: Some(node.id().clone()),
            command: CliCommand::TransferLeader(/* target */ None),
            caller: "10.0.0.7 (alice)".to_owned(),
        });
        cluster.runtime.node_manager().handle_async(request).await.unwrap();
        wait_for_record(&node, "transfer leadership to the best follower; from=10.0.0.7 (alice)")
            .await;
        node.watch()
            .until(|status| status.leader.as_ref().is_some_and(|leader| leader != node.id()))
            .await
            .unwrap();
        let records: Vec<_> = cluster.nodes().flat_map(|node| node.recorder()).collect();
        // `explain` diagnoses each leader change in the records. Take the latest one.
        let diagnosis = explain(&records).pop().unwrap();
        assert_eq!(diagnosis.code, Cause::Transfer, "{}", diagnosis.text);
        assert!(
            diagnosis.text.contains("10.0.0.7 (alice) requested a leadership transfer to"),
            "{}",
            diagnosis.text
        );
    });
}

#[test]
fn busy_node_records_periodic_samples() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.in_memory().options(test_options());
        let service = builder.start(Sum::default()).await.unwrap();
        let node = service.node();
        node.watch().until(|status| status.leader.is_some()).await.unwrap();
        let load = async {
            loop {
                node.propose::<i64>(encode_number(1)).await.unwrap();
                // Pause between proposals, because virtual time advances only while all tasks are
                // idle.
                sleep_ms(20).await;
            }
        };
        let sample = tokio::select! {
            biased;
            sample = wait_for_record(node, "entries written") => sample,
            () = load => unreachable!("the load loop never ends"),
        };
        assert!(sample.starts_with("in 10 s: ") && !sample.contains(": 0 entries"), "{sample}");
    });
}
