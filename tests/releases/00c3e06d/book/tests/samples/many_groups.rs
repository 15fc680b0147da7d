//! The samples of `docs/develop/many-groups.md`.

use super::*;

async fn start_groups(key_hash: usize) -> TestResult {
    use futures_util::future::try_join_all;
    use jraft_core::{RaftGroupService, Runtime};

    let runtime = Runtime::new()?;
    let starts = (0..64).map(|number| {
        RaftGroupService::builder(format!("shard{number}"), "10.0.0.1:8081")
            .initial_conf("10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081")
            .runtime(&runtime)
            .shared_data_dir("data")
            .start_app(Counter::default())
    });
    let shards = try_join_all(starts).await?;

    shards[key_hash % shards.len()].handle().propose(5).await?;
    Ok(())
}
