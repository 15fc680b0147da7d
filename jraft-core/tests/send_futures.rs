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
fn argument<T>() -> T {
    unreachable!("the calls are only type-checked")
}

fn assert_send(_: impl Future + Send) {}

/// Checks at compile time that each call returns a `Send` future, without running it. Evaluates to
/// the names of the methods.
macro_rules! assert_calls_are_send {
    ($($type:ident::$method:ident($($argument:expr),*);)+) => {{
        let calls = || { $(assert_send($type::$method($($argument),*));)+ };
        let _: &dyn Fn() = &calls;
        [$(concat!(stringify!($type), "::", stringify!($method))),+]
    }};
}

/// Also fails if the crate has a public `async fn` or future type that this test does not list.
#[test]
fn every_public_future_is_send() {
    let calls = assert_calls_are_send! {
        AppHandle::read(argument(), |counter: &Counter| counter.0);
        AppHandle::read_after(argument(), argument(), |counter: &Counter| counter.0);
        AppHandle::read_local(argument(), |counter: &Counter| counter.0);
        AppHandle::wait_for(argument(), |counter: &Counter| Some(counter.0));
        AppHandle::while_leading(argument(), |_| async {});
        AppProposal::with_index(argument());
        CliService::add_learners(argument(), argument(), argument(), argument());
        CliService::add_peer(argument(), argument(), argument(), argument());
        CliService::change_peers(argument(), argument(), argument(), argument());
        CliService::check_hash(argument(), argument(), argument());
        CliService::get_alive_learners(argument(), argument(), argument());
        CliService::get_alive_members(argument(), argument(), argument());
        CliService::get_alive_peers(argument(), argument(), argument());
        CliService::get_leader(argument(), argument(), argument());
        CliService::wait_for_leader(argument(), argument(), argument(), argument());
        CliService::get_member_statuses(argument(), argument(), argument());
        CliService::get_records(argument(), argument(), argument());
        CliService::get_learners(argument(), argument(), argument());
        CliService::get_members(argument(), argument(), argument());
        CliService::get_peers(argument(), argument(), argument());
        CliService::leader_known_to(argument(), argument(), argument());
        CliService::learner_to_follower(argument(), argument(), argument(), argument());
        CliService::node_status(argument(), argument(), argument());
        CliService::rebalance(argument(), argument(), argument(), argument());
        CliService::remove_learners(argument(), argument(), argument(), argument());
        CliService::remove_peer(argument(), argument(), argument(), argument());
        CliService::reset_learners(argument(), argument(), argument(), argument());
        CliService::reset_peer(argument(), argument(), argument(), argument());
        CliService::snapshot(argument(), argument(), argument());
        CliService::transfer_leader(argument(), argument(), argument(), argument());
        RawProposal::with_index(argument());
        Node::add_peer(argument(), argument());
        Node::cancel_change(argument());
        Node::change_members(argument(), argument());
        Node::change_peers(argument(), argument());
        Node::read_committed_user_log(argument(), argument());
        Node::remove_peer(argument(), argument());
        Node::reset_peers(argument(), argument());
        Node::shutdown(argument());
        Node::snapshot(argument());
        Node::transfer_leadership(argument(), argument(), argument());
        Node::wait_for_leader(argument(), argument());
        RaftGroupBuilder::start(argument(), argument::<Box<dyn jraft_core::StateMachine>>());
        RaftGroupBuilder::start_app(argument(), Counter(0));
        RaftGroupBuilder::start_forwarding(argument(), argument::<Box<dyn jraft_core::ForwardingStateMachine>>());
        RaftGroupService::shutdown(argument());
        RaftGroupService::stopped(argument());
        RawHandle::read_barrier(argument());
        RouteTable::refresh_configuration(argument(), argument(), argument());
        RouteTable::refresh_leader(argument(), argument(), argument());
        Runtime::shutdown(argument());
        StatusWatch::changed(argument());
        StatusWatch::until(argument(), |_| true);
        UserClient::invoke(argument(), argument(), argument(), argument());
    };
    let _: &dyn Fn() = &|| {
        assert_send(argument::<AppProposal>());
        assert_send(argument::<RawProposal>());
        assert_send(argument::<Proposal<()>>());
        assert_send(argument::<ReadIndex>());
    };
    // These depend on optional features.
    #[cfg(feature = "http")]
    let _: &dyn Fn() = &|| assert_send(Runtime::serve_status(argument(), argument()));
    #[cfg(all(feature = "http", feature = "tls"))]
    let _: &dyn Fn() = &|| assert_send(Runtime::serve_status_with_tls(argument(), argument()));
    #[cfg(feature = "sim")]
    let _: &dyn Fn() = &|| {
        let machine = argument::<Box<dyn jraft_core::ForwardingStateMachine>>();
        assert_send(RaftGroupBuilder::start_with_version(argument(), machine, argument()));
    };
    // The futures that are checked above without the macro.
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
    let mut declared = BTreeSet::new();
    find_futures(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut declared);
    assert_eq!(tested, declared);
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
            if let Some(call) = line.strip_prefix("    pub async fn ") {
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
