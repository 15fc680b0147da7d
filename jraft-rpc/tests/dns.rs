//! Connections to host names while DNS is slow or fails.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use jraft_rpc::internal::{BoltRpcFactory, PipeNet};
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::env::BoxFuture;
use jraft_spi::message::RaftRequest;
use jraft_spi::rpc::RaftRpcFactory;
use jraft_spi::{Endpoint, RpcProtocol, RuntimeOptions};
use parking_lot::Mutex;

use crate::support::*;

const MEMBER: &str = "member:1";
const ADDRESSES: [&str; 2] = ["127.0.0.1:1", "127.0.0.2:1"];

/// A network in which `MEMBER` is a host name.
#[derive(Clone, Default)]
struct DnsNet {
    pipes: PipeNet,
    options: RuntimeOptions,
    /// The duration of a lookup in milliseconds, and its result. `None` makes it fail.
    record: Arc<Mutex<(u64, Option<&'static str>)>>,
    lookups: Arc<AtomicU32>,
}

impl DnsNet {
    fn set_record(&self, delay_ms: u64, address: Option<&'static str>) {
        *self.record.lock() = (delay_ms, address);
    }

    /// Like a real lookup, this one runs even while its future is not polled.
    fn lookup(&self) -> BoxFuture<'static, io::Result<SocketAddr>> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let (delay_ms, address) = *self.record.lock();
        #[allow(clippy::disallowed_methods, reason = "stands in for the resolver's thread")]
        let delay = tokio::spawn(wait_ms(delay_ms));
        Box::pin(async move {
            delay.await?;
            Ok(address.ok_or_else(|| io::Error::other("no such host"))?.parse().unwrap())
        })
    }

    async fn start_server(&self, address: &str) -> Server {
        Server::start_at(address, Arc::new(self.clone()), Arc::default(), self.options.clone())
            .await
    }

    /// Returns a function that pings `MEMBER`, always through the same client.
    fn pinger(&self) -> impl AsyncFn() -> Result<(), String> {
        let factory = BoltRpcFactory::new(env(), Arc::new(self.clone()), self.options.clone());
        let client = factory.client();
        async move || {
            let result = client.call(&MEMBER.parse().unwrap(), RaftRequest::Ping, TIMEOUT).await;
            result.map(drop).map_err(|error| error.to_string())
        }
    }
}

impl Net for DnsNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        if to.to_string() != MEMBER {
            return self.pipes.connect(to);
        }
        let (pipes, lookup) = (self.pipes.clone(), self.lookup());
        Box::pin(async move { pipes.connect(&lookup.await?.to_string().parse().unwrap()).await })
    }

    fn addresses(&self, _: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let lookup = self.lookup();
        Box::pin(async move { Ok(vec![lookup.await?]) })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.pipes.listen(endpoint)
    }
}

#[test]
fn connects_although_lookup_exceeds_connect_timeout() {
    run_paused(async {
        let net = DnsNet::default();
        net.set_record(1500, Some(ADDRESSES[0]));
        let _server = net.start_server(ADDRESSES[0]).await;
        let ping = net.pinger();
        let first_result = ping().await;
        wait_ms(600).await;
        ping().await.unwrap();
        let error = first_result.unwrap_err();
        assert!(error.contains("DNS lookup of member did not complete within 1s"), "{error}");
        assert_eq!(net.lookups.load(Ordering::Relaxed), 1);
    });
}

#[test]
fn reconnects_to_last_address_while_dns_is_unavailable() {
    for (delay_ms, problem) in [(0, "failed: no such host"), (600_000, "did not complete")] {
        run_paused(async {
            let net = DnsNet::default();
            net.set_record(0, Some(ADDRESSES[0]));
            let server = net.start_server(ADDRESSES[0]).await;
            let ping = net.pinger();
            ping().await.unwrap();
            net.set_record(delay_ms, None);
            server.listener.close().await;
            wait_ms(2000).await;
            let result_while_down = ping().await;
            let _server = net.start_server(ADDRESSES[0]).await;
            wait_ms(2000).await;
            ping().await.unwrap();
            let error = result_while_down.unwrap_err();
            assert!(error.contains(&format!("DNS lookup of member {problem}")), "{error}");
        });
    }
}

#[test]
fn follows_address_change_while_dns_is_slow() {
    run_paused(async {
        let net = DnsNet::default();
        net.set_record(0, Some(ADDRESSES[0]));
        let old_server = net.start_server(ADDRESSES[0]).await;
        let ping = net.pinger();
        ping().await.unwrap();
        net.set_record(1500, Some(ADDRESSES[1]));
        old_server.listener.close().await;
        let _new_server = net.start_server(ADDRESSES[1]).await;
        wait_ms(4000).await;
        ping().await.unwrap();
    });
}

#[test]
fn connection_to_another_member_is_closed_before_any_call() {
    check_connection_to_another_member(RpcProtocol::Bolt);
    #[cfg(feature = "grpc")]
    check_connection_to_another_member(RpcProtocol::Grpc);
}

fn check_connection_to_another_member(protocol: RpcProtocol) {
    run_paused(async {
        let mut net = DnsNet::default();
        net.options.rpc_protocol = protocol;
        let other = net.start_server(ADDRESSES[0]).await;
        let member = net.start_server(ADDRESSES[1]).await;
        let client = other.factory.member_client(&"other:1".parse().unwrap());
        drop(member.factory.member_client(&MEMBER.parse().unwrap()));
        let call =
            async || client.call(&MEMBER.parse().unwrap(), vote("g", /* term */ 7), TIMEOUT).await;

        net.set_record(0, Some(ADDRESSES[0]));
        let error = call().await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "not connected to member:1: the process at that address is other:1"
        );
        assert!(other.node.requests.lock().is_empty());
        net.pinger()().await.expect("for any other client, the name may be an alias");

        net.set_record(0, Some(ADDRESSES[1]));
        wait_ms(2000).await;
        call().await.unwrap();
    });
}
