//! The samples of `docs/develop/commands.md`.

use super::*;

#[tokio::test]
async fn retry_with_same_id_is_applied_once() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Counter>(&runtime).await;

    let id = members[0].handle().new_request_id(); // or parse `Idempotency-Key`
    assert_eq!(members[0].handle().propose_once(id, 5).await?, 5);
    assert_eq!(members[2].handle().propose_once(id, 5).await?, 5); // a retry on another member
    assert_eq!(members[1].handle().read(|counter| counter.0).await?, 5);
    Ok(runtime.shutdown().await?)
}
