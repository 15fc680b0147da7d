//! Finds the leader of a group, though some of its members may hang.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::service::CliService;

/// How long members may take to say who leads, all together.
pub(super) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// So much later than the one before it a member is asked. If the members belong to two groups of one name, the first one decides.
const HEAD_START: Duration = Duration::from_millis(50);
/// The pause before a member is asked again.
const PAUSE: Duration = Duration::from_millis(100);

impl CliService {
    /// The leader. A member of `conf` names it, and it says itself that it leads. Takes 2 s at most, also if members hang.
    ///
    /// # Errors
    /// EAGAIN: no member answers, or none knows the leader. The text has the reason of each. EPERM: all of `conf` answer that they are no
    /// members, and name those that are. ENOENT: there is no such group.
    pub async fn get_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<PeerId, Status> {
        self.find_leader(group, conf, DISCOVERY_TIMEOUT, false).await
    }

    /// The same, and goes on asking until there is a leader or the time is over: an election takes a moment.
    ///
    /// # Errors
    /// See [`get_leader`](Self::get_leader).
    pub async fn wait_for_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
        patience: Duration,
    ) -> Result<PeerId, Status> {
        self.find_leader(group, conf, patience, true).await
    }

    async fn find_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
        patience: Duration,
        again: bool,
    ) -> Result<PeerId, Status> {
        let clock = &self.env.clock;
        let end = clock.now() + patience;
        let ask = |peer: PeerId, after: Duration| async move {
            if !after.is_zero() {
                self.pause(after).await;
            }
            let answer = self.request_leader(group, &peer, end.since(clock.now())).await;
            (peer, answer)
        };
        let mut asked = FuturesUnordered::new();
        for (peer, place) in conf.peers().iter().zip(0..) {
            asked.push(ask(peer.clone(), HEAD_START * place));
        }
        let mut named = BTreeSet::new();
        let mut words = BTreeMap::new();
        while let Some((peer, answer)) = asked.next().await {
            let why = match answer {
                Ok(leader) if leader == peer => return Ok(leader),
                // It may not have heard of the last election yet.
                Ok(leader) => {
                    let text =
                        format!("{peer} says that {leader} leads, which does not confirm it");
                    if named.insert(leader.clone()) {
                        asked.push(ask(leader, Duration::ZERO));
                    }
                    Status::new(RaftError::EAGAIN, text)
                }
                Err(why) => why,
            };
            if again && !is_outside(&why) && clock.now() + PAUSE < end {
                asked.push(ask(peer.clone(), PAUSE));
            }
            words.insert(peer, why);
        }
        Err(no_leader(group, conf, &words))
    }

    /// Waits on the loop of the runtime: the caller's executor may have no clock.
    async fn pause(&self, time: Duration) {
        let (waits, over) = oneshot::channel::<()>();
        let env = self.env.clone();
        self.env.spawn_on_loop("pause of a tool", async move {
            env.sleep(time).await;
            drop(waits);
        });
        drop(over.await);
    }
}

/// What the members said instead of naming a leader.
fn no_leader(group: &GroupId, conf: &Configuration, words: &BTreeMap<PeerId, Status>) -> Status {
    // One that is no member says nothing of the group, unless all are none.
    let of_members: Vec<&str> =
        words.values().filter(|why| !is_outside(why)).map(Status::message).collect();
    let first = conf.peers().first().and_then(|peer| words.get(peer));
    let (error, why) = match first {
        None => (RaftError::EAGAIN, "the configuration has no members".to_owned()),
        Some(first) if of_members.is_empty() => (first.error(), first.message().to_owned()),
        Some(_) => (RaftError::EAGAIN, of_members.join("; ")),
    };
    Status::new(error, format!("Fail to get leader of group {group}: {why}"))
}

/// Whether a node has said that it does not belong to the group.
fn is_outside(status: &Status) -> bool {
    status.is(RaftError::EPERM) || status.is(RaftError::ENOENT)
}
