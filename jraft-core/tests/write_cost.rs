//! Counts the work that one write takes in a process with many groups. The counts are
//! deterministic, so they show small regressions that the noise of a benchmark would hide.
#![cfg(all(feature = "sim", feature = "bolt"))]

use std::io;
use std::sync::Arc;

use futures_util::future::join_all;
use jraft_core::env::BoxFuture;
use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{AppHandle, RaftGroupService};
use jraft_rpc::internal::PipeNet;
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::Endpoint;
use jraft_spi::env::{Rng, SeededRng};
use jraft_spi::metrics;
use tokio_util::io::{InspectReader, InspectWriter};

use crate::support::counter::Counter;
use crate::support::{PEERS, in_virtual_time, runtime_builder};

const GROUPS: usize = 100;
const CALLERS: usize = 63;

/// Pipes that count what their clients send and receive.
#[derive(Clone, Default)]
struct CountingNet {
    pipes: PipeNet,
    requests: Arc<metrics::Counter>,
    bytes: Arc<metrics::Counter>,
}

impl Net for CountingNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (stream, net, received) = (self.pipes.connect(to), self.clone(), self.bytes.clone());
        let on_write = move |bytes: &[u8]| {
            // The name of each request contains this once.
            net.requests.add(bytes.windows(6).filter(|text| text == b"jraft.").count() as u64);
            net.bytes.add(bytes.len() as u64);
        };
        let on_read = move |bytes: &[u8]| received.add(bytes.len() as u64);
        Box::pin(async move {
            let stream = InspectWriter::new(stream.await?, on_write);
            Ok(Box::new(InspectReader::new(stream, on_read)) as Box<dyn Stream>)
        })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.pipes.listen(endpoint)
    }
}

async fn start_process(me: &str, net: &CountingNet) -> Vec<RaftGroupService<AppHandle<Counter>>> {
    let runtime = runtime_builder().transport(Arc::new(net.clone())).build().unwrap();
    let log = SharedLogEngine::new(MemoryLogEngine::new());
    let start = async |number| {
        let builder = RaftGroupService::builder(format!("g{number}"), me).runtime(&runtime);
        let builder = builder.initial_conf(PEERS.join(",")).log_engine(&log);
        let builder = builder.snapshot_storage(MemorySnapshotStorage::new());
        builder.start_app(Counter::default()).await.unwrap()
    };
    join_all((0..GROUPS).map(start)).await
}

/// Lets callers on all members write to random groups. Returns the steps, requests, bytes and
/// allocations of the whole run.
fn count(writes_per_caller: usize) -> [u64; 4] {
    let (net, mut steps) = (CountingNet::default(), 0);
    let run = async {
        let processes = join_all(PEERS.map(|me| start_process(me, &net))).await;
        let processes = &processes;
        let services = || processes.iter().flatten();
        for result in join_all(services().map(|service| service.handle().propose(1))).await {
            result.unwrap();
        }
        let call = async |caller: usize| {
            let mut random = SeededRng::new(caller as u64).stream("groups");
            for _ in 0..writes_per_caller {
                let service = &processes[caller % PEERS.len()][random() as usize % GROUPS];
                service.handle().propose(1).await.unwrap();
            }
        };
        join_all((0..CALLERS).map(call)).await;
        services().map(|service| service.node().iterations()).sum()
    };
    let allocations = allocation_counter::measure(|| steps = in_virtual_time(run)).count_total;
    [steps, net.requests.get(), net.bytes.get(), allocations]
}

/// `tests/bench/groups.sh` prints the output of this test.
#[test]
fn cost_of_one_write_does_not_grow() {
    let limits = [("steps", 7.2), ("requests", 2.7), ("bytes", 595.0), ("allocations", 43.0)];
    // The difference between two runs excludes the start and the elections.
    let (short, long) = (count(10), count(50));
    let per_write = |i: usize| (long[i] - short[i]) as f64 / (40 * CALLERS) as f64;
    let counts =
        limits.iter().enumerate().map(|(i, (name, _))| format!("{:.1} {name}", per_write(i)));
    let counts = counts.collect::<Vec<_>>().join(", ");
    println!("per write, in all three processes: {counts}");
    let is_within_limits = limits.iter().enumerate().all(|(i, (_, limit))| per_write(i) <= *limit);
    assert!(is_within_limits, "{counts}, but the limits are {limits:?}");
}
