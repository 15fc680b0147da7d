//! A lock service with an HTTP API, expiring locks and fencing tokens. From the repository root,
//! run:
//!
//! ```sh
//! cargo build --example locks
//! export JRAFT_SEEDS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! for n in 1 2 3; do
//!   target/debug/examples/locks --http 127.0.0.1:908$n --raft 127.0.0.1:808$n \
//!     --data data/locks$n --log-level warn &
//! done
//! cargo run -p jraft-admin -- 127.0.0.1:8081 init       # once in the life of the group
//!
//! curl -X PUT 127.0.0.1:9081/locks/printer/alice/20     # a token; valid for 20 s, repeat to renew
//! curl -X PUT 127.0.0.1:9082/locks/printer/bob/20       # held by alice
//! curl 127.0.0.1:9083/free/printer                      # returns when the lock is free
//! curl -X DELETE 127.0.0.1:9081/locks/printer/alice     # released
//! curl 127.0.0.1:9081/readyz                            # ready
//! ```
//!
//! **Fencing tokens.** A client that pauses while it holds a lock may not notice that the lock has
//! expired. Clients therefore send the lock's token to the protected resource, which rejects any
//! token lower than the highest it has seen.
//!
//! **Outages.** No lock can be renewed while the group has no leader. A new leader therefore
//! starts the time of every lock again, as etcd does for its leases.
//!
//! **Retries.** A client that gets no response retries with the same `Idempotency-Key` header, a
//! version 7 UUID. The request is applied at most once.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "examples print their results and are not node code"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::{Router, routing};
use clap::Parser;
use jraft_core::cli::MemberArgs;
use jraft_core::{App, AppHandle, ApplyContext, GroupTime, http_error};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

/// Set when the process is asked to exit.
static SHUTDOWN: SetOnce<()> = SetOnce::const_new();

#[derive(Default, Serialize, Deserialize)]
struct Locks {
    now: GroupTime,
    /// The term of the last entry. It changes with the leader.
    term: u64,
    /// The fencing token of the command being applied. It grows with every command, even across a
    /// restore from a backup.
    token: u64,
    held: BTreeMap<String, Lock>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lock {
    owner: String,
    token: u64,
    ttl: Duration,
    expires_at: GroupTime,
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Acquires or renews a lock for `ttl` from now.
    Acquire {
        name: String,
        owner: String,
        ttl: Duration,
    },
    Release {
        name: String,
        owner: String,
    },
}

impl App for Locks {
    type Command = Command;
    /// The lock after the command, or `None` if it is free.
    type Reply = Option<Lock>;

    fn apply(&mut self, command: Command) -> Option<Lock> {
        match command {
            Command::Acquire { name, owner, ttl } => {
                let expires_at = self.now + ttl;
                let new = Lock { owner: owner.clone(), token: self.token, ttl, expires_at };
                let lock = self.held.entry(name).or_insert(new);
                if lock.owner == owner {
                    lock.ttl = ttl;
                    lock.expires_at = expires_at;
                }
                Some(lock.clone())
            }
            Command::Release { name, owner } => {
                if self.held.get(&name).is_some_and(|lock| lock.owner == owner) {
                    self.held.remove(&name);
                }
                self.held.get(&name).cloned()
            }
        }
    }

    /// Expires locks. Called before each command and at the time returned by `wake_at`.
    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        self.token = context.id.fencing_token();
        if self.term != context.id.term.0 {
            self.term = context.id.term.0;
            self.held.values_mut().for_each(|lock| lock.expires_at = context.time + lock.ttl);
        }
        self.held.retain(|_, lock| lock.expires_at > context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().map(|lock| lock.expires_at).min()
    }
}

type LocksHandle = State<AppHandle<Locks>>;
type Response = Result<String, (StatusCode, String)>;

async fn acquire(
    locks: LocksHandle,
    Path((name, owner, seconds)): Path<(String, String, u32)>,
    headers: HeaderMap,
) -> Response {
    let id = match headers.get("idempotency-key") {
        Some(key) => String::from_utf8_lossy(key.as_bytes())
            .parse()
            .map_err(|error| (StatusCode::BAD_REQUEST, format!("Idempotency-Key: {error}\n")))?,
        None => locks.new_request_id(),
    };
    let ttl = Duration::from_secs(seconds.into());
    let command = Command::Acquire { name, owner: owner.clone(), ttl };
    match locks.propose_once(id, command).await.map_err(http_error)? {
        Some(lock) if lock.owner == owner => Ok(format!("token {}\n", lock.token)),
        Some(lock) => Err((StatusCode::CONFLICT, format!("held by {}\n", lock.owner))),
        None => Err((StatusCode::INTERNAL_SERVER_ERROR, "lock was not created\n".to_owned())),
    }
}

async fn release(locks: LocksHandle, Path((name, owner)): Path<(String, String)>) -> Response {
    // Releasing is idempotent, so it needs no request ID.
    match locks.propose(Command::Release { name, owner }).await.map_err(http_error)? {
        Some(lock) => Err((StatusCode::CONFLICT, format!("held by {}\n", lock.owner))),
        None => Ok("released\n".to_owned()),
    }
}

async fn wait_until_free(locks: LocksHandle, Path(name): Path<String>) -> Response {
    let is_free = move |locks: &Locks| (!locks.held.contains_key(&name)).then_some(());
    tokio::select! {
        result = locks.wait_for(is_free) => {
            result.map(|()| "free\n".to_owned()).map_err(http_error)
        }
        // A waiting client would delay the shutdown. It can retry on another member.
        _ = SHUTDOWN.wait() => Err((StatusCode::SERVICE_UNAVAILABLE, "shutting down\n".to_owned())),
    }
}

/// A rolling restart waits for this before it stops the next member.
async fn readiness(locks: LocksHandle) -> Response {
    match locks.node().report().failed_checks.into_values().next() {
        Some(problem) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n"))),
        None => Ok("ready\n".to_owned()),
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
    let member = args.member.start_app("locks", Locks::default()).await?;

    let routes = Router::new()
        .route("/locks/{name}/{owner}/{seconds}", routing::put(acquire))
        .route("/locks/{name}/{owner}", routing::delete(release))
        .route("/free/{name}", routing::get(wait_until_free))
        .route("/readyz", routing::get(readiness))
        .with_state(member.handle().clone());
    let listener = member.bind(&args.http).await?;
    println!("listening on {}", listener.address());

    let stopping = member.stopping();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async {
        stopping.await;
        SHUTDOWN.set(()).expect("a process shuts down once");
    });
    Ok(member.run_with(server).await?)
}
