//! The samples of `docs/develop/in-memory.md`.

use axum::{Router, extract::State, http::StatusCode, routing::get};
use jraft_core::{App, AppHandle, RaftGroupService, http_error};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

type HttpResult = Result<String, (StatusCode, String)>;

async fn total(counter: State<AppHandle<Counter>>) -> HttpResult {
    let total = counter.read(|counter| counter.0).await.map_err(http_error)?;
    Ok(format!("{total}\n"))
}

async fn add(counter: State<AppHandle<Counter>>, body: String) -> HttpResult {
    let number = body
        .trim()
        .parse()
        .map_err(|_| (StatusCode::BAD_REQUEST, "the body must be an integer\n".into()))?;
    let total = counter.propose(number).await.map_err(http_error)?;
    Ok(format!("{total}\n"))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, http_address, raft_address, peers, data_dir] = std::env::args()
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|_| "arguments: HTTP_ADDRESS RAFT_ADDRESS PEERS DATA_DIR")?;
    let listener = tokio::net::TcpListener::bind(http_address).await?;
    let builder =
        RaftGroupService::builder("counter", raft_address).initial_conf(peers).data_dir(data_dir);
    let service = builder.start_app(Counter::default()).await?;
    let routes =
        Router::new().route("/", get(total).post(add)).with_state(service.handle().clone());
    tokio::select! {
        result = async { axum::serve(listener, routes).await } => result?,
        error = service.stopped() => return Err(error.into()),
        _ = jraft_core::shutdown_signal()? => {} // Ctrl-C or SIGTERM
    }
    service.shutdown().await?;
    Ok(())
}
