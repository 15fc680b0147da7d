//! hiqlite, which replicates SQLite with openraft, as a worker of `jraft-bench app --sqlite`.
//!
//! It runs the same statements as jraft. All options have their defaults, except that a write is
//! fsynced before it is acknowledged. By default, hiqlite fsyncs every 200 ms.

#[path = "../../load.rs"]
mod load;

use std::sync::Arc;
use std::time::Duration;

use hiqlite::{Client as Member, LogSync, Node, NodeConfig};
use load::{argument, generate, is_supported};
use serde_json::{Value, json};

/// A member needs a second listener. It uses the same port on this loopback address.
const API_HOST: &str = "127.0.0.2";
const RAFT_HOST: &str = "127.0.0.1";
const SECRET: &str = "only for this benchmark";
const CALLS: [&str; 3] = ["propose", "get", "local"];
const INSERT: &str = "INSERT INTO additions(amount) VALUES(?1)";
const SELECT: &str = "SELECT amount FROM additions WHERE id = ?1";
const READ_ROWS: i64 = 256;

#[tokio::main]
async fn main() {
    // Without `--self`, the worker is a remote client, which supports no load.
    let member = match argument("--self") {
        Some(me) => Some(Arc::new(start(&me).await)),
        None => None,
    };
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let response = match (&member, request["request"].as_str().unwrap()) {
            (Some(member), "is_leader") => json!(member.is_leader_db().await),
            (Some(member), "counter") => json!(sum(member).await),
            (Some(member), "load") if is_supported(&request) => generate(member, &request).await,
            _ => Value::Null,
        };
        println!("{response}");
    }
    std::process::exit(0);
}

async fn start(me: &str) -> Member {
    let node = |(id, address): (u64, &str)| Node {
        id,
        addr_raft: address.to_owned(),
        addr_api: address.replace(RAFT_HOST, API_HOST),
    };
    let nodes: Vec<Node> = (1..).zip(argument("--peers").unwrap().split(',')).map(node).collect();
    let voters = nodes.len();
    let config = NodeConfig {
        node_id: nodes.iter().find(|node| node.addr_raft == me).unwrap().id,
        nodes,
        listen_addr_api: API_HOST.into(),
        listen_addr_raft: RAFT_HOST.into(),
        data_dir: argument("--data").unwrap().into(),
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        wal_sync: LogSync::Immediate,
        ..NodeConfig::default()
    };
    let member = hiqlite::start_node(config).await.unwrap();
    member.wait_until_healthy_db().await;
    // The first member starts alone, and would commit without the others.
    while member.metrics_db().await.unwrap().membership_config.voter_ids().count() < voters {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let schema = "CREATE TABLE IF NOT EXISTS additions(id INTEGER PRIMARY KEY, amount INT)";
    member.execute(schema, Vec::new()).await.unwrap();
    member
}

async fn call(member: &Member, call: &str) {
    let id = || vec![fastrand::i64(1..=READ_ROWS).into()];
    let rows = match call {
        "propose" => member.execute(INSERT, vec![1.into()]).await.unwrap(),
        "get" => member.query_consistent(SELECT, id()).await.unwrap().len(),
        _ => member.query_raw(SELECT, id()).await.unwrap().len(),
    };
    assert_eq!(rows, 1);
}

async fn sum(member: &Member) -> i64 {
    let query = "SELECT coalesce(sum(amount), 0) AS sum FROM additions";
    member.query_consistent(query, Vec::new()).await.unwrap()[0].get("sum")
}
