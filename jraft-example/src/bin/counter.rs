#![allow(clippy::print_stdout, missing_docs, reason = "an example that the README lists in full")]
use jraft_core::{App, AppHandle, RaftGroupService};
use std::{env::args, error::Error, io::stdin};

#[derive(Default, serde::Serialize, serde::Deserialize)]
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
        match execute(service.handle(), line?.trim()).await {
            Ok(total) => println!("{total}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(service.shutdown().await?)
}

async fn execute(counter: &AppHandle<Counter>, line: &str) -> Result<i64, Box<dyn Error>> {
    match line {
        "get" => Ok(counter.read(|counter| counter.0).await?),
        number => Ok(counter.propose(number.parse()?).await?),
    }
}
