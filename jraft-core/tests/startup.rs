//! Builder validation of members, addresses and paths.
#![cfg(feature = "wal")]

use std::net::TcpStream;

use jraft_core::{AppHandle, RaftGroupBuilder, RaftGroupService, StartError, memory::Network};

use crate::support::counter::Counter;
use crate::support::ports::ReservedPort;
use crate::support::{LIMIT, in_real_time, runtime, within};

type Started = Result<RaftGroupService<AppHandle<Counter>>, StartError>;

#[test]
fn a_node_without_members_waits_to_be_added() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let start = async |me: &str, conf: &str| -> Started {
            let builder = RaftGroupService::builder("sum", me).initial_conf(conf).runtime(&runtime);
            builder.in_memory(&network).start_app(Counter::default()).await
        };
        let first = start("a:1", "a:1").await.unwrap();
        first.node().wait_for_leader(LIMIT).await.unwrap();
        for (me, nobody) in [("b:1", ""), ("c:1", "-")] {
            let waits = start(me, nobody).await.unwrap();
            first.node().add_peer(me.parse().unwrap()).await.unwrap();
            waits.handle().propose(1).await.unwrap();
            first.node().remove_peer(me.parse().unwrap()).await.unwrap();
            waits.shutdown().await;
        }
        for (conf, reason) in [("d:1,-", "peer id \"-\""), ("d:1,e:1,e:1", "e:1 is listed twice")] {
            let error = start("d:1", conf).await.err().unwrap();
            // A `main` that returns the error prints it with `Debug`.
            assert!(format!("{error:?}").contains(reason), "{error:?}");
        }
    });
}

#[test]
fn unbindable_address_error_suggests_listen_address() {
    // Checks which TCP addresses are bound.
    in_real_time(async {
        let port = ReservedPort::new();
        let free = port.number();
        // This name never resolves.
        let me = format!("node.invalid:{free}");
        let dir = tempfile::tempdir().unwrap();
        let start = async |change: &dyn Fn(RaftGroupBuilder) -> RaftGroupBuilder| -> Started {
            let builder = RaftGroupService::builder("sum", &*me).initial_conf(&*me);
            change(builder.data_dir(dir.path())).start_app(Counter::default()).await
        };
        let error = start(&|builder| builder).await.err().unwrap().to_string();
        assert!(error.contains("`RaftGroupBuilder::listen`"), "{error}");
        let service = start(&|builder| builder.listen(format!("127.0.0.2:{free}"))).await.unwrap();
        assert!(TcpStream::connect(("127.0.0.2", free)).is_ok());
        assert!(TcpStream::connect(("127.0.0.1", free)).is_err());
        service.shutdown().await;
        assert!(start(&|builder| builder.listen("nonsense")).await.is_err());
    });
}

#[test]
fn an_empty_path_is_no_data_directory() {
    let builder = RaftGroupService::builder("sum", "a:1").initial_conf("a:1").data_dir("");
    let started = within(async { builder.runtime(&runtime()).start_app(Counter::default()).await });
    let error = started.err().unwrap();
    assert!(matches!(error, StartError::Missing { call: "data_dir", .. }), "{error}");
}
