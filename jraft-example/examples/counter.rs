#![allow(clippy::print_stdout, missing_docs, reason = "an example that the README lists in full")]
use jraft_core::{App, RaftGroupService};
use serde::{Deserialize, Serialize};
use std::{env::args, error::Error, io::stdin};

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
    let [_, me, peers, data] = args().collect::<Vec<_>>().try_into().map_err(|_| "ME PEERS DIR")?;
    let builder = RaftGroupService::builder("counter", me).initial_conf(peers).data_dir(data);
    let service = builder.start_app(Counter::default()).await?;
    for line in stdin().lines() {
        let result = match line?.trim() {
            "get" => service.handle().read(|counter| counter.0).await.map_err(|e| e.to_string()),
            number => match number.parse() {
                Ok(delta) => service.handle().propose(delta).await.map_err(|e| e.to_string()),
                Err(error) => Err(error.to_string()),
            },
        };
        result.map_or_else(|error| println!("{error}"), |total| println!("{total}"));
    }
    service.shutdown().await?;
    Ok(())
}
