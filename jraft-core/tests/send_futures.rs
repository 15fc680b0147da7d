//! Every public future is `Send`, so it can be spawned on a multi-threaded runtime.
#![cfg(feature = "app")]

use std::collections::BTreeSet;
use std::fs;
use std::future::Future;
use std::path::Path;

use jraft_core::admin::{CliService, RouteTable};
use jraft_core::rpc::UserClient;
use jraft_core::status::StatusWatch;
use jraft_core::task::{Proposal, RawHandle, RawProposal, ReadIndex};
use jraft_core::{Node, RaftGroupBuilder, Runtime};

use crate::support::counter::Counter;

type AppHandle = jraft_core::AppHandle<Counter>;
type AppProposal = jraft_core::task::AppProposal<Counter>;
type RaftGroupService = jraft_core::RaftGroupService<AppHandle>;

/// Returns a placeholder argument. Only its type matters.
fn any<T>() -> T {
    unreachable!("the calls below are compiled and never made")
}

fn must_send(_: impl Future + Send) {}

/// Type-checks the calls and returns their names.
macro_rules! sends {
    ($($type:ident::$method:ident($($argument:expr),*);)+) => {{
        let calls = || { $(must_send($type::$method($($argument),*));)+ };
        let _: &dyn Fn() = &calls;
        [$(concat!(stringify!($type), "::", stringify!($method))),+]
    }};
}

/// Fails if a public `async fn` is missing from this list.
#[test]
fn every_public_future_can_be_sent_to_another_thread() {
    let calls = sends! {
        AppHandle::read(any(), |count: &Counter| count.0);
        AppHandle::read_after(any(), any(), |count: &Counter| count.0);
        AppHandle::read_local(any(), |count: &Counter| count.0);
        AppHandle::wait_for(any(), |count: &Counter| Some(count.0));
        AppHandle::while_leading(any(), |_| async {});
        AppProposal::with_index(any());
        CliService::add_learners(any(), any(), any(), any());
        CliService::add_peer(any(), any(), any(), any());
        CliService::change_peers(any(), any(), any(), any());
        CliService::check_hash(any(), any(), any());
        CliService::get_alive_learners(any(), any(), any());
        CliService::get_alive_members(any(), any(), any());
        CliService::get_alive_peers(any(), any(), any());
        CliService::get_leader(any(), any(), any());
        CliService::wait_for_leader(any(), any(), any(), any());
        CliService::get_member_statuses(any(), any(), any());
        CliService::get_records(any(), any(), any());
        CliService::get_learners(any(), any(), any());
        CliService::get_members(any(), any(), any());
        CliService::get_peers(any(), any(), any());
        CliService::leader_known_to(any(), any(), any());
        CliService::learner_to_follower(any(), any(), any(), any());
        CliService::node_status(any(), any(), any());
        CliService::rebalance(any(), any(), any(), any());
        CliService::remove_learners(any(), any(), any(), any());
        CliService::remove_peer(any(), any(), any(), any());
        CliService::reset_learners(any(), any(), any(), any());
        CliService::reset_peer(any(), any(), any(), any());
        CliService::snapshot(any(), any(), any());
        CliService::transfer_leader(any(), any(), any(), any());
        RawProposal::with_index(any());
        Node::add_peer(any(), any());
        Node::cancel_change(any());
        Node::change_members(any(), any());
        Node::change_peers(any(), any());
        Node::read_committed_user_log(any(), any());
        Node::remove_peer(any(), any());
        Node::reset_peers(any(), any());
        Node::shutdown(any());
        Node::snapshot(any());
        Node::transfer_leadership(any(), any(), any());
        Node::wait_for_leader(any(), any());
        RaftGroupBuilder::start(any(), any::<Box<dyn jraft_core::StateMachine>>());
        RaftGroupBuilder::start_app(any(), Counter(0));
        RaftGroupBuilder::start_forwarding(any(), any::<Box<dyn jraft_core::ForwardingStateMachine>>());
        RaftGroupService::shutdown(any());
        RaftGroupService::stopped(any());
        RawHandle::read_barrier(any());
        RouteTable::refresh_configuration(any(), any(), any());
        RouteTable::refresh_leader(any(), any(), any());
        Runtime::shutdown(any());
        StatusWatch::changed(any());
        StatusWatch::until(any(), |_| true);
        UserClient::invoke(any(), any(), any(), any());
    };
    let _: &dyn Fn() = &|| {
        must_send(any::<AppProposal>());
        must_send(any::<RawProposal>());
        must_send(any::<Proposal<()>>());
        must_send(any::<ReadIndex>());
    };
    // These depend on optional features.
    #[cfg(feature = "http")]
    let _: &dyn Fn() = &|| must_send(Runtime::serve_status(any(), any()));
    #[cfg(all(feature = "http", feature = "tls"))]
    let _: &dyn Fn() = &|| must_send(Runtime::serve_status_with_tls(any(), any()));
    #[cfg(feature = "sim")]
    let _: &dyn Fn() = &|| {
        let machine = any::<Box<dyn jraft_core::ForwardingStateMachine>>();
        must_send(RaftGroupBuilder::start_with_version(any(), machine, any()));
    };
    let futures = [
        "AppProposal",
        "RawProposal",
        "Proposal",
        "RaftGroupBuilder::start_with_version",
        "ReadIndex",
        "Runtime::serve_status",
        "Runtime::serve_status_with_tls",
    ];
    let tested: BTreeSet<String> = calls.into_iter().chain(futures).map(str::to_owned).collect();
    let mut found = BTreeSet::new();
    find_futures(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut found);
    assert_eq!(tested, found);
}

/// Collects the public futures declared in the files under `dir`.
fn find_futures(dir: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_futures(&path, found);
            continue;
        }
        let (text, mut owner) = (fs::read_to_string(&path).unwrap(), String::new());
        for line in text.lines() {
            if let Some(header) = line.strip_prefix("impl") {
                owner = type_of(header);
                let is_public = text.contains(&format!("pub struct {owner}"));
                if header.contains("Future for ") && is_public {
                    found.insert(owner.clone());
                }
            }
            if let Some(call) = line.strip_prefix("    pub async fn ") {
                let name: String = call.chars().take_while(|c| !"(<".contains(*c)).collect();
                found.insert(format!("{owner}::{name}"));
            }
        }
    }
}

/// Extracts `Node` from `<T> Trait for Node<T> {`.
fn type_of(header: &str) -> String {
    let after = header.split_once(" for ").map_or(header, |(_, after)| after);
    let after = match after.strip_prefix('<') {
        Some(generics) => generics.split_once("> ").map_or(generics, |(_, after)| after),
        None => after,
    };
    after.trim_start().chars().take_while(|c| c.is_alphanumeric()).collect()
}
