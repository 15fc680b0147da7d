//! The samples of `docs/develop/reading.md`.

use super::*;

#[tokio::test]
async fn each_kind_of_read_sees_the_write() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Counter>(&runtime).await;
    let writer = members[0].handle();
    let reader = members[1].handle();

    let (total, index) = writer.propose(5).with_index().await?;
    assert_eq!(total, 5);
    assert_eq!(reader.read(|counter| counter.0).await?, 5);
    assert_eq!(reader.read_after(index, |counter| counter.0).await?, 5); // read your writes
    let local_total = reader.read_local(|counter| counter.0).await?;
    assert_eq!(local_total, 5);

    let total_reached = reader.wait_for(|counter| (counter.0 >= 10).then_some(counter.0));
    writer.propose(7).await?;
    assert_eq!(total_reached.await?, 12);
    Ok(runtime.shutdown().await?)
}
