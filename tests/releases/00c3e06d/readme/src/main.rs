use std::error::Error;

use jraft_core::{App, AppHandle, RaftGroupService};

/// The replicated state. Snapshots are saved and loaded with serde.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    /// Runs on every member, for each committed command, in the same order.
    fn apply(&mut self, delta: i64) -> i64 {
        self.0 = self.0.saturating_add(delta);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, members, data_dir] = args.as_slice() else {
        return Err("usage: counter MY_ADDRESS ALL_ADDRESSES DATA_DIR".into());
    };
    let service = RaftGroupService::builder("counter", me.as_str())
        .initial_conf(members.as_str())
        .data_dir(data_dir)
        .start_app(Counter::default())
        .await?;

    eprintln!("type a number to add it, or `get`");
    for line in std::io::stdin().lines() {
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
