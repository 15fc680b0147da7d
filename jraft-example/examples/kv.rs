//! A replicated key-value store with an HTTP API on every member. From the repository root, run:
//!
//! ```sh
//! cargo build --example kv
//! export JRAFT_SEEDS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! for n in 1 2 3; do
//!   target/debug/examples/kv --http 127.0.0.1:908$n --raft 127.0.0.1:808$n \
//!     --data data/kv$n --log-level warn &
//! done
//! cargo run -p jraft-admin -- 127.0.0.1:8081 init       # once in the life of the group
//!
//! curl -X PUT 127.0.0.1:9081/kv/greeting -d hello
//! curl 127.0.0.1:9082/kv/greeting                  # hello
//! curl 127.0.0.1:9083/watch/greeting &             # returns when the value changes
//! curl -X DELETE 127.0.0.1:9082/kv/greeting
//! curl -X POST 127.0.0.1:9081/snapshot             # also automatic, once an hour
//! ```
//!
//! The store tolerates the failure of one member. Killing and restarting all members loses no data.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::collections::BTreeMap;
use std::error::Error;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use clap::Parser;
use jraft_core::cli::MemberArgs;
use jraft_core::{App, AppHandle, http_error};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

impl App for Store {
    /// A key and its new value. `None` removes the key.
    type Command = (String, Option<String>);
    type Reply = ();

    fn apply(&mut self, (key, value): Self::Command) {
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
    }
}

type StoreHandle = State<AppHandle<Store>>; // an axum extractor
type Response = Result<String, (StatusCode, String)>;

async fn read(store: StoreHandle, Path(key): Path<String>) -> Response {
    let value = store.read(move |store| store.0.get(&key).cloned()).await.map_err(http_error)?;
    value.ok_or_else(|| (StatusCode::NOT_FOUND, "no such key\n".to_owned()))
}

async fn write(store: StoreHandle, Path(key): Path<String>, value: String) -> Response {
    store.propose((key, Some(value))).await.map_err(http_error)?;
    Ok("written\n".to_owned())
}

async fn remove(store: StoreHandle, Path(key): Path<String>) -> Response {
    store.propose((key, None)).await.map_err(http_error)?;
    Ok("removed\n".to_owned())
}

async fn watch(store: StoreHandle, Path(key): Path<String>) -> Response {
    let key_to_read = key.clone();
    let old =
        store.read(move |store| store.0.get(&key_to_read).cloned()).await.map_err(http_error)?;

    // `wait_for` calls the closure again after writes, until it returns `Some`.
    let changed = store.wait_for(move |store| {
        let new = store.0.get(&key);
        if new == old.as_ref() { None } else { Some(new.cloned()) }
    });
    match changed.await.map_err(http_error)? {
        Some(value) => Ok(value),
        None => Ok("removed\n".to_owned()),
    }
}

async fn snapshot(store: StoreHandle) -> Response {
    match store.node().snapshot().await {
        Ok(log_id) => Ok(format!("saved up to entry {}\n", log_id.index)),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))),
    }
}

#[derive(Parser)]
struct Args {
    /// The address for HTTP clients. With --secret, they need HTTPS and a credential
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9081")]
    http: String,
    #[command(flatten)]
    member: MemberArgs,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let member = args.member.start_app("kv", Store::default()).await?;

    let routes = Router::new()
        .route("/kv/{*key}", get(read).put(write).delete(remove))
        .route("/watch/{*key}", get(watch))
        .route("/snapshot", post(snapshot))
        .with_state(member.handle().clone());
    let listener = member.bind(&args.http).await?;
    println!("listening on {}", listener.address());

    let server = axum::serve(listener, routes).with_graceful_shutdown(member.stopping());
    Ok(member.run_with(server).await?)
}
