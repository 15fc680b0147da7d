//! The samples of `docs/develop/threads.md`.

use super::*;

#[tokio::test]
async fn dropped_proposal_is_applied() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Counter>(&runtime).await;
    let counter = members[0].handle();

    drop(counter.propose(5)); // discards only the reply
    let second = counter.propose(2);
    let third = counter.propose(3); // both are in flight
    assert_eq!(second.await?, 7); // applied in the order of the calls
    assert_eq!(third.await?, 10);
    Ok(runtime.shutdown().await?)
}
