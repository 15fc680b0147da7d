//! The samples of `docs/develop/operating.md#changing-members-from-code`.

use super::*;

#[tokio::test]
async fn group_grows_and_replaces_its_leader() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let member = |address| RaftGroupService::builder("demo", address).runtime(&runtime).in_memory();
    // No election timer fires: only the transfer below changes the leader.
    let member = |address| {
        member(address).configure(|options| {
            options.election_timeout_ms = 600_000;
            options.raft.election_heartbeat_factor = 12_000;
        })
    };

    // Grow from one node to three.
    let first = member("a:1").initial_conf("a:1").start_app(Counter::default()).await?;
    let second = member("b:1").start_app(Counter::default()).await?;
    let third = member("c:1").start_app(Counter::default()).await?;
    first.handle().propose(5).await?;
    first.node().add_peer("b:1".parse()?).await?;
    first.node().add_peer("c:1".parse()?).await?;
    assert_eq!(third.handle().read(|counter| counter.0).await?, 5);

    // Transfer leadership, then remove the first node.
    let leader =
        first.node().transfer_leadership(Some("b:1".parse()?), Duration::from_secs(5)).await?;
    assert_eq!(leader, "b:1".parse()?);
    second.node().remove_peer("a:1".parse()?).await?;
    first.shutdown().await?;
    assert_eq!(third.handle().propose(1).await?, 6);
    Ok(runtime.shutdown().await?)
}
