use std::collections::BTreeMap;

use jraft_cluster::{BoxError, Cluster, InMemory, Replica, Sharded};
use jraft_core::App;
use jraft_core::client::Api;

/// The state of one shard.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Likes(BTreeMap<String, u64>);

impl App for Likes {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, item: String) {
        *self.0.entry(item).or_default() += 1;
    }
}

/// What a caller on any machine can send to a shard.
impl Api for Likes {
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = u64;
}

impl Sharded for Likes {
    type State = InMemory; // or `InDatabase`, for a `StoredApp`
    type Api = Self;

    async fn query(replica: Replica<Self>, item: String) -> Result<u64, BoxError> {
        Ok(replica.read_local(move |likes| likes.0.get(&item).copied().unwrap_or(0)).await?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::builder("likes", "127.0.0.1:8081")
        .data_dir("data/likes")
        .create_for_development(4) // four shards, on this one machine
        .start::<Likes>()
        .await?;
    let shard = cluster.shard_for("tea");
    shard.propose("tea".to_owned()).await?;
    println!("likes for tea: {}", shard.query("tea".to_owned()).await?);
    Ok(cluster.shutdown().await?)
}
