//! Every public future is `Send` and works on any executor, also when it has to wait for a timer.

use std::collections::BTreeSet;
use std::fs;
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use jraft_core::admin::{CliService, RouteTable};
use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::internal::archive::{Anchor, ArchiveClient, EntriesRequest, MarkRequest};
use jraft_core::internal::{CliServiceExt, RuntimeExt};
use jraft_core::members::ConfigurationChange;
use jraft_core::sim::{RawHandle, RawProposal};
use jraft_core::status::StatusWatch;
use jraft_core::task::AppProposal;
use jraft_core::{
    AppHandle, Configuration, GroupId, LogId, LogIndex, Node, PeerId, RaftGroupBuilder,
    RaftGroupService, Runtime, block_on,
};

use crate::support::counter::Counter;
use crate::support::recorder::Recorder;
use crate::support::{TEST_TIMEOUT, network, poll_once};

/// A timeout that is meant to expire.
const SHORT_TIMEOUT: Duration = Duration::from_millis(20);

/// The documented exceptions, whose signals and sockets belong to the caller's Tokio runtime.
const NEED_TOKIO: [&str; 5] =
    ["AppListener::", "Runtime::bind", "Member::", "MemberArgs::", "ProcessSettings::"];

/// Runs futures on a thread without a Tokio runtime, and records their names.
#[derive(Default)]
struct Driver(BTreeSet<String>);

impl Driver {
    fn run<T>(&mut self, name: &str, future: impl Future<Output = T> + Send) -> T {
        self.0.insert(name.to_owned());
        block_on(future)
    }
}

/// Runs each call to completion, and discards its result.
macro_rules! drive {
    ($driver:ident, $($type:ident::$method:ident($($argument:expr),*);)+) => {$(
        let name = concat!(stringify!($type), "::", stringify!($method));
        let _ = $driver.run(name, $type::$method($($argument),*));
    )+};
}

/// Also fails if the crate has a public `async fn` or future type that this test does not run.
///
/// The test uses real time, because it checks the production timers. It does not depend on timing:
/// one group has a single voter, and the other one never has a leader.
#[test]
fn every_public_future_runs_without_tokio() {
    let runtime = Runtime::builder().in_memory(&network()).build().unwrap();
    let builder = |address: &str, conf: &str| {
        let builder = RaftGroupService::builder("g", address).initial_conf(conf);
        builder.runtime(&runtime).in_memory().configure(|options| {
            options.rpc_default_timeout = SHORT_TIMEOUT.as_millis() as u64;
            options.request_timeout_ms = SHORT_TIMEOUT.as_millis() as u64;
        })
    };
    let mut driver = Driver::default();
    let start_app = builder("a:1", "a:1").start_app(Counter(0));
    let leader = driver.run("RaftGroupBuilder::start_app", start_app).unwrap();
    block_on(leader.node().wait_for_leader(TEST_TIMEOUT)).unwrap();
    drive_admin_client(&mut driver, &CliService::new(&runtime), "a:1");
    drive_archive_client(&mut driver, &ArchiveClient::new(&runtime), leader.node());
    drive_node(&mut driver, leader.node());
    drive_app(&mut driver, leader.handle());
    leader.serve::<CounterApi>(|_, _| true, |counter, ()| counter.0).unwrap();
    drive_client(&mut driver, &Client::new(&runtime, "a:1").unwrap());
    let unreachable = Client::new(&runtime, "missing:1").unwrap();
    let unreachable = unreachable.timeout(SHORT_TIMEOUT).group::<CounterApi>("g").unwrap();
    block_on(unreachable.propose(1)).unwrap_err();

    let leaderless = block_on(builder("b:1", "b:1,missing:1").start_app(Counter(0))).unwrap();
    drive_app(&mut driver, leaderless.handle());
    drive_node(&mut driver, leaderless.node());
    let start_raw = builder("c:1", "c:1,missing:1").start_raw(Box::new(Recorder::default()));
    let raw = driver.run("RaftGroupBuilder::start_raw", start_raw).unwrap();
    driver.run("RawProposal", raw.handle().propose("")).unwrap_err();
    drive! { driver,
        RawProposal::with_index(raw.handle().propose(""));
        RawHandle::read_index(raw.handle());
        RawHandle::read_local(raw.handle(), || ());
        RawHandle::read(raw.handle(), || ());
        RawHandle::wait_for(raw.handle(), || Some(()));
        RaftGroupBuilder::start(builder("d:1", ""), Recorder::default());
        // This address is reserved for documentation, so it cannot be bound.
        Runtime::listen(&runtime, "192.0.2.1:1");
    }
    let (pipe, _reader) = jraft_core::internal::pipe(&runtime.env());
    driver.run("PipeWriter::send", pipe.send("chunk".into())).unwrap();
    drive_optional_features(&mut driver, &runtime, builder("e:1", ""));

    // These futures complete only when the node changes or stops.
    let (mut watch, handle) = (leader.node().watch(), leader.handle().clone());
    let mut while_leading = pin!(handle.while_leading(|_| async {}));
    assert!(poll_once(while_leading.as_mut()).is_pending());
    drive! { driver,
        Node::shutdown(leader.node());
        StatusWatch::changed(&mut watch);
        StatusWatch::until(&mut watch, |_| true);
        RaftGroupService::stopped(&leader);
        RaftGroupService::init(&leader);
        RaftGroupService::init_members(&leader, 1);
        RaftGroupService::shutdown(leader);
        RaftGroupService::destroy(raw);
        Runtime::shutdown(&runtime);
    }
    driver.run("AppHandle::while_leading", while_leading);
    driver.run("Runtime::unless_blocked", RuntimeExt::unless_blocked(&runtime, async {})).unwrap();
    driver.run("Runtime::stopped", futures_util::future::poll_immediate(runtime.stopped()));

    let mut declared = BTreeSet::new();
    find_futures(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut declared);
    declared.retain(|name| !NEED_TOKIO.iter().any(|start| name.starts_with(start)));
    assert_eq!(driver.0, declared);
}

fn drive_app(driver: &mut Driver, counter: &AppHandle<Counter>) {
    let total = |counter: &Counter| counter.0;
    let far_ahead = counter.read_after(LogIndex(1 << 40), total);
    driver.run("AppHandle::read_after", far_ahead).unwrap_err();
    drop(driver.run("AppProposal", counter.propose(1)));
    drive! { driver,
        AppProposal::with_index(counter.propose(1));
        AppHandle::read(counter, total);
        AppHandle::read_local(counter, total);
        AppHandle::try_read(counter, |counter| u8::try_from(counter.0));
        AppHandle::wait_for(counter, |_| Some(()));
    }
}

struct CounterApi;

impl Api for CounterApi {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;
}

fn drive_client(driver: &mut Driver, client: &Client) {
    let counter = &client.group::<CounterApi>("g").unwrap();
    let id = driver.run("GroupClient::new_request_id", counter.new_request_id()).unwrap();
    drive! { driver,
        GroupClient::propose(counter, 1);
        GroupClient::propose_once(counter, id, 1);
        GroupClient::query(counter, ());
    }
}

fn drive_archive_client(driver: &mut Driver, client: &ArchiveClient, node: &Node) {
    let (group, member) = (node.group().clone(), node.id().clone());
    let process = node.id().endpoint();
    let hold = Some((1, SHORT_TIMEOUT));
    let mark = MarkRequest { groups: vec![group.clone()], hold, archive_age: Duration::ZERO };
    // The member waits for this entry.
    let id = |index| LogId::new(LogIndex(index), node.status().term);
    let after = Anchor { id: id(1 << 40), checksum: None };
    let entries = EntriesRequest { group, member, history: 1, after, last: id(1 << 41) };
    drive! { driver,
        ArchiveClient::mark(client, process, mark);
        ArchiveClient::release(client, process, 1, vec![(node.group().clone(), id(1).term)]);
        ArchiveClient::entries(client, entries, SHORT_TIMEOUT);
    }
}

fn drive_node(driver: &mut Driver, node: &Node) {
    let (me, non_member): (_, PeerId) = (node.id().clone(), "other:1".parse().unwrap());
    drop(driver.run("Proposal", node.propose::<()>("")));
    drop(driver.run("ReadIndex", node.read_index()));
    drive! { driver,
        Node::wait_for_leader(node, SHORT_TIMEOUT);
        Node::read(node, || ());
        Node::add_peer(node, me.clone());
        Node::remove_peer(node, non_member.clone());
        Node::change_peers(node, vec![me.clone()]);
        Node::change_members(node, ConfigurationChange::set_peers(vec![me]));
        Node::cancel_change(node);
        Node::reset_election_timeout(node, node.election_timeout());
        Node::reset_peers(node, Configuration::default());
        Node::transfer_leadership(node, Some(non_member), SHORT_TIMEOUT);
        Node::snapshot(node);
        Node::backup(node);
        Node::read_committed_user_log(node, LogIndex(1));
        Node::read_committed_user_logs(node, LogIndex(1), 2);
    }
}

fn drive_admin_client(driver: &mut Driver, cli: &CliService, address: &str) {
    let (group, conf): (&GroupId, &Configuration) =
        (&"g".parse().unwrap(), &address.parse().unwrap());
    let (peers, peer, routes) = (conf.peers(), &conf.peers()[0], RouteTable::new());
    routes.update_configuration(group, conf.clone());
    let seeds = std::slice::from_ref(peer.endpoint());
    // With several addresses, the client delays its requests to all but the first.
    let unreachable = &"missing:1,missing:2".parse().unwrap();
    drive! { driver,
        CliService::get_leader(cli, group, unreachable);
        CliService::wait_for_leader(cli, group, unreachable, SHORT_TIMEOUT * 10);
        CliService::wait_for_election(cli, group, conf);
        CliService::leader_known_to(cli, group, peer);
        CliService::node_report(cli, group, peer);
        CliService::members(cli, group, conf);
        CliService::get_peers(cli, group, conf);
        CliService::get_learners(cli, group, conf);
        CliService::alive_members(cli, group, conf);
        CliService::get_alive_peers(cli, group, conf);
        CliService::get_alive_learners(cli, group, conf);
        CliService::check_hash(cli, group, conf);
        CliService::query_sql(cli, group, conf, "", Duration::ZERO);
        CliService::write_sql(cli, group, conf, "", Duration::ZERO);
        CliService::dry_run_sql(cli, group, conf, "", Duration::ZERO);
        CliService::snapshot(cli, group, peer);
        CliService::init(cli, group, conf);
        CliService::init_members(cli, group, conf, 1);
        CliService::add_peer(cli, group, conf, peer);
        CliService::remove_peer(cli, group, conf, peer);
        CliService::change_peers(cli, group, conf, peers);
        CliService::add_learners(cli, group, conf, peers);
        CliService::remove_learners(cli, group, conf, peers);
        CliService::reset_learners(cli, group, conf, peers);
        CliService::learner_to_follower(cli, group, conf, peer);
        CliService::transfer_leader(cli, group, conf, Some(peer));
        CliService::rebalance(cli, std::slice::from_ref(group), conf);
        CliService::list_groups(cli, peer.endpoint());
        CliService::discover(cli, Default::default(), conf.peers(), SHORT_TIMEOUT);
        CliService::records(cli, &Default::default());
        CliService::run_for_groups(cli, vec![async { (group.clone(), Ok(())) }], 1);
        CliService::rebalance_everywhere(cli, seeds);
        CliService::replace_everywhere(cli, seeds, &"missing:1".parse().unwrap(), peer.endpoint());
        CliService::reset_peer(cli, group, peer, peers);
        RouteTable::refresh_leader(&routes, cli, group);
        RouteTable::refresh_configuration(&routes, cli, group);
    }
}

/// Runs the futures of optional features. Those of disabled features count as run.
#[allow(unused_variables, reason = "the use of the arguments depends on the features")]
fn drive_optional_features(driver: &mut Driver, runtime: &Runtime, builder: RaftGroupBuilder) {
    let names = [
        // The tests of `jraft-db` run these six, also without Tokio.
        "RaftGroupBuilder::start_stored",
        "Target::complete",
        "Target::copy",
        "Target::create",
        "Target::download",
        "Target::download_group",
        // The simulator runs this one, also without Tokio.
        "RaftGroupBuilder::start_with_database",
        // The others run below.
        "Runtime::destroy_stored_group",
        "Runtime::serve_status",
        "Runtime::serve_status_with_tls",
        "Runtime::stored_groups",
        "Runtime::with_disk",
        "Target::clear",
        "Target::store_description",
        "UserClient::invoke",
    ];
    driver.0.extend(names.map(str::to_owned));
    drive!(driver, RaftGroupBuilder::start_with_version(builder, Box::new(Recorder::default()), 1, |_| Ok(1)););
    #[cfg(feature = "wal")]
    drive!(driver, Runtime::stored_groups(runtime, "missing"); Runtime::with_disk(runtime, |_| ()););
    #[cfg(feature = "wal")]
    {
        use jraft_core::backup::Target;
        use jraft_core::internal::TargetExt;

        let group = "g".parse().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let target = block_on(Target::create(runtime, dir.path())).unwrap();
        drive! { driver,
            Runtime::destroy_stored_group(runtime, "missing", &group);
            Target::store_description(&target, target.describe_stopped());
            Target::clear(&target);
        }
    }
    #[cfg(feature = "http")]
    drive!(driver, Runtime::serve_status(runtime, "127.0.0.1:0"););
    #[cfg(all(feature = "http", feature = "tls"))]
    drive!(driver, Runtime::serve_status_with_tls(runtime, "127.0.0.1:0"););
    #[cfg(feature = "bolt")]
    {
        use jraft_core::rpc::{UserClient, UserMessage};

        // The operating system accepts the connection, and nothing ever responds.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
        let (client, request) = (runtime.user_client(), UserMessage::new("request", ""));
        drive!(driver, UserClient::invoke(&client, &endpoint, request, SHORT_TIMEOUT););
    }
}

/// Collects the public futures declared in the files under `dir`.
fn find_futures(dir: &Path, declared: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_futures(&path, declared);
            continue;
        }
        let (text, mut owner) = (fs::read_to_string(&path).unwrap(), String::new());
        for line in text.lines() {
            if let Some(header) = line.strip_prefix("impl") {
                owner = implemented_type(header);
                let is_public = text.contains(&format!("pub struct {owner}"));
                if header.contains("Future for ") && is_public {
                    declared.insert(owner.clone());
                }
            }
            // The methods of an extension trait are public without `pub`.
            let prefix =
                if path.ends_with("internal.rs") { "    async fn " } else { "    pub async fn " };
            if let Some(call) = line.strip_prefix(prefix) {
                let name: String = call.chars().take_while(|c| !"(<".contains(*c)).collect();
                declared.insert(format!("{owner}::{name}"));
            }
        }
    }
}

/// Extracts `Node` from `<T> Trait for Node<T> {`.
fn implemented_type(header: &str) -> String {
    let rest = header.split_once(" for ").map_or(header, |(_, rest)| rest);
    let rest = match rest.strip_prefix('<') {
        Some(generics) => generics.split_once("> ").map_or(generics, |(_, rest)| rest),
        None => rest,
    };
    rest.trim_start().chars().take_while(|c| c.is_alphanumeric()).collect()
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "applications spawn their reads with tokio")]
async fn reads_that_capture_a_static_reference_can_be_spawned() {
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").in_memory();
    let runtime =
        Runtime::builder().in_memory(&jraft_core::memory::Network::new()).build().unwrap();
    let service = builder.runtime(&runtime).start_app(Counter(0)).await.unwrap();
    let app = service.handle().clone();
    let reads = tokio::spawn(async move {
        let text: &'static str = "text";
        [
            app.read(move |_| text).await.unwrap(),
            app.try_read(move |_| Ok::<_, String>(text)).await.unwrap(),
            app.read_local(move |_| text).await.unwrap(),
            app.read_after(LogIndex::ZERO, move |_| text).await.unwrap(),
            app.wait_for(move |_| Some(text)).await.unwrap(),
        ]
    });
    assert_eq!(reads.await.unwrap(), ["text"; 5]);
}
