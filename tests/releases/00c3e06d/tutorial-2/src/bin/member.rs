use axum::extract::{Path, State};
use axum::response::Result;
use axum::{Router, http::StatusCode, routing::get};
use clap::Parser;
use jraft_core::{RaftGroupService, StoredHandle};
use notes::{Command, Notes};

#[derive(Parser)]
struct Args {
    /// The address for HTTP clients
    #[arg(long)]
    http: String,
    /// The address for the other members, and for jraft-admin
    #[arg(long)]
    raft: String,
    /// The directory for the log and the database
    #[arg(long)]
    data: String,
    /// The Raft addresses at which this member looks for its group
    #[arg(long)]
    seeds: String,
    /// Fill the new group from this backup
    #[arg(long)]
    recover_from: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args = Args::parse();
    let listener = tokio::net::TcpListener::bind(&args.http).await?;
    let shutdown = jraft_core::shutdown_signal()?; // Ctrl-C or SIGTERM

    let mut builder = RaftGroupService::builder("notes", args.raft).seeds(args.seeds).data_dir(args.data);
    if let Some(backup) = args.recover_from {
        builder = builder.recover_from(backup);
    }
    let service = builder.start_stored(Notes).await?;

    let routes = Router::new()
        .route("/{user}", get(list).post(change))
        .route("/{user}/until/{word}", get(watch));
    let server = axum::serve(listener, routes.with_state(service.handle().clone()));
    println!("listening on {}", args.http);
    tokio::select! {
        result = server => result?,
        // After a fatal error, such as a disk failure, the process should exit.
        error = service.stopped() => return Err(error.into()),
        _ = shutdown => {}
    }
    Ok(service.shutdown().await?)
}

type Handle = State<StoredHandle<Notes>>;

async fn change(handle: Handle, Path(user): Path<String>, body: String) -> Result<String> {
    let action = serde_json::from_str(&body)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    let changed = handle.propose(Command { user, action }).await.map_err(http_error)?;
    Ok(format!("changed {changed}\n"))
}

async fn list(handle: Handle, Path(user): Path<String>) -> Result<String> {
    Ok(handle.try_read(move |db| notes::list(db, &user)).await.map_err(http_error)?)
}

// A later chapter explains this handler.
async fn watch(handle: Handle, Path((user, word)): Path<(String, String)>) -> Result<String> {
    let found = handle.wait_for(move |db| match notes::list(db, &user) {
        Ok(notes) if !notes.contains(&word) => None,
        result => Some(result),
    });
    let notes = found.await.map_err(http_error)?;
    Ok(notes.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?)
}

fn http_error(error: impl Into<jraft_core::Error>) -> (StatusCode, String) {
    let error = error.into();
    eprintln!("{error}"); // the details are for the operator
    let status = StatusCode::from_u16(error.http_status()).expect("the status is valid");
    (status, format!("{}\n", error.public_message()))
}
