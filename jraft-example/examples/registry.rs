//! A service registry, with leases and long polls. From the repository root, run:
//!
//! ```sh
//! cargo build --example registry
//! export JRAFT_SEEDS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! for n in 1 2 3; do
//!   target/debug/examples/registry --http 127.0.0.1:908$n --raft 127.0.0.1:808$n \
//!     --data data/registry$n --log-level warn &
//! done
//! cargo run -p jraft-admin -- 127.0.0.1:8081 init       # once in the life of the group
//!
//! curl -X PUT 127.0.0.1:9081/services/web/10.0.0.7:80   # valid for 10 s; repeat to renew
//! curl 127.0.0.1:9082/services/web                      # a revision, and the instances
//! REVISION=$(curl -s 127.0.0.1:9082/services/web | sed -n 's/^revision //p')
//! curl 127.0.0.1:9083/services/web/after/$REVISION      # returns when they have changed
//! ```
//!
//! **Long polls.** A client passes the revision that it knows, so it misses no change between two
//! polls, even on different members. A renewal changes no revision, and wakes no client.
//!
//! **Outages.** No instance can renew its lease while the group has no leader. A new leader
//! therefore starts all leases again.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "examples print their results and are not node code"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Router, routing};
use clap::Parser;
use jraft_core::cli::MemberArgs;
use jraft_core::{App, AppHandle, ApplyContext, GroupTime, http_error};
use serde::{Deserialize, Serialize};

const LEASE: Duration = Duration::from_secs(10);
/// A long poll ends after this time, so that no proxy closes it.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The name of a service, and the address of one of its instances.
type Instance = (String, String);

#[derive(Default, Serialize, Deserialize)]
struct Registry {
    services: BTreeMap<String, Service>,
    /// All leases in the order of their expiry, so that `on_time` examines only the first.
    leases: BTreeSet<(GroupTime, Instance)>,
    /// The time, the term and the index of the entry being applied.
    now: GroupTime,
    term: u64,
    index: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Service {
    /// The index of the entry that last added or removed an instance.
    revision: u64,
    /// The expiry of the lease of each address.
    instances: BTreeMap<String, GroupTime>,
}

impl App for Registry {
    /// Registers an instance, or renews its lease.
    type Command = Instance;
    type Reply = ();

    fn apply(&mut self, instance: Instance) {
        let (name, address) = instance.clone();
        let expiry = self.now + LEASE;
        let service = self.services.entry(name).or_default();
        if let Some(old_expiry) = service.instances.insert(address, expiry) {
            self.leases.remove(&(old_expiry, instance.clone()));
        } else {
            service.revision = self.index;
        }
        self.leases.insert((expiry, instance));
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        self.index = context.id.index.0;
        if self.term != context.id.term.0 {
            self.term = context.id.term.0;
            for (_, instance) in std::mem::take(&mut self.leases) {
                self.apply(instance);
            }
        }
        while self.wake_at().is_some_and(|expiry| expiry <= self.now) {
            self.expire_first_lease();
        }
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.leases.first().map(|(expiry, _)| *expiry)
    }
}

impl Registry {
    fn expire_first_lease(&mut self) {
        let Some((_, (name, address))) = self.leases.pop_first() else { return };
        let service = self.services.get_mut(&name).expect("a lease belongs to a service");
        service.instances.remove(&address);
        service.revision = self.index;
        if service.instances.is_empty() {
            self.services.remove(&name);
        }
    }

    fn revision_of(&self, name: &str) -> u64 {
        self.services.get(name).map_or(0, |service| service.revision)
    }

    /// Returns the revision of a service and the addresses of its instances, one per line.
    fn describe(&self, name: &str) -> String {
        let service = self.services.get(name);
        let addresses = service.into_iter().flat_map(|service| service.instances.keys());
        let lines: String = addresses.map(|address| format!("{address}\n")).collect();
        format!("revision {}\n{lines}", self.revision_of(name))
    }
}

type Handle = State<AppHandle<Registry>>;
type Response = Result<String, (StatusCode, String)>;

async fn register(registry: Handle, Path(instance): Path<Instance>) -> Response {
    registry.propose(instance).await.map_err(http_error)?;
    Ok("registered\n".to_owned())
}

async fn list(registry: Handle, Path(name): Path<String>) -> Response {
    registry.read(move |registry| registry.describe(&name)).await.map_err(http_error)
}

async fn poll(registry: Handle, Path((name, known)): Path<(String, u64)>) -> Response {
    let watched = name.clone();
    let changed = registry.wait_for(move |registry| {
        (registry.revision_of(&watched) != known).then(|| registry.describe(&watched))
    });
    match tokio::time::timeout(POLL_TIMEOUT, changed).await {
        Ok(result) => result.map_err(http_error),
        Err(_) => list(registry, Path(name)).await,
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
    let member = args.member.start_app("registry", Registry::default()).await?;

    let routes = Router::new()
        .route("/services/{name}/{address}", routing::put(register))
        .route("/services/{name}", routing::get(list))
        .route("/services/{name}/after/{revision}", routing::get(poll))
        .with_state(member.handle().clone());
    let listener = member.bind(&args.http).await?;
    println!("listening on {}", listener.address());

    // A shutdown closes the open polls. Their clients retry on another member, and miss nothing.
    let server = axum::serve(listener, routes).with_graceful_shutdown(member.stopping());
    Ok(member.run_with(server).await?)
}
