use axum::extract::{Path, State};
use axum::response::Result;
use axum::{Router, http::StatusCode, routing::get};
use clap::Parser;
use jraft_cluster::ClusterClient;
use jraft_cluster::cli::MachineArgs;
use jraft_core::{NodeOptions, Runtime};
use notes::{Command, Notes};

#[derive(Parser)]
struct Args {
    /// The address for HTTP clients
    #[arg(long)]
    http: String,
    #[command(flatten)]
    machine: MachineArgs,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args = Args::parse();
    let listener = tokio::net::TcpListener::bind(&args.http).await?;
    let (builder, _status_port) =
        args.machine.builder("notes", Runtime::builder(), NodeOptions::default()).await?;
    println!("listening on {}", args.http);

    // A machine without data waits here until it is part of a cluster.
    let cluster = builder.start::<Notes>().await?;

    let routes = Router::new().route("/{user}", get(list).post(change));
    tokio::select! {
        result = axum::serve(listener, routes.with_state(cluster.client())) => result?,
        _ = cluster.stopped() => {}
        _ = jraft_core::shutdown_signal()? => {}
    }
    Ok(cluster.shutdown().await?)
}

type Client = State<ClusterClient<Notes>>;

async fn change(cluster: Client, Path(user): Path<String>, body: String) -> Result<String> {
    let action = serde_json::from_str(&body)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    let shard = cluster.shard_for(&user);
    let changed = shard.propose(Command { user, action }).await.map_err(http_error)?;
    Ok(format!("changed {changed}\n"))
}

async fn list(cluster: Client, Path(user): Path<String>) -> Result<String> {
    Ok(cluster.shard_for(&user).query(user).await.map_err(http_error)?)
}

fn http_error(error: impl Into<jraft_core::Error>) -> (StatusCode, String) {
    let error = error.into();
    eprintln!("{error}"); // the details are for the operator
    let status = StatusCode::from_u16(error.http_status()).expect("the status is valid");
    (status, format!("{}\n", error.public_message()))
}
