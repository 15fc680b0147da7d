//! A replicated key-value store with an HTTP API on every member. Run these in three terminals:
//!
//! ```sh
//! cargo run --example kv -- 127.0.0.1:9081 127.0.0.1:8081
//! 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/kv1 cargo run --example kv -- 127.0.0.1:9082
//! 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/kv2 cargo run --example kv --
//! 127.0.0.1:9083 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/kv3
//! ```
//!
//! Then, in a fourth terminal:
//!
//! ```sh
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
use jraft_core::{App, AppHandle, RaftGroupService};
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

fn http_error(error: impl Into<jraft_core::Error>) -> (StatusCode, String) {
    let error = error.into();
    eprintln!("{error}"); // the details are for the operator
    let status = StatusCode::from_u16(error.http_status()).expect("valid HTTP status");
    (status, format!("{}\n", error.public_message()))
}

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

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, http, me, peers, data] = args.as_slice() else {
        return Err("arguments: HTTP ME PEERS DATA_DIR".into());
    };
    let service = RaftGroupService::builder("kv", me.as_str())
        .initial_conf(peers.as_str())
        .data_dir(data)
        .start_app(Store::default())
        .await?;

    let routes = Router::new()
        .route("/kv/{*key}", get(read).put(write).delete(remove))
        .route("/watch/{*key}", get(watch))
        .route("/snapshot", post(snapshot))
        .with_state(service.handle().clone());
    let listener = tokio::net::TcpListener::bind(http.as_str()).await?;
    println!("listening on http://{http}");

    tokio::select! {
        result = async { axum::serve(listener, routes).await } => result?,
        error = service.stopped() => return Err(error.into()),
        _ = jraft_core::shutdown_signal()? => {} // Ctrl-C or SIGTERM
    }
    // A leader transfers leadership before it exits, so clients see no errors.
    service.shutdown().await?;
    Ok(())
}
