//! The samples of `docs/develop/clients.md`.

use super::*;

use jraft_core::client::Request;

#[tokio::test]
async fn client_without_certificate_can_only_query() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let builder = RaftGroupService::builder("counter", "a:1")
        .initial_conf("a:1")
        .runtime(&runtime)
        .in_memory();
    let service = builder.start_app(Counter::default()).await?;
    service.serve::<Counter>(
        |identity, request| match request {
            Request::Connect | Request::Query(_) => true,
            Request::Command(_) => {
                identity.is_some_and(|client| client.names == ["billing.example.com"])
            }
        },
        |counter, ()| counter.0,
    )?;
    let counter = jraft_core::client::Client::new(&runtime, "a:1")?.group::<Counter>("counter")?;
    assert_eq!(counter.query(()).await?, 0);
    assert!(counter.propose(1).await.unwrap_err().is_rejected());
    Ok(runtime.shutdown().await?)
}

impl jraft_core::client::Api for Counter {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;
}
