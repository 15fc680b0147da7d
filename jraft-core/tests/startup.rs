//! Tests how the builder validates members, addresses and paths.
#![cfg(feature = "wal")]

use std::net::TcpStream;

use jraft_core::{AppHandle, RaftGroupBuilder, RaftGroupService, StartError, memory::Network};

use crate::support::counter::Counter;
use crate::support::ports::ReservedPort;
use crate::support::{TEST_TIMEOUT, in_real_time, in_virtual_time, runtime};

type StartResult = Result<RaftGroupService<AppHandle<Counter>>, StartError>;

#[test]
fn node_without_configuration_waits_to_be_added() {
    in_virtual_time(async {
        let (runtime, network) = (runtime(), Network::new());
        let start = async |address: &str, conf: &str| -> StartResult {
            let builder =
                RaftGroupService::builder("sum", address).initial_conf(conf).runtime(&runtime);
            builder.in_memory(&network).start_app(Counter::default()).await
        };
        let first = start("a:1", "a:1").await.unwrap();
        first.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        for (address, empty_conf) in [("b:1", ""), ("c:1", "-")] {
            let joiner = start(address, empty_conf).await.unwrap();
            first.node().add_peer(address.parse().unwrap()).await.unwrap();
            joiner.handle().propose(1).await.unwrap();
            first.node().remove_peer(address.parse().unwrap()).await.unwrap();
            joiner.shutdown().await;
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
        service.shutdown().await;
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
