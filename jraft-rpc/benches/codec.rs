//! Benchmarks the encoding, decoding and transmission of entries: `cargo bench -p jraft-rpc`.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a benchmark prints its results")]
#![allow(missing_docs, reason = "a benchmark has no public API")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_rpc::bolt::{Accepts, Class, Frame};
use jraft_rpc::convert::{decode_request, encode_batch, encode_request};
use jraft_rpc::{Net, TcpNet};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{LogEntry, RuntimeOptions};
use support::*;
use tokio::time::Instant;

fn main() {
    bench_codec();
    bench_tcp_calls();
}

fn bench_codec() {
    for (count, size) in [(1_u64, 16), (64, 16), (1024, 16), (64, 1024)] {
        let payloads: Vec<Bytes> = (0..count).map(|_| Bytes::from(vec![7; size])).collect();
        let first_index = 1_000_000;
        let RaftRequest::AppendEntries(mut request) = append_with_payloads(first_index, payloads)
        else {
            unreachable!()
        };
        let entries = request.entries.entries().iter().cloned().map(LogEntry::with_checksum);
        request.entries = EntryBatch::new(entries.collect());
        let rounds = 2_000_000 / count.max(8);
        let entries = request.entries.entries();
        let started = Instant::now();
        for _ in 0..rounds {
            std::hint::black_box(encode_batch(std::hint::black_box(entries)));
        }
        let encode_time = started.elapsed();
        let request = RaftRequest::AppendEntries(request);
        let (wall_ms, request_id, timeout_ms) = (0, 7, 5000);
        let frame = encode_request(&request, wall_ms).to_frame(request_id, timeout_ms);
        let started = Instant::now();
        for _ in 0..rounds {
            // This reuses the cached encoding of the batch, as a leader does when it sends the same
            // batch to further peers.
            std::hint::black_box(
                encode_request(&request, wall_ms).to_frame(request_id, timeout_ms),
            );
        }
        let frame_time = started.elapsed();
        let started = Instant::now();
        for _ in 0..rounds {
            let decoded = decode(Accepts::Requests, /* max_content */ 64 << 20, &frame);
            let Ok(Some(Frame::Request(frame))) = decoded else { unreachable!() };
            let class = Class::find(&frame.class).unwrap();
            std::hint::black_box(decode_request(class, &frame.header, &frame.content).unwrap());
        }
        let decode_time = started.elapsed();
        let per_entry = |time: Duration| time.as_nanos() as u64 / (rounds * count);
        println!(
            "{count:5} x {size:4} B: encode {:4} ns/entry, frame from cached batch {:5} ns, \
             decode {:4} ns/entry",
            per_entry(encode_time),
            frame_time.as_nanos() as u64 / rounds,
            per_entry(decode_time)
        );
    }
}

fn bench_tcp_calls() {
    for (count, size, in_flight) in [
        (0, 0, 1),
        (1_u64, 16, 1),
        (1, 16, 64),
        (64, 16, 16),
        (256, 16, 16),
        (64, 1024, 16),
        (1, 512 << 10, 4),
    ] {
        run(async {
            let net: Arc<dyn Net> = Arc::new(TcpNet);
            let node: Arc<FakeNode> = Arc::default();
            let server = Server::start(net, Arc::clone(&node), RuntimeOptions::default()).await;
            let client = server.factory.client();
            let mut pending_calls = std::collections::VecDeque::new();
            let started = Instant::now();
            let cpu_time_before = cpu_time();
            let mut calls = 0_u64;
            while started.elapsed() < Duration::from_millis(800) {
                while pending_calls.len() < in_flight {
                    let payloads = (0..count).map(|_| Bytes::from(vec![7; size])).collect();
                    pending_calls.push_back(client.call(
                        &server.endpoint,
                        append_with_payloads(1, payloads),
                        TIMEOUT,
                    ));
                }
                let result: Result<RaftResponse, RpcError> =
                    pending_calls.pop_front().unwrap().await;
                result.unwrap();
                calls += 1;
                node.requests.lock().clear();
            }
            let seconds = started.elapsed().as_secs_f64();
            let micros = (cpu_time() - cpu_time_before).as_secs_f64() * 1e6 / calls as f64;
            println!(
                "{count:4} x {size:4} B, {in_flight:2} in flight: {:8.0} calls/s, {:9.0} \
                 entries/s, {micros:6.1} us CPU/call",
                calls as f64 / seconds,
                (calls * count) as f64 / seconds
            );
        });
    }
}

/// Returns the CPU time of this thread, which is unaffected by other processes. Linux only.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = stat.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or_default())
}
