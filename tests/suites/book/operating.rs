//! The samples of `docs/develop/operating.md`.

use super::*;

async fn ready_made_main() -> TestResult {
    use clap::Parser;
    use jraft_core::cli::MemberArgs;

    let member = MemberArgs::parse().start_app("counter", Counter::default()).await?;
    member.run().await?; // until SIGTERM or Ctrl-C
    Ok(())
}

async fn own_server(member: jraft_core::cli::Member) -> TestResult {
    use axum::extract::ConnectInfo;
    use jraft_core::rpc::Caller;

    let greet = async |ConnectInfo(caller): ConnectInfo<Caller>| match caller.identity {
        Some(identity) => format!("hello, {identity}"), // the name of the credential
        None => "hello".to_owned(),
    };
    let routes = axum::Router::new().route("/", axum::routing::get(greet));
    let listener = member.bind("0.0.0.0:9001").await?;
    let server = axum::serve(listener, routes.into_make_service_with_connect_info::<Caller>());
    let server = server.with_graceful_shutdown(member.stopping());
    member.run_with(server).await?;
    Ok(())
}

#[expect(clippy::let_and_return, reason = "the book shows this line")]
fn with_secret(me: &str) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("orders", me).secret("jraft.secret");
    builder
}

#[tokio::test]
async fn metrics_are_available_in_process() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let status = runtime.serve_status("127.0.0.1:0").await?; // or a fixed port, such as 9090
    println!("watch the group at {}", status.url());
    let members = start_three::<Counter>(&runtime).await;
    members[0].handle().propose(5).await?;

    let metrics = members[0].node().metrics(); // the same data, in process
    println!("{} proposals were committed through this node", metrics.proposals.committed);
    println!("ready: {}", members[0].node().report().is_ready());
    assert!(runtime.prometheus_text().contains("jraft_has_leader"));
    Ok(runtime.shutdown().await?)
}

fn rebalancing_runtime() -> Result<Runtime, jraft_core::StartError> {
    let interval = std::time::Duration::from_secs(30);
    let runtime = jraft_core::Runtime::builder().rebalance_interval(interval).build()?;
    Ok(runtime)
}

fn with_tls(me: &str) -> Result<RaftGroupBuilder, jraft_core::StartError> {
    use jraft_core::TlsFiles;

    let files = TlsFiles::new("node1.pem", "node1.key", "ca.pem");
    let files = files.members(["node1", "node2", "node3"]).admins(["admin"]);
    let runtime = Runtime::builder().tls(files).build()?;
    let builder = RaftGroupService::builder("orders", me).runtime(&runtime);
    Ok(builder)
}
