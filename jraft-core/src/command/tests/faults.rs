//! A group of three whose requests a test can lose, delay and count.

use std::time::Duration;

use jraft_spi::NodeOptions;
use jraft_spi::env::{Rng, SeededRng};
use serde::{Deserialize, Serialize};

use crate::app::tests::faulty_cluster;
use crate::app::{App, AppHandle};
use crate::support::cluster::{ALL, Cluster, Typed, address};
use crate::support::transport::Sent;
pub(super) use crate::support::transport::{Fault, Link};

/// Lists its commands, and replies with the length of the list.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct List(Vec<u64>);

impl App for List {
    type Command = u64;
    type Reply = usize;

    fn apply(&mut self, number: u64) -> usize {
        self.0.push(number);
        self.0.len()
    }
}

/// Returns faults for a random quarter of the requests.
pub(super) fn lossy() -> impl FnMut(&Sent) -> Fault + Send {
    let mut random = SeededRng::new(1).stream("faults");
    move |_| match random() % 12 {
        0 => Fault::DeliverLateMs(random() % 60),
        1 => Fault::DeliverLateMs(0),
        2 => Fault::Refuse,
        _ => Fault::None,
    }
}

/// Three members. The first one is the initial leader.
pub(super) type Group = Cluster<Typed<List>>;

impl Group {
    pub(super) async fn start_three(configure: fn(&mut NodeOptions)) -> Self {
        let mut group = faulty_cluster::<Typed<List>>();
        configure(&mut group.options);
        // The numbers after `::` are election priorities.
        group.conf = "a:1::100,b:1::10,c:1::10".to_owned();
        group.start(&ALL).await;
        // Wait for a leader, and for the entry that records the protocol version.
        group.runtime.env().sleep(Duration::from_secs(3)).await;
        assert!(group.node(0).is_leader());
        group
    }

    pub(super) fn follower(&self) -> &AppHandle<List> {
        self.handle(1)
    }

    pub(super) fn set_follower_link(&self, link: Link) {
        self.transport.set_link(&address(1), link);
    }

    /// Makes the leader discard the entries that the follower lacks. The follower's link must be
    /// down.
    pub(super) async fn compact_leader_log(&self) {
        let env = self.runtime.env();
        env.sleep(Duration::from_millis(100)).await;
        let last = self.handle(0).node().snapshot().await.unwrap();
        while self.handle(0).node().metrics().log.first.0 <= last.index.0 {
            env.sleep(Duration::from_millis(100)).await;
        }
    }

    pub(super) fn request_count(&self, name: &str) -> usize {
        self.transport
            .take_requests()
            .iter()
            .filter(|sent| sent.request.name.split('/').next() == Some(name))
            .count()
    }

    pub(super) async fn applied(&self) -> Vec<u64> {
        self.handle(&self.nodes().last().unwrap().id().endpoint().to_string())
            .read(|list| list.0.clone())
            .await
            .unwrap()
    }
}
