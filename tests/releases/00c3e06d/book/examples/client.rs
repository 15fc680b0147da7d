//! A remote client of `counter-server`. The book lists it in full.
#![allow(clippy::print_stdout, reason = "an example")]

use jraft_core::Runtime;
use jraft_core::client::{Api, Client};

#[derive(serde::Serialize, serde::Deserialize)]
struct Add {
    delta: i64,
}

struct Counter;

impl Api for Counter {
    type Command = Add;
    type Reply = Option<i64>;
    type Query = ();
    type Answer = i64;
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let peers = std::env::args().nth(1).ok_or("usage: client PEERS")?;
    let counter = Client::new(&Runtime::new()?, &peers)?.group::<Counter>("counter")?;
    let total = counter.propose(Add { delta: 5 }).await?.ok_or("overflow")?;
    println!("wrote {total}, read {}", counter.query(()).await?);
    Ok(())
}
