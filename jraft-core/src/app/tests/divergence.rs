//! What the leader reports about applications that are not quite deterministic, or only seem so.
//! The simulator tests the repair.

#![expect(clippy::disallowed_types, reason = "tests values whose order differs between members")]

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use jraft_spi::ProblemKind::{self, NotComparable, Repaired, RepliesDiffer};
use serde::{Deserialize, Serialize};

use super::hooks::start_three;
use super::{TestHost, in_virtual_time};
use crate::app::{App, AppHandle};
use crate::node::Node;
use crate::service::RaftGroupService;

const CONF: &str = "a:1,b:1,c:1";

async fn sleep(host: &TestHost, secs: u64) {
    host.runtime.env().sleep(Duration::from_secs(secs)).await;
}

fn faults<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<ProblemKind> {
    nodes.into_iter().flat_map(|node| node.report().faults).map(|fault| fault.kind).collect()
}

fn faults_of<A: App>(members: &[RaftGroupService<AppHandle<A>>]) -> Vec<ProblemKind> {
    faults(members.iter().map(RaftGroupService::node))
}

async fn propose_many<A: App<Command = u64>>(handle: &AppHandle<A>) {
    for key in 0..30 {
        handle.propose(key).await.unwrap();
    }
}

/// Replies with its keys, in the order of its map.
#[derive(Default, Serialize, Deserialize)]
struct Keys(HashMap<u64, ()>);

impl App for Keys {
    type Command = u64;
    type Reply = Vec<u64>;

    fn apply(&mut self, key: u64) -> Vec<u64> {
        self.0.insert(key, ());
        self.0.keys().copied().collect()
    }
}

#[test]
fn different_replies_alone_are_only_reported() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Keys>(&host).await;
        propose_many(members[0].handle()).await;
        for secs in [5, 100] {
            sleep(&host, secs).await;
            assert_eq!(faults_of(&members), [RepliesDiffer]);
        }
        host.runtime.shutdown().await.unwrap();
    });
}

/// Serializes its map as a list.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(into = "Vec<u64>", from = "Vec<u64>")]
struct Listed(HashMap<u64, ()>);

impl From<Listed> for Vec<u64> {
    fn from(listed: Listed) -> Self {
        listed.0.into_keys().collect()
    }
}

impl From<Vec<u64>> for Listed {
    fn from(keys: Vec<u64>) -> Self {
        Self(keys.into_iter().map(|key| (key, ())).collect())
    }
}

impl App for Listed {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, key: u64) {
        self.0.insert(key, ());
    }
}

#[test]
fn map_that_is_serialized_as_list_cannot_be_compared() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Listed>(&host).await;
        propose_many(members[0].handle()).await;
        sleep(&host, 90).await;
        assert_eq!(faults_of(&members), [NotComparable]);
        host.runtime.shutdown().await.unwrap();
    });
}

/// Issues IDs from a counter that no snapshot has.
#[derive(Default, Serialize, Deserialize)]
struct Ids {
    #[serde(skip)]
    last: u64,
    issued: BTreeMap<u64, u64>,
}

impl App for Ids {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, key: u64) -> u64 {
        self.last += 1;
        self.issued.insert(key, self.last);
        self.last
    }
}

#[test]
fn skipped_counter_is_found_within_seconds_even_without_admin_requests() {
    in_virtual_time(async {
        let host = TestHost::new();
        let start = |address| {
            let builder = host.builder(address, CONF);
            builder.configure(|options| options.disable_cli = true).start_app(Ids::default())
        };
        let mut members = Vec::new();
        for address in CONF.split(',') {
            members.push(start(address).await.unwrap());
        }
        propose_many(members[0].handle()).await;
        members.pop().unwrap().shutdown().await.unwrap();
        members.push(start("c:1").await.unwrap());
        members[2].handle().read(|_| ()).await.unwrap();

        // Replies are compared from the first whole second after a snapshot.
        sleep(&host, 1).await;
        members[0].handle().propose(100).await.unwrap();
        sleep(&host, 9).await;
        assert_eq!(faults_of(&members), [Repaired]);
        assert_eq!(members[2].handle().read(|ids| ids.issued[&100]).await.unwrap(), 31);
        host.runtime.shutdown().await.unwrap();
    });
}

macro_rules! release {
    ($name:ident { $($added:ident)? }) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(rename = "Account")]
        struct $name {
            balance: u64,
            $(#[serde(default)] $added: u64,)?
        }

        impl App for $name {
            type Command = u64;
            type Reply = Self;

            fn apply(&mut self, amount: u64) -> Self {
                self.balance += amount;
                self.clone()
            }
        }
    };
}

release!(OldAccount {});
release!(NewAccount { points });

#[test]
fn release_with_another_field_is_not_repaired() {
    in_virtual_time(async {
        let host = TestHost::new();
        let first = host.builder("a:1", CONF).start_app(OldAccount::default()).await.unwrap();
        let second = host.builder("b:1", CONF).start_app(OldAccount::default()).await.unwrap();
        let new = host.builder("c:1", CONF).start_app(NewAccount::default()).await.unwrap();
        propose_many(first.handle()).await;
        sleep(&host, 90).await;
        assert_eq!(faults([first.node(), second.node(), new.node()]), [NotComparable]);
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn idle_group_appends_no_checks() {
    in_virtual_time(async {
        let host = TestHost::new();
        let mut members = Vec::new();
        for address in CONF.split(',') {
            let builder = host.builder(address, CONF);
            let builder = builder.configure(|options| options.hash_check_interval_secs = 10);
            members.push(builder.start_app(Ids::default()).await.unwrap());
        }
        sleep(&host, 2).await;
        let index = members[0].handle().propose(1).with_index().await.unwrap().1;
        sleep(&host, 100).await;
        assert_eq!(members[0].node().status().last_log.index, index.next());
        host.runtime.shutdown().await.unwrap();
    });
}
