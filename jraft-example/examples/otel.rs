//! Sends a node's logs through `tracing` to the terminal and to an OpenTelemetry collector.
//!
//! ```sh
//! cargo run --features otel --example otel -- 127.0.0.1:8081 127.0.0.1:8081 data/otel
//! ```
//!
//! The collector address is `http://127.0.0.1:4318`, or `OTEL_EXPORTER_OTLP_ENDPOINT` if set. The
//! program also runs without a collector. For metrics, have the collector scrape the port opened by
//! `Runtime::serve_status`.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::io::stdin;

use jraft_core::{App, RaftGroupService, Runtime, tracing_logger};
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_otlp::LogExporter;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use serde::{Deserialize, Serialize};
use tracing::Level;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

#[derive(Default, Serialize, Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, delta: i64) -> i64 {
        self.0 += delta;
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, peers, data] = args.as_slice() else {
        return Err("arguments: ME PEERS DATA_DIR".into());
    };

    let exporter = LogExporter::builder().with_http().build()?;
    let log_provider = SdkLoggerProvider::builder().with_batch_exporter(exporter).build();
    // Nodes log to the target `jraft`, and this program logs to `otel`. Without a filter, the
    // exporter would also export the logs about its own HTTP requests.
    let filter = Targets::new().with_target("jraft", Level::INFO).with_target("otel", Level::INFO);
    tracing_subscriber::registry()
        .with(filter)
        .with(fmt::layer())
        .with(OpenTelemetryTracingBridge::new(&log_provider))
        .init();

    // The logger of this runtime connects the library to `tracing`. It needs the feature `tracing`.
    let runtime = Runtime::builder().logger(tracing_logger()).build()?;
    let service = RaftGroupService::builder("counter", me.as_str())
        .runtime(&runtime)
        .initial_conf(peers.as_str())
        .data_dir(data)
        .start_app(Counter::default())
        .await?;

    println!("type numbers");
    for line in stdin().lines() {
        let delta: i64 = line?.trim().parse()?;
        let total = service.handle().propose(delta).await?;
        tracing::info!(total, "counted");
    }
    runtime.shutdown().await?;
    // Flushes the queued records.
    log_provider.shutdown()?;
    Ok(())
}
