//! Tests how the builder validates members, addresses and paths.
#![cfg(feature = "wal")]

use std::net::TcpStream;

use jraft_core::{AppHandle, RaftGroupBuilder, RaftGroupService, StartError};
use jraft_test_support::files::member_dir;

#[cfg(feature = "bolt")]
use {crate::recovery::builder, crate::support::sleep_ms, jraft_rpc::internal::PipeNet};

use crate::support::counter::Counter;
use crate::support::ports::ReservedPort;
use crate::support::{TEST_TIMEOUT, in_real_time, in_virtual_time, runtime};

type StartResult = Result<RaftGroupService<AppHandle<Counter>>, StartError>;

#[test]
fn node_without_configuration_waits_to_be_added() {
    in_virtual_time(async {
        let runtime = runtime();
        let start = async |address: &str, conf: &str| -> StartResult {
            let builder =
                RaftGroupService::builder("sum", address).initial_conf(conf).runtime(&runtime);
            builder.in_memory().start_app(Counter::default()).await
        };
        let first = start("a:1", "a:1").await.unwrap();
        first.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        for (address, empty_conf) in [("b:1", ""), ("c:1", "-")] {
            let joiner = start(address, empty_conf).await.unwrap();
            first.node().add_peer(address.parse().unwrap()).await.unwrap();
            joiner.handle().propose(1).await.unwrap();
            first.node().remove_peer(address.parse().unwrap()).await.unwrap();
            joiner.shutdown().await.unwrap();
        }
        for (conf, reason) in [("d:1,-", "peer id \"-\""), ("d:1,e:1,e:1", "e:1 is listed twice")] {
            let error = start("d:1", conf).await.err().unwrap();
            // Check the `Debug` output, because that is what users see when `main` returns the
            // error.
            assert!(format!("{error:?}").contains(reason), "{error:?}");
        }
    });
}

#[test]
#[cfg(feature = "bolt")]
fn members_with_different_initial_configurations_do_not_bootstrap() {
    in_virtual_time(async {
        let (dirs, net) = (tempfile::tempdir().unwrap(), PipeNet::new());
        let start = async |address: &str, conf: &str| {
            let builder = builder(&net, address, conf, &member_dir(dirs.path(), address));
            builder.start_app(Counter::default()).await.unwrap()
        };
        let a = start("a:1", "a:1,b:1,c:1").await;
        let b = start("b:1", "c:1,b:1,a:1").await;
        let c = start("c:1", "a:1,c:1").await;
        sleep_ms(10_000).await;
        for service in [&a, &c] {
            let reason = service.node().status().no_leader.expect("no leader").to_string();
            assert!(reason.contains(" a:1,b:1,c:1") && reason.contains(" a:1,c:1"), "{reason}");
        }
        c.shutdown().await.unwrap();
        let c = start("c:1", "a:1,b:1,c:1").await;
        b.handle().propose(1).await.unwrap();
        // A leader adds a member whatever its initial configuration is.
        let d = start("d:1", "a:1,d:1").await;
        let leader = b.node().leader().unwrap();
        let nodes = [a.node(), b.node(), c.node()];
        let leader = nodes.into_iter().find(|node| *node.id() == leader).unwrap();
        leader.add_peer(d.node().id().clone()).await.unwrap();
        assert_eq!(d.handle().propose(1).await.unwrap(), 2);
    });
}

#[test]
#[cfg(feature = "bolt")]
fn names_member_of_destroyed_group_that_prevents_bootstrap() {
    in_virtual_time(async {
        let (dirs, net) = (tempfile::tempdir().unwrap(), PipeNet::new());
        let start = async |address: &str, conf: &str| {
            let builder = builder(&net, address, conf, &member_dir(dirs.path(), address));
            builder.start_app(Counter::default()).await.unwrap()
        };
        let (a, old) = (start("a:1", "a:1,old:1").await, start("old:1", "a:1,old:1").await);
        old.handle().propose(1).await.unwrap();
        a.destroy().await.unwrap();
        let a = start("a:1", "a:1,b:1").await;
        sleep_ms(3000).await;
        let b = start("b:1", "a:1,b:1").await;
        sleep_ms(3000).await;
        let reason = a.node().status().no_leader.unwrap().to_string();
        assert!(reason.contains("If that group was destroyed, stop old:1"), "{reason}");
        let reason = b.node().status().no_leader.unwrap().to_string();
        assert!(reason.contains("a:1 rejected") && !reason.contains("reset-peers"), "{reason}");
        old.shutdown().await.unwrap();
        b.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        assert_eq!(b.handle().propose(5).await.unwrap(), 5);
    });
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
fn unbindable_address_error_suggests_listen_address() {
    // Runs in real time, because the test opens real TCP sockets to check which addresses are
    // bound.
    in_real_time(async {
        let port = ReservedPort::new();
        let port_number = port.number();
        // This name never resolves.
        let address = format!("node.invalid:{port_number}");
        let dir = tempfile::tempdir().unwrap();
        let start =
            async |configure: &dyn Fn(RaftGroupBuilder) -> RaftGroupBuilder| -> StartResult {
                let builder = RaftGroupService::builder("sum", &*address).initial_conf(&*address);
                configure(builder.data_dir(dir.path())).start_app(Counter::default()).await
            };
        let error = start(&|builder| builder).await.err().unwrap().to_string();
        assert!(error.contains("`RaftGroupBuilder::listen`"), "{error}");
        let service =
            start(&|builder| builder.listen(format!("127.0.0.2:{port_number}"))).await.unwrap();
        assert!(TcpStream::connect(("127.0.0.2", port_number)).is_ok());
        assert!(TcpStream::connect(("127.0.0.1", port_number)).is_err());
        service.shutdown().await.unwrap();
        assert!(start(&|builder| builder.listen("nonsense")).await.is_err());
    });
}

#[test]
fn rejects_empty_data_directory_path() {
    let builder = RaftGroupService::builder("sum", "a:1").initial_conf("a:1").data_dir("");
    let result =
        in_virtual_time(async { builder.runtime(&runtime()).start_app(Counter::default()).await });
    let error = result.err().unwrap();
    assert!(matches!(error, StartError::Missing { call: "data_dir", .. }), "{error}");
}
