//! A lock service with an HTTP API. A lock ends by itself, and has a token for what it protects. Three terminals, from the root of the repository:
//!
//! ```sh
//! cargo run --example locks -- 127.0.0.1:9081 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/locks1
//! cargo run --example locks -- 127.0.0.1:9082 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/locks2
//! cargo run --example locks -- 127.0.0.1:9083 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/locks3
//! ```
//!
//! Then, in a fourth one:
//!
//! ```sh
//! curl -X PUT 127.0.0.1:9081/locks/printer/alice/20     # token 2: alice has it for 20 seconds. Repeat this, and she has it for 20 more
//! curl -X PUT 127.0.0.1:9082/locks/printer/bob/20       # alice has it
//! curl 127.0.0.1:9083/free/printer                      # answers as soon as nobody has it
//! ```
//!
//! **The token.** A holder that was paused does not know yet that its lock has ended. So it shows its token to the printer, and the printer refuses a
//! token that is lower than one that it has seen.
//!
//! **Repeated requests.** A client that got no answer repeats its request with the same header `Idempotency-Key`, a UUID of version 7. The request counts
//! once.
#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::{collections::BTreeMap, env::args, error::Error, time::Duration};

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::{Router, routing};
use jraft_core::{App, AppHandle, ApplyContext, GroupTime, ProposeError, RaftGroupService};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Default, Serialize, Deserialize)]
struct Locks {
    now: GroupTime,
    /// The index of the command in the log. It grows with each command, so it makes good tokens.
    index: u64,
    held: BTreeMap<String, Lock>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lock {
    owner: String,
    token: u64,
    until: GroupTime,
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Takes a lock for this time, or keeps it for this time from now.
    Acquire {
        name: String,
        owner: String,
        time: Duration,
    },
    Release {
        name: String,
        owner: String,
    },
}

impl App for Locks {
    type Cmd = Command;
    /// The lock after the command, if anybody has it.
    type Out = Option<Lock>;

    fn apply(&mut self, command: Command) -> Option<Lock> {
        match command {
            Command::Acquire { name, owner, time } => {
                let new = Lock { owner: owner.clone(), token: self.index, until: self.now };
                let lock = self.held.entry(name).or_insert(new);
                if lock.owner == owner {
                    lock.until = self.now + time;
                }
                Some(lock.clone())
            }
            Command::Release { name, owner } => {
                self.held.retain(|held, lock| *held != name || lock.owner != owner);
                self.held.get(&name).cloned()
            }
        }
    }

    /// Called before each command, and when `wake_at` says so.
    fn on_time(&mut self, now: &ApplyContext) {
        self.now = now.time;
        self.index = now.id.index.0;
        self.held.retain(|_, lock| lock.until > now.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().map(|lock| lock.until).min()
    }
}

type Member = State<AppHandle<Locks>>;
type Response = Result<String, (StatusCode, String)>;

fn failed(error: impl Into<ProposeError>) -> (StatusCode, String) {
    let error = error.into();
    let status = StatusCode::from_u16(error.http_status()).expect("this is a status");
    (status, format!("{error}\n"))
}

async fn acquire(
    locks: Member,
    Path((name, owner, seconds)): Path<(String, String, u32)>,
    headers: HeaderMap,
) -> Response {
    let id = match headers.get("idempotency-key") {
        Some(key) => String::from_utf8_lossy(key.as_bytes())
            .parse()
            .map_err(|error| (StatusCode::BAD_REQUEST, format!("Idempotency-Key: {error}\n")))?,
        None => locks.new_request_id(),
    };
    let time = Duration::from_secs(seconds.into());
    let command = Command::Acquire { name, owner: owner.clone(), time };
    match locks.propose_once(id, command).await.map_err(failed)? {
        Some(lock) if lock.owner == owner => Ok(format!("token {}\n", lock.token)),
        Some(lock) => Err((StatusCode::CONFLICT, format!("{} has it\n", lock.owner))),
        None => Err((StatusCode::INTERNAL_SERVER_ERROR, "a lock was not made\n".to_owned())),
    }
}

async fn release(locks: Member, Path((name, owner)): Path<(String, String)>) -> Response {
    // To release it twice does no harm, so this needs no id.
    locks.propose(Command::Release { name, owner }).await.map_err(failed)?;
    Ok("released\n".to_owned())
}

async fn free(locks: Member, Path(name): Path<String>) -> Response {
    let is_free = move |locks: &Locks| (!locks.held.contains_key(&name)).then_some(());
    locks.wait_for(is_free).await.map_err(failed)?;
    Ok("free\n".to_owned())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, http, me, peers, data] =
        args().collect::<Vec<_>>().try_into().map_err(|_| "arguments: HTTP ME PEERS DATA_DIR")?;
    let builder = RaftGroupService::builder("locks", me).initial_conf(peers).data_dir(data);
    let service = builder.start_app(Locks::default()).await?;
    let routes = Router::new()
        .route("/locks/{name}/{owner}/{seconds}", routing::put(acquire))
        .route("/locks/{name}/{owner}", routing::delete(release))
        .route("/free/{name}", routing::get(free))
        .with_state(service.handle().clone());
    let listener = tokio::net::TcpListener::bind(&http).await?;
    println!("open at http://{http}");
    let mut terminate = signal(SignalKind::terminate())?; // from systemd, Docker or Kubernetes
    let shutdown_signal = async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
    };
    tokio::select! {
        // Requests that have begun are answered first.
        ended = async { axum::serve(listener, routes).with_graceful_shutdown(shutdown_signal).await } => ended?,
        error = service.stopped() => return Err(error.into()),
    }
    // Another member leads before this one ends, so clients notice nothing.
    service.shutdown().await;
    Ok(())
}

/// Runs the state in simulated groups that lose members, leaders and power.
#[cfg(test)]
mod tests {
    use jraft_sim::{Sim, SimRng}; // Your package needs it in `[dev-dependencies]`. Here, `jraft-tests` runs these tests.

    use super::*;

    fn command(rng: &mut SimRng) -> Command {
        let name = rng.choose(&["printer", "scanner"]).to_owned();
        let owner = rng.choose(&["alice", "bob", "carol"]).to_owned();
        if rng.below(3) == 0 {
            return Command::Release { name, owner };
        }
        Command::Acquire { name, owner, time: Duration::from_millis(rng.within(1, 500)) }
    }

    fn locks() -> Sim<Locks> {
        Sim::new(Locks::default, command)
            .always("locks end in time", |locks| {
                locks.held.values().all(|lock| lock.until > locks.now)
            })
            .always("tokens are indexes of commands", |locks| {
                locks.held.values().all(|lock| lock.token <= locks.index)
            })
    }

    /// Four groups take about a second: run this whenever you change something.
    #[test]
    fn locks_hold_under_faults() {
        locks().seeds(1..5).run();
    }

    /// Twenty groups, as long as nobody says another number. `JRAFT_SIM_SEEDS=1..5000` runs more.
    #[test]
    #[ignore = "takes long in a debug build"]
    fn locks_hold_under_more_faults() {
        locks().run();
    }
}
