// From jraft-core/src/admin/cli_service.rs.
mod example0 {
fn main() {
use jraft_core::{Runtime, admin::CliService};

async fn example() -> Result<(), Box<dyn std::error::Error>> {
let cli = CliService::new(&Runtime::new()?);
let group = "counter".parse()?;
let conf = "a:8081,b:8081,c:8081".parse()?;
println!("leader: {}", cli.get_leader(&group, &conf).await?);
println!("members: {}", cli.members(&group, &conf).await?);
Ok(())
}
}
}

// From jraft-core/src/admin/cli_service.rs.
mod example1 {
fn main() {
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId};
async fn example(cli: CliService, group: GroupId, conf: Configuration)
-> Result<(), Box<dyn std::error::Error>> {
let voters = cli.add_peer(&group, &conf, &"d:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/admin/cli_service.rs.
mod example2 {
fn main() {
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId};
async fn example(cli: CliService, group: GroupId, conf: Configuration)
-> Result<(), Box<dyn std::error::Error>> {
let voters = cli.remove_peer(&group, &conf, &"c:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/admin/cli_service.rs.
mod example3 {
fn main() {
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId};
async fn example(cli: CliService, group: GroupId, conf: Configuration)
-> Result<(), Box<dyn std::error::Error>> {
let voters: Configuration = "a:8081,b:8081,d:8081".parse()?;
cli.change_peers(&group, &conf, voters.peers()).await?;
Ok(())
}
}
}

// From jraft-core/src/admin/cli_service.rs.
mod example4 {
fn main() {
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId};
async fn example(cli: CliService, group: GroupId, conf: Configuration)
-> Result<(), Box<dyn std::error::Error>> {
cli.transfer_leader(&group, &conf, None).await?;
Ok(())
}
}
}

// From jraft-core/src/admin/cli_service.rs.
mod example5 {
fn main() {
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId};
async fn example(cli: CliService, group: GroupId, conf: Configuration)
-> Result<(), Box<dyn std::error::Error>> {
cli.snapshot(&group, &"a:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/admin/discovery.rs.
mod example6 {
fn main() {
async fn example(cli: jraft_core::admin::CliService)
-> Result<(), Box<dyn std::error::Error>> {
for node in cli.list_groups(&"a:8081".parse()?).await? {
    println!("{}: {}, ready: {}", node.status.group, node.status.role, node.is_ready());
}
Ok(())
}
}
}

// From jraft-core/src/admin/replace.rs.
mod example7 {
fn main() {
async fn example(cli: jraft_core::admin::CliService)
-> Result<(), Box<dyn std::error::Error>> {
let seeds = ["a:8081".parse()?];
let old = "c:8081".parse()?;
let new = "d:8081".parse()?;
for (group, result) in cli.replace_everywhere(&seeds, &old, &new).await? {
    if let Err(error) = result {
        eprintln!("{group}: {error}");
    }
}
Ok(())
}
}
}

// From jraft-core/src/app/handle.rs.
mod example8 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();assert_eq!(counter.propose(5).await?, 5); // the result of `apply`
assert_eq!(counter.read(|counter| counter.0).await?, 5); // linearizable
println!("leader: {:?}", counter.node().status().leader);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/handle.rs.
mod example9 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();assert_eq!(counter.propose(5).await?, 5);
let first = counter.propose(1);
let second = counter.propose(2); // both are in flight
assert_eq!(first.await?, 6);
assert_eq!(second.await?, 8);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/handle.rs.
mod example10 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();let id = counter.new_request_id(); // or parse the ID that a client sent
assert_eq!(counter.propose_once(id, 5).await?, 5);
assert_eq!(counter.propose_once(id, 5).await?, 5); // the retry is not applied
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/handle.rs.
mod example11 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();let (total, index) = counter.propose(5).with_index().await?;
assert_eq!(counter.read_after(index, |counter| counter.0).await?, total);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/mod.rs.
mod example12 {
fn main() {
use std::collections::BTreeMap;

use jraft_core::App;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Stock(BTreeMap<String, u32>);

#[derive(Serialize, Deserialize)]
enum Order {
    Restock(String, u32),
    Take(String),
}

impl App for Stock {
    type Command = Order;
    type Reply = bool;

    fn apply(&mut self, order: Order) -> bool {
        match order {
            Order::Restock(item, count) => *self.0.entry(item).or_default() += count,
            Order::Take(item) => match self.0.get_mut(&item) {
                Some(count) if *count > 0 => *count -= 1,
                _ => return false,
            },
        }
        true
    }
}
}
}

// From jraft-core/src/app/mod.rs.
mod example13 {
fn main() {
use jraft_core::{App, GroupTime, ApplyContext};
use std::collections::BTreeMap;
use std::time::Duration;
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Locks {
    now: GroupTime,
    expiries: BTreeMap<String, GroupTime>,
}

impl App for Locks {
    type Command = String;
    type Reply = bool;

    fn apply(&mut self, name: String) -> bool {
        let is_free = !self.expiries.contains_key(&name);
        self.expiries.entry(name).or_insert(self.now + Duration::from_secs(10));
        is_free
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        self.expiries.retain(|_, expiry| *expiry > context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.expiries.values().min().copied()
    }
}
}
}

// From jraft-core/src/app/read.rs.
mod example14 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();counter.propose(5).await?;
assert_eq!(counter.read(|counter| counter.0).await?, 5);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/read.rs.
mod example15 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();counter.propose(300).await?;
let error = counter.try_read(|counter| u8::try_from(counter.0)).await.unwrap_err();
assert_eq!(error.http_status(), 500);
assert!(error.to_string().contains("out of range"));
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/read.rs.
mod example16 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();let (_, index) = counter.propose(5).with_index().await?;
assert_eq!(counter.read_after(index, |counter| counter.0).await?, 5);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/read.rs.
mod example17 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();counter.propose(5).await?;
let total = counter.read_local(|counter| counter.0).await?;
assert_eq!(total, 5);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/start.rs.
mod example18 {
fn main() {
use jraft_core::{App, RaftGroupBuilder};
async fn example(builder: RaftGroupBuilder,
    counter: impl App<Command = i64, Reply = i64>)
-> Result<(), Box<dyn std::error::Error>> {
let service = builder.data_dir("data").start_app(counter).await?;
assert_eq!(service.handle().propose(5).await?, 5);
Ok(())
}
}
}

// From jraft-core/src/app/watch.rs.
mod example19 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();let total = counter.wait_for(|counter| (counter.0 >= 10).then_some(counter.0));
counter.propose(7).await?;
counter.propose(5).await?;
assert_eq!(total.await?, 12);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/app/watch.rs.
mod example20 {
fn main() {
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl jraft_core::App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, amount: i64) -> i64 { self.0 += amount; self.0 }
}
jraft_core::block_on(async {
let runtime = jraft_core::Runtime::builder().in_memory(&Default::default()).build()?;
let builder = jraft_core::RaftGroupService::builder("demo", "a:1").initial_conf("a:1").runtime(&runtime).in_memory();
let service = builder.start_app(Counter::default()).await?;
let counter = service.handle().clone();let jobs = counter.while_leading(|term| async move { println!("leader in term {term}") });
drop(jobs);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/backup/mod.rs.
mod example21 {
fn main() {
async fn example() -> Result<(), Box<dyn std::error::Error>> {
use jraft_core::{Runtime, backup};

let runtime = Runtime::new()?;
let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081".parse()?;
let target = backup::Target::create(&runtime, "backups/monday").await?;
target.download_group(&"counter".parse()?, &members).await?;
target.complete().await?;
Ok(())
}
}
}

// From jraft-core/src/client/mod.rs.
mod example22 {
fn main() {
use jraft_core::client::{Api, Client};
use jraft_core::{App, RaftGroupService, Runtime, block_on, memory::Network};

struct CounterApi;

impl Api for CounterApi {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;
}
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);
impl App for Counter {
    type Command = i64;
    type Reply = i64;
    fn apply(&mut self, add: i64) -> i64 { self.0 += add; self.0 }
}
block_on(async {
let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
let builder = RaftGroupService::builder("counter", "a:1").initial_conf("a:1");
let builder = builder.runtime(&runtime).in_memory();

// On each member:
let service = builder.start_app(Counter::default()).await?;
service.serve::<CounterApi>(|_identity, _request| true, |counter, ()| counter.0)?;

// In another program. Use `Client::new` for members that communicate over TCP.
let client = Client::new(&runtime, "a:1")?;
let counter = client.group::<CounterApi>("counter")?;
assert_eq!(counter.propose(5).await?, 5);
assert_eq!(counter.query(()).await?, 5);
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/command/dedup/request_id.rs.
mod example23 {
fn main() -> Result<(), impl std::fmt::Debug> {
let id: jraft_core::RequestId = "01939c3e-6b00-7abc-8def-0123456789ab".parse()?;
assert_eq!(id.to_string(), "01939c3e-6b00-7abc-8def-0123456789ab");
assert!("9b2f8f3e-0000-4000-8000-000000000000".parse::<jraft_core::RequestId>().is_err());
Ok::<(), jraft_core::members::ParseError>(())
}
}

// From jraft-core/src/explain/mod.rs.
mod example24 {
fn main() {
fn example(node: &jraft_core::Node) {
for change in jraft_core::admin::explain(&node.recorder()) {
    println!("{}: {}", change.code, change.text);
}
}
}
}

// From jraft-core/src/lib.rs.
mod example25 {
fn main() -> Result<(), Box<dyn std::error::Error>> {
use jraft_core::{App, RaftGroupService, Runtime, block_on, memory::Network};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }
}

block_on(async {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let mut services = Vec::new();
    for me in ["a:1", "b:1", "c:1"] {
        let builder = RaftGroupService::builder("demo", me)
            .initial_conf("a:1,b:1,c:1")
            .runtime(&runtime)
            .in_memory();
        services.push(builder.start_app(Counter::default()).await?);
    }
    assert_eq!(services[0].handle().propose(5).await?, 5);
    assert_eq!(services[2].handle().read(|counter| counter.0).await?, 5);
    runtime.shutdown().await?;
    Ok(())
})
}
}

// From jraft-core/src/lib.rs.
mod example26 {
fn main() {
use jraft_core::{NodeOptions, RaftGroupService, RaftOptions, option::ReadOnlyOption};

let mut raft = RaftOptions::default();
raft.step_down_when_vote_timedout = true;
raft.read_only_options = ReadOnlyOption::LeaseBased;

let mut options = NodeOptions::default();
options.election_timeout_ms = 500;
options.raft = raft;
let builder = RaftGroupService::builder("counter", "127.0.0.1:8081").options(options);
}
}

// From jraft-core/src/monitor/collector.rs.
mod example27 {
fn main() -> Result<(), impl std::fmt::Debug> {
let runtime = jraft_core::Runtime::new()?;
let mut registry = prometheus_client::registry::Registry::default();
registry.register_collector(Box::new(runtime.clone()));
Ok::<(), jraft_core::StartError>(())
}
}

// From jraft-core/src/monitor/http/port.rs.
mod example28 {
fn main() {
async fn example(runtime: &jraft_core::Runtime) -> Result<(), jraft_core::StartError> {
let port = runtime.serve_status("127.0.0.1:9090").await?;
println!("status page: {}", port.url());
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example29 {
fn main() {
use jraft_core::task::{Outcome, Task};
use jraft_core::Node;
fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
let task = Task::new("increment").done(|outcome| match outcome {
    Outcome::Committed(committed) => println!("committed at {}", committed.id),
    Outcome::Rejected(reason) => println!("safe to retry: {reason}"),
    Outcome::Unknown(status) => println!("may have committed: {status}"),
});
node.apply(task)?;
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example30 {
fn main() {
use jraft_core::{Node, Error};
async fn example(node: &Node) -> Result<(), Error> {
let total: i64 = node.propose(5_i64.to_be_bytes().to_vec()).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example31 {
fn main() {
fn example(node: &jraft_core::Node) {
let status = node.status();
println!("{} in term {}, applied index {}", status.role, status.term, status.applied);
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example32 {
fn main() {
async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Rejection> {
let status = node.watch_leader().changed().await?;
println!("the leader is now {:?}", status.leader);
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example33 {
fn main() {
async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Error> {
let last = node.snapshot().await?;
println!("the snapshot includes index {}", last.index);
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example34 {
fn main() {
use std::time::Duration;
async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Rejection> {
let leader = node.wait_for_leader(Duration::from_secs(10)).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example35 {
fn main() {
use std::sync::Mutex;
use jraft_core::{Node, Rejection};
// `total` is shared with the state machine.
async fn read(node: &Node, total: &Mutex<i64>) -> Result<i64, Rejection> {
    node.read_index().await?;
    Ok(*total.lock().unwrap())
}
}
}

// From jraft-core/src/node/api/handle.rs.
mod example36 {
fn main() {
use std::time::Duration;
async fn example(node: &jraft_core::Node) -> Result<(), jraft_core::Error> {
let leader = node.transfer_leadership(None, Duration::from_secs(5)).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/members.rs.
mod example37 {
fn main() {
use jraft_core::{Node, PeerId, members::ConfigurationChange};
async fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
let learner: PeerId = "node4.example:8081".parse()?;
let conf = node.change_members(ConfigurationChange::add_learners([learner])).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/members.rs.
mod example38 {
fn main() {
async fn example(node: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
let conf = node.add_peer("node4.example:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/members.rs.
mod example39 {
fn main() {
async fn example(node: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
let conf = node.remove_peer("node1.example:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/node/api/members.rs.
mod example40 {
fn main() {
async fn example(survivor: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
survivor.reset_peers("node1.example:8081".parse()?).await?;
Ok(())
}
}
}

// From jraft-core/src/node/view.rs.
mod example41 {
fn main() {
async fn example(node: jraft_core::Node) -> Result<(), jraft_core::Rejection> {
let status = node.watch().until(|status| status.leader.is_some()).await?;
println!("leader: {:?}", status.leader);
Ok(())
}
}
}

// From jraft-core/src/platform.rs.
mod example42 {
fn main() {
use jraft_core::RaftGroupService;
async fn example(service: RaftGroupService) -> Result<(), Box<dyn std::error::Error>> {
tokio::select! {
    error = service.stopped() => return Err(error.into()),
    _ = jraft_core::shutdown_signal()? => service.shutdown().await?,
}
Ok(())
}
}
}

// From jraft-core/src/service/builder.rs.
mod example43 {
fn main() {
use jraft_core::RaftGroupService;
let builder = RaftGroupService::builder("counter", "node1.example:8081")
    .seeds("node1.example:8081,node2.example:8081,node3.example:8081")
    .listen("0.0.0.0:8081")
    .configure(|options| options.election_timeout_ms = 500);
drop(builder);
}
}

// From jraft-core/src/service/builder.rs.
mod example44 {
fn main() {
let builder = jraft_core::RaftGroupService::builder("counter", "a:1");
let builder = builder.configure(|options| {
    options.election_timeout_ms = 500;
    options.raft.snapshot_log_bytes = 1 << 30;
});
drop(builder);
}
}

// From jraft-core/src/service/builder.rs.
mod example45 {
fn main() {
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine, block_on};
use jraft_core::memory::Network;
block_on(async {
struct Counter(i64);

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
        }
        Ok(())
    }
}

let builder = RaftGroupService::builder("counter", "a:1").initial_conf("a:1");
let runtime = jraft_core::Runtime::builder().in_memory(&Network::new()).build()?;
let service = builder.runtime(&runtime).in_memory().start(Counter(0)).await?;
service.shutdown().await.unwrap();
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/service/group_service.rs.
mod example46 {
fn main() {
use jraft_core::{App, RaftGroupService};
async fn example(counter: impl App<Command = i64, Reply = i64>)
-> Result<(), Box<dyn std::error::Error>> {
let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081";
let builder = RaftGroupService::builder("counter", "10.0.0.1:8081").initial_conf(members);
let service = builder.data_dir("data").start_app(counter).await?;
println!("{}", service.handle().propose(5).await?);
service.shutdown().await?;
Ok(())
}
}
}

// From jraft-core/src/service/group_service.rs.
mod example47 {
fn main() {
use jraft_core::{Runtime, RaftGroupService, memory::Network};
struct Machine;
impl jraft_core::StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut jraft_core::Entries<'_>)
    -> Result<(), jraft_core::ApplyError> { Ok(entries.for_each(drop)) }
}
jraft_core::block_on(async {
let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
let start = |address| {
    let builder = RaftGroupService::builder("demo", address).seeds("a:1,b:1");
    builder.runtime(&runtime).in_memory().start(Machine)
};
let first = start("a:1").await?;
let second = start("b:1").await?;
assert_eq!(first.init().await?.to_string(), "a:1,b:1");
assert!(second.init().await.is_err());
Ok::<(), Box<dyn std::error::Error>>(())
}).unwrap();
}
}

// From jraft-core/src/service/group_service.rs.
mod example48 {
fn main() {
async fn serve() {}
use jraft_core::{RaftGroupService, Status};
async fn example(service: RaftGroupService) -> Result<(), Status> {
tokio::select! {
    status = service.stopped() => eprintln!("the node stopped: {status}"),
    _ = tokio::signal::ctrl_c() => service.shutdown().await?,
    () = serve() => {}
}
Ok(())
}
}
}

// From jraft-core/src/service/runtime/hosting.rs.
mod example49 {
fn main() {
async fn example() -> Result<(), jraft_core::StartError> {
let runtime = jraft_core::Runtime::new()?;
runtime.listen("0.0.0.0:8081").await?;
Ok(())
}
}
}

// From jraft-core/src/service/runtime/hosting.rs.
mod example50 {
fn main() -> Result<(), impl std::fmt::Debug> {
use jraft_core::rpc::{Access, UserMessage};

let runtime = jraft_core::Runtime::new()?;
runtime.on_request("count-groups", Access::Anyone, |runtime, _request| async move {
    let count = runtime.nodes().len();
    Ok(UserMessage::new("count", count.to_string()))
})?;
Ok::<(), jraft_core::StartError>(())
}
}

// From jraft-core/src/service/runtime/hosting.rs.
mod example51 {
fn main() {
async fn example(runtime: jraft_core::Runtime) -> Result<(), jraft_core::Status> {
tokio::select! {
    (node, error) = runtime.stopped() => eprintln!("{node} has failed: {error}"),
    _ = tokio::signal::ctrl_c() => {}
}
runtime.shutdown().await
}
}
}

// From jraft-core/src/service/runtime/mod.rs.
mod example52 {
fn main() -> Result<(), impl std::fmt::Debug> {
use jraft_core::{RaftGroupService, Runtime};
let runtime = Runtime::new()?;
let orders = RaftGroupService::builder("orders", "127.0.0.1:8081").runtime(&runtime);
let users = RaftGroupService::builder("users", "127.0.0.1:8081").runtime(&runtime);
drop((orders, users));
Ok::<(), jraft_core::StartError>(())
}
}

// From jraft-core/src/service/runtime/mod.rs.
mod example53 {
fn main() -> Result<(), impl std::fmt::Debug> {
let mut options = jraft_core::option::RuntimeOptions::default();
options.max_connections = 10_000;
let runtime = jraft_core::Runtime::builder().options(options).build()?;
Ok::<(), jraft_core::StartError>(())
}
}

// From jraft-core/src/service/storages.rs.
mod example54 {
fn main() {
use jraft_core::{RaftGroupService, Runtime, StateMachine};
async fn example<M: StateMachine + Default>() -> Result<(), Box<dyn std::error::Error>> {
let runtime = Runtime::new()?;
let starts = runtime.stored_groups("data").await?.into_iter().map(|group| {
    let builder = RaftGroupService::builder(group, "10.0.0.1:8081");
    // Needed if the process stopped before the group's first election.
    let builder = builder.initial_conf("10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081");
    builder.runtime(&runtime).shared_data_dir("data").start(M::default())
});
// Concurrent starts share their fsyncs.
let services = futures_util::future::try_join_all(starts).await?;
drop(services);
Ok(())
}
}
}

// From jraft-core/src/state_machine/machine.rs.
mod example55 {
fn main() {
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, StateMachine};

struct Counter(i64);

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
            entry.reply(self.0);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let bytes = self.0.to_be_bytes();
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("count", &bytes)?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.0 = i64::from_be_bytes(snapshot.read("count")?[..].try_into()?);
        Ok(())
    }
}
}
}

// From jraft-core/src/state_machine/machine.rs.
mod example56 {
fn main() {
use jraft_core::{ApplyError, Entries, StateMachine};
struct Account { balance: u64 }
impl StateMachine for Account {
fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
    for entry in entries {
        let amount = u64::from_be_bytes(entry.data()[..].try_into()?);
        let remaining = self.balance.checked_sub(amount);
        self.balance = remaining.unwrap_or(self.balance);
        entry.reply(remaining.ok_or("insufficient funds"));
    }
    Ok(())
}
}
}
}

// From jraft-core/src/state_machine/machine.rs.
mod example57 {
fn main() {
use jraft_core::{ApplyError, Entries, StateMachine, snapshot::SaveSnapshot};
use std::io::Write;
struct Journal { lines: Vec<String> }
impl StateMachine for Journal {
fn on_apply(&mut self, _: &mut Entries<'_>) -> Result<(), ApplyError> { Ok(()) }
fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
    let lines = self.lines.clone();
    Some(SaveSnapshot::new(move |writer| {
        let mut file = writer.create("journal")?;
        for line in lines {
            writeln!(file, "{line}")?;
        }
        Ok(())
    }))
}
}
}
}

// From jraft-core/src/state_machine/machine.rs.
mod example58 {
fn main() {
use jraft_core::{ApplyError, Entries, StateMachine, snapshot::SnapshotReader};
use std::io::BufRead;
struct Journal { lines: Vec<String> }
impl StateMachine for Journal {
fn on_apply(&mut self, _: &mut Entries<'_>) -> Result<(), ApplyError> { Ok(()) }
fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
    self.lines = snapshot.open("journal")?.lines().collect::<Result<_, _>>()?;
    Ok(())
}
}
}
}

// From jraft-core/src/state_machine/snapshot.rs.
mod example59 {
fn main() {
use jraft_core::snapshot::{FileMeta, SnapshotWriter};
fn save(writer: &mut SnapshotWriter<'_>, state: &[u8]) -> std::io::Result<()> {
writer.write("state", state)?;
let meta = FileMeta { user_meta: Some("format 2".into()), checksum: None };
writer.set_file_meta("state", meta)?;
Ok(())
}
}
}

// From jraft-core/src/state_machine/time.rs.
mod example60 {
fn main() {
use jraft_core::GroupTime;
let time = GroupTime(1_893_456_000_000);
assert_eq!(GroupTime::from_millis(time.as_millis()), time);
assert_eq!(GroupTime(u64::MAX).as_millis(), i64::MAX);
assert_eq!(GroupTime::from_millis(-1), GroupTime(0));
}
}

// From jraft-core/src/tasks.rs.
mod example61 {
fn main() {
use jraft_core::task::Task;
let task = Task::new("increment")
    .on_committed(|id| println!("committed at {id}"))
    .done(|outcome| println!("completed: {outcome:?}"));
}
}

// From jraft-core/cluster/src/lib.rs.
mod example62 {
use std::collections::BTreeMap;

use jraft_cluster::{BoxError, Cluster, InMemory, Replica, Sharded};
use jraft_core::App;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Votes(BTreeMap<String, u64>);

impl App for Votes {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, name: String) {
        *self.0.entry(name).or_default() += 1;
    }
}

impl jraft_core::client::Api for Votes {
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = u64;
}

impl Sharded for Votes {
    type State = InMemory; // or `InDatabase`, for a `StoredApp`
    type Api = Self;

    async fn query(replica: Replica<Self>, name: String) -> Result<u64, BoxError> {
        Ok(replica.read_local(move |votes| votes.0.get(&name).copied().unwrap_or(0)).await?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = Cluster::builder("votes", "127.0.0.1:8081").data_dir("data/dev");
    let cluster = builder.create_for_development(4).start::<Votes>().await?;
    cluster.shard_for("tea").propose("tea".into()).await?;
    assert!(cluster.shard_for("tea").query("tea".into()).await? >= 1);
    Ok(cluster.shutdown().await?)
}
}

// From jraft-core/db/src/rows/mod.rs.
mod example63 {
fn main() {
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{Rows, Transaction};

struct Names;

impl StoredApp for Names {
    type Store = Rows;
    type Command = (String, String);
    type Reply = bool;

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        (name, owner): Self::Command,
    ) -> Result<bool, ApplyError> {
        let is_free = db.get(&name)?.is_none();
        if is_free {
            db.put(name, owner);
        }
        Ok(is_free)
    }
}
}
}

// From jraft-core/db/src/sqlite/files.rs.
mod example64 {
fn main() -> Result<(), impl std::fmt::Debug> {
use jraft_core::RaftGroupService;
use jraft_db::sqlite::{FileOptions, file_to_backup};

file_to_backup("notes.sqlite", "initial", /* version */ 3, &FileOptions::default())?;

// On each member:
let builder = RaftGroupService::builder("notes", "10.0.0.1:8081")
    .initial_conf("10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081")
    .data_dir("data")
    .recover_from("initial");
Ok::<(), std::io::Error>(())
}
}

// From jraft-core/db/src/sqlite/mod.rs.
mod example65 {
fn main() {
use jraft_core::store::Location;
use jraft_db::sqlite::Sqlite;
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;

fn open(location: &Location) -> std::io::Result<Sqlite> {
    Sqlite::open_with(location, |db| {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        db.create_scalar_function("half", 1, flags, |call| Ok(call.get::<i64>(0)? / 2))
    })
}
}
}

// From jraft-core/db/src/sqlite/query.rs.
mod example66 {
fn main() {
use jraft_db::sqlite::{Query, rusqlite::Result};

fn balance(db: &impl Query, name: &str) -> Result<i64> {
    db.query_row("SELECT balance FROM accounts WHERE name = ?1", [name], |row| row.get(0))
}
}
}

// From jraft-core/db/src/test_app.rs.
mod example67 {
fn main() {
 {
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{Rows, Transaction};

struct Names;

impl StoredApp for Names {
    type Store = Rows;
    type Command = String;
    type Reply = ();

    fn apply(&self, db: &Transaction, _: &ApplyContext, name: String) -> Result<(), ApplyError> {
        if db.get(&name)?.is_some() {
            return Err("the name is taken".into());
        }
        db.put(name, "");
        Ok(())
    }
}

let mut names = jraft_db::test_app(Names);
names.apply("ann".to_owned()).unwrap();
let error = names.apply("ann".to_owned()).unwrap_err();
assert_eq!(error.to_string(), "the command failed: the name is taken");
assert_eq!(names.read(|db| db.prefix("").count()), 1);
}
}
}

// From jraft-core/sim/src/lib.rs.
mod example68 {
fn main() {
use std::collections::BTreeMap;

use jraft_core::App;
use jraft_sim::Sim;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Stock(BTreeMap<String, u64>);

#[derive(serde::Serialize, serde::Deserialize)]
enum Order {
    Bring(String, u64),
    Take(String, u64),
}

impl App for Stock {
    type Command = Order;
    type Reply = bool;

    fn apply(&mut self, order: Order) -> bool {
        match order {
            Order::Bring(item, count) => *self.0.entry(item).or_default() += count,
            Order::Take(item, count) => match self.0.get_mut(&item) {
                Some(stock) if *stock >= count => *stock -= count,
                _ => return false,
            },
        }
        true
    }
}

// #[test]
fn stock_is_bounded_under_faults() {
    Sim::new(Stock::default, |rng| {
        let item = rng.choose(&["tea", "rice"]).to_owned();
        let count = rng.within(1, 9);
        // `chance` takes a probability per mille, so 500 is one half.
        if rng.chance(500) { Order::Bring(item, count) } else { Order::Take(item, count) }
    })
    .always("stock is bounded", |stock| stock.0.values().all(|count| *count < 1_000_000))
  .seeds(1..2)
    .run();
}
stock_is_bounded_under_faults();
}
}

// From jraft-core/sim/src/old_commands.rs.
mod example69 {
fn main() {
use jraft_core::App;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }
}

// #[test]
fn old_commands_are_compatible() {
    jraft_sim::check_old_commands("tests/version_1.commands", Counter::default, |rng| {
        rng.within(1, 9) as i64
    });
}
let dir = std::env::temp_dir().join(format!("jraft-old-{}", std::process::id()));
let check = || jraft_sim::check_old_commands(dir.join("1"), Counter::default, |rng| {
    rng.within(1, 9) as i64
});
assert!(std::panic::catch_unwind(check).is_err());
check();
std::fs::remove_dir_all(dir).unwrap();
}
}

// From jraft-core/sim/src/simulation.rs.
mod example70 {
fn main() {
use std::{collections::BTreeMap, time::Duration};

use jraft_core::{App, AppHandle};
use jraft_sim::Sim;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Bank(BTreeMap<u64, u64>);

impl App for Bank {
    type Command = (u64, u64);      // account and amount
    type Reply = u64;             // the new balance

    fn apply(&mut self, (account, sum): (u64, u64)) -> u64 {
        let total = self.0.entry(account).or_default();
        *total += sum;
        *total
    }
}

/// Without the request ID, a retry could apply a payment twice and fail the test.
async fn pay(bank: &AppHandle<Bank>, account: u64, sum: u64) -> u64 {
    let id = bank.new_request_id();
    loop {
        if let Ok(total) = bank.propose_once(id, (account, sum)).await {
            return total;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

// #[test]
fn payments_are_applied_once() {
    Sim::client(Bank::default, |bank, mut rng| async move {
        let account = rng.below(u64::MAX);     // unique to this client
        let first = rng.within(1, 100);
        assert_eq!(pay(&bank, account, first).await, first);
        assert_eq!(pay(&bank, account, 7).await, first + 7);
    })
  .seeds(1..2)
    .run();
}
payments_are_applied_once();
}
}

// From jraft-core/sim/src/simulation.rs.
mod example71 {
fn main() {
use jraft_core::App;
use jraft_sim::{Sim, SimRng};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct OldCounter(i64);

impl App for OldCounter {
    type Command = u8;
    type Reply = ();

    fn apply(&mut self, amount: u8) {
        self.0 += i64::from(amount);
    }
}

/// Version 2 also accepts negative amounts.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i16;
    type Reply = ();
    const VERSION: u32 = 2;

    fn required_version(amount: &i16) -> u32 {
        if u8::try_from(*amount).is_ok() { 1 } else { 2 }
    }

    fn apply(&mut self, amount: i16) {
        self.0 += i64::from(amount);
    }
}

// #[test]
fn upgrade_is_safe() {
    let old_command = |rng: &mut SimRng| rng.below(10) as u8;
    let new_command = |rng: &mut SimRng| rng.below(10) as i16 - 3;
    Sim::upgrade(OldCounter::default, old_command, Counter::default, new_command)
      .seeds(1..2)
        .run();
}
upgrade_is_safe();
}
}

