//! Tests groups that use gRPC. `jraft-rpc/tests/grpc.rs` tests individual connections.

use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_core::option::RpcProtocol;
use jraft_core::{Error, RuntimeBuilder, TlsFiles};
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::world::World;

fn runtime(world: &World) -> RuntimeBuilder {
    let mut options = cluster::runtime_options();
    options.rpc_protocol = RpcProtocol::Grpc;
    world.runtime().options(options)
}

fn start_group(world: &World, name: &'static str) -> TestCluster {
    let mut group = TestCluster::unstarted_in(world, name);
    let options = cluster::options(/* election_timeout_ms */ 1000);
    for index in 0..3 {
        group.start_node_on(&runtime(world).build().unwrap(), index, &options);
    }
    group.commit_value(1);
    group
}

/// A SOFAJRaft follower resets a request of more than 4 MiB, so such an entry would block the log.
#[test]
fn entry_that_sofajraft_cannot_receive_is_rejected() {
    let world = World::with_virtual_time();
    let mut group = start_group(&world, "size");
    let proposal = group.node(group.await_leader()).propose::<usize>(vec![0; 5_000_000]);
    let error = world.block_on(proposal).unwrap_err();
    assert!(matches!(error, Error::Rejected(_)), "{error}");
    assert!(error.to_string().contains("max_inbound_message_size"), "{error}");
    group.commit_value(2);
    group.await_convergence();
    group.shutdown();
}

#[test]
fn member_with_lower_size_limit_is_reported_and_continues_with_higher_one() {
    let world = World::with_virtual_time();
    let mut group = start_group(&world, "limits");
    let leader = group.await_leader();
    let follower = (leader + 1) % 3;
    let options = cluster::options(/* election_timeout_ms */ 1000);
    group.stop(follower);
    // The follower will receive these entries in one request.
    let proposals = (0..200).map(|_| group.node(leader).propose::<usize>(vec![0; 8]));
    world.block_on(try_join_all(proposals)).unwrap();

    let mut lower = group.node(leader).options().clone();
    lower.runtime.max_frame_bytes = 1024;
    lower.raft.max_body_size = 512;
    lower.raft.max_byte_count_per_rpc = 512;
    let lower_runtime = world.runtime().options(lower.runtime.clone()).build().unwrap();
    group.start_node_on(&lower_runtime, follower, &lower);

    // The responses to heartbeats must not hide the error.
    world.wait(Duration::from_secs(5));
    for _ in 0..20 {
        let report = &group.node(leader).report().peers[group.node(follower).id()];
        let error = report.error.as_deref().unwrap_or_default();
        assert!(error.contains("exceeds `max_frame_bytes` (1024)"), "{report:?}");
        world.wait(Duration::from_millis(30));
    }

    group.stop(follower);
    group.start_node_on(&runtime(&world).build().unwrap(), follower, &options);
    group.await_equal_indexes_at_least(1);
    group.shutdown();
}

#[test]
fn tls_is_rejected() {
    let files = TlsFiles::new("own.pem", "own.key", "ca.pem");
    let error = runtime(&World::with_virtual_time()).tls(files).build().unwrap_err();
    assert!(error.to_string().contains("gRPC has no TLS"), "{error}");
}
