//! Compares the states of the members of a group.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::Env;
use jraft_spi::rpc::{RaftClientService, UserMessage};
use jraft_spi::{Configuration, GroupId, LogIndex, PeerId, RaftError, Status};

use super::service::{CliService, status_of};
use super::together::Together;
use crate::node_status::NodeStatus;

/// So long the members may take to encode their states.
const PATIENCE: Duration = Duration::from_secs(600);
/// How often those are asked that are not ready.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a member may take to answer.
const QUESTION: Duration = Duration::from_secs(5);

/// What a member is asked to do.
pub(crate) const BEGIN: &[u8] = b"begin";
/// What it is asked for.
pub(crate) const SHOW: &[u8] = b"show";

pub(crate) fn compare_request_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.Compare/{group}/{peer}")
}

/// What it is told, before the entry and the text.
const DIFFER: &str = "differ ";

/// Where the states differ, and the text that says how, if a member is told that.
pub(crate) fn read_difference(body: &[u8]) -> Option<(LogIndex, String)> {
    let (at, text) = str::from_utf8(body).ok()?.strip_prefix(DIFFER)?.split_once(' ')?;
    Some((LogIndex(at.parse().ok()?), text.to_owned()))
}

/// What a member found out about its state at one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateHash {
    /// It is still at work.
    Busy,
    /// The version of the application, and the lengths and checksums of the files of the encoded state.
    Is(String),
    /// There is none, and why.
    Missing(String),
}

/// The states of all members at one entry of the log.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashCheck {
    /// The entry.
    pub at: LogIndex,
    /// The voters and learners, and what each has found.
    pub members: BTreeMap<PeerId, StateHash>,
    /// The newest earlier entry at which all of them were compared and equal.
    pub equal_at: Option<LogIndex>,
}

/// What one member knows, by entry.
pub(crate) type Digests = BTreeMap<LogIndex, StateHash>;

pub(crate) fn write_digests(digests: &Digests) -> String {
    let line = |(at, digest): (&LogIndex, &StateHash)| match digest {
        StateHash::Busy => format!("{at} busy\n"),
        StateHash::Is(digest) => format!("{at} is {digest}\n"),
        StateHash::Missing(why) => format!("{at} missing {}\n", why.replace('\n', " ")),
    };
    digests.iter().map(line).collect()
}

/// What a member says beside its digests, on lines of their own: how far it is, and whether it goes on. Take it before them.
pub(crate) fn write_progress(status: &NodeStatus) -> String {
    let halted = status.halted.as_ref().map(|halted| halted.why.message().replace('\n', " "));
    let halted = halted.map_or_else(String::new, |why| format!("{HALTED}{why}\n"));
    format!("{APPLIED}{}\n{halted}", status.applied)
}

const APPLIED: &str = "applied ";
const HALTED: &str = "halted ";

/// Why a member will never tell its state at this entry, if it has told nothing so far.
fn why_never(text: &str, at: LogIndex) -> Option<String> {
    let halted = text.lines().find_map(|line| line.strip_prefix(HALTED));
    if let Some(why) = halted {
        return Some(format!("it has halted: {why}"));
    }
    let applied = text.lines().find_map(|line| line.strip_prefix(APPLIED)?.parse::<u64>().ok());
    let passed = format!("it went past entry {at} by a snapshot, or has started since: try again");
    (applied? >= at.0).then_some(passed)
}

fn read_digests(text: &str) -> Digests {
    let read = |line: &str| {
        let (at, digest) = line.split_once(' ')?;
        let (kind, rest) = digest.split_once(' ').unwrap_or((digest, ""));
        let digest = match kind {
            "busy" => StateHash::Busy,
            "is" => StateHash::Is(rest.to_owned()),
            "missing" => StateHash::Missing(rest.to_owned()),
            _ => return None,
        };
        Some((LogIndex(at.parse().ok()?), digest))
    };
    text.lines().filter_map(read).collect()
}

impl CliService {
    /// Compares the states of all members at one entry of the log. Each encodes its state as for a snapshot, and commands wait there meanwhile,
    /// unless the `App` has a `fork`. Nothing is repaired: a majority may be the wrong side.
    ///
    /// # Errors
    /// ENOENT: the group was not started with `start_app` or `start_forwarding`. Otherwise see [`CliService`].
    pub async fn compare(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<HashCheck, Status> {
        let members = self.get_members(group, conf).await?;
        let at = self.begin_to_compare(group, conf).await?;
        let comparer = self.comparer(group);
        let found = comparer.collect(&members, at).await;
        if found.differs() {
            // The leader compares by itself, too, but might miss a member that is stopped as soon as this returns.
            comparer.tell(&members, &found).await;
        }
        Ok(found)
    }

    fn comparer<'a>(&'a self, group: &'a GroupId) -> HashChecker<'a> {
        HashChecker { env: &self.env, client: self.transport(), group }
    }

    /// A new leader has to hear of all members first.
    async fn begin_to_compare(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<LogIndex, Status> {
        let end = self.env.clock.now() + QUESTION;
        loop {
            let leader = self.get_leader(group, conf).await?;
            match self.comparer(group).ask(&leader, BEGIN).await {
                Err(why) if why.is(RaftError::EBUSY) && self.env.clock.now() < end => {
                    self.env.sleep(PAUSE).await;
                }
                begun => {
                    let strange =
                        |_| Status::new(RaftError::EINVAL, format!("{leader} names no entry"));
                    return String::from_utf8_lossy(&begun?).parse().map(LogIndex).map_err(strange);
                }
            }
        }
    }
}

/// Asks the members of a group for their states.
pub(crate) struct HashChecker<'a> {
    pub(crate) env: &'a Env,
    pub(crate) client: &'a dyn RaftClientService,
    pub(crate) group: &'a GroupId,
}

impl HashChecker<'_> {
    /// Waits until the members have looked at their states at this entry.
    pub(crate) async fn collect(&self, members: &Configuration, at: LogIndex) -> HashCheck {
        let mut asked = Together::new();
        for peer in members.peers().iter().chain(members.learners()) {
            asked.add(async move { (peer.clone(), self.await_digest(peer, at).await) });
        }
        let mut found = BTreeMap::new();
        while let Some((peer, digests)) = asked.next().await {
            found.insert(peer, digests);
        }
        HashCheck::of(at, found)
    }

    /// Lets all members know what was found: another one may lead tomorrow. Those that do not answer are asked again with the next comparison.
    pub(crate) async fn tell(&self, members: &Configuration, found: &HashCheck) {
        let body = Bytes::from(format!("{DIFFER}{} {found}", found.at));
        let mut told = Together::new();
        for peer in members.peers().iter().chain(members.learners()) {
            told.add(self.ask(peer, body.clone()));
        }
        while told.next().await.is_some() {}
    }

    async fn ask(&self, peer: &PeerId, what: impl Into<Bytes>) -> Result<Bytes, Status> {
        let request = UserMessage::new(compare_request_name(self.group, peer), what);
        let answer = self.client.invoke(peer.endpoint(), request, QUESTION).await;
        match answer.map_err(status_of) {
            Err(why) if why.is(RaftError::ENOENT) => {
                let text = format!(
                    "{peer} cannot compare: was it started with `start_app` or `start_forwarding`?"
                );
                Err(Status::new(RaftError::ENOENT, text))
            }
            answer => answer.map(|answer| answer.body),
        }
    }

    /// Asks until the member has looked at its state.
    async fn await_digest(&self, peer: &PeerId, at: LogIndex) -> Digests {
        let end = self.env.clock.now() + PATIENCE;
        loop {
            let missing = |why: String| BTreeMap::from([(at, StateHash::Missing(why))]);
            let shown = match self.ask(peer, SHOW).await {
                Ok(text) => String::from_utf8_lossy(&text).into_owned(),
                Err(why) => return missing(why.to_string()),
            };
            let digests = read_digests(&shown);
            if !digests.contains_key(&at)
                && let Some(why) = why_never(&shown, at)
            {
                return missing(why);
            }
            if digests.get(&at).is_some_and(|digest| *digest != StateHash::Busy) {
                return digests;
            }
            if self.env.clock.now() >= end {
                return missing(format!("it has not applied entry {at} within {PATIENCE:?}"));
            }
            self.env.sleep(PAUSE).await;
        }
    }
}

impl HashCheck {
    fn of(at: LogIndex, found: BTreeMap<PeerId, Digests>) -> Self {
        let first = found.values().next().cloned().unwrap_or_default();
        let is_equal = |(at, digest): &(&LogIndex, &StateHash)| {
            matches!(digest, StateHash::Is(_))
                && found.values().all(|digests| digests.get(at) == Some(digest))
        };
        let equal_at = first.range(..at).rev().find(is_equal).map(|(at, _)| *at);
        let digest = |mut digests: Digests| digests.remove(&at).unwrap_or(StateHash::Busy);
        let members = found.into_iter().map(|(peer, digests)| (peer, digest(digests))).collect();
        Self { at, members, equal_at }
    }

    /// The members of each state, the largest number of them first. Two or more say that the replicas disagree.
    pub fn states(&self) -> Vec<Vec<&PeerId>> {
        let mut states: BTreeMap<&str, Vec<&PeerId>> = BTreeMap::new();
        for (peer, digest) in &self.members {
            if let StateHash::Is(digest) = digest {
                states.entry(digest).or_default().push(peer);
            }
        }
        let mut states: Vec<_> = states.into_values().collect();
        states.sort_by_key(|peers| std::cmp::Reverse(peers.len()));
        states
    }

    /// Whether the states of members differ that run the same version of the application. A new version may have more fields.
    pub fn differs(&self) -> bool {
        self.states().len() > 1 && self.versions().len() == 1
    }

    /// The versions of the application that the members run, each with one that runs it.
    fn versions(&self) -> BTreeMap<&str, &PeerId> {
        let versions = self.members.iter().filter_map(|(peer, digest)| match digest {
            StateHash::Is(digest) => Some((digest.split_once(' ')?.0, peer)),
            _ => None,
        });
        versions.collect()
    }

    /// Whether every member has told its state, and all of them are equal.
    pub fn is_equal(&self) -> bool {
        self.states().len() == 1
            && self.members.values().all(|digest| matches!(digest, StateHash::Is(_)))
    }
}

impl fmt::Display for HashCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at;
        match &self.states()[..] {
            [] => write!(f, "no member has told its state at entry {at}")?,
            [all] if all.len() == 1 => {
                write!(f, "only {} has told its state at entry {at}", all[0])?
            }
            [all] => write!(f, "{} have the same state at entry {at}", list(all))?,
            _ if self.versions().len() > 1 => {
                for (version, peer) in self.versions() {
                    write!(f, "{peer} runs version {version} of the application; ")?;
                }
                f.write_str("compare again when all members run the same")?;
            }
            [most, others @ ..] => {
                for odd in others {
                    let has = if odd.len() == 1 { "has" } else { "have" };
                    write!(
                        f,
                        "{} {has} another state than {} at entry {at}",
                        list(odd),
                        list(most)
                    )?;
                    f.write_str("; ")?;
                }
                match self.equal_at {
                    Some(equal) => write!(f, "all were equal at entry {equal}")?,
                    None => f.write_str("no earlier comparison is known")?,
                }
                f.write_str(CAUSES)?;
            }
        }
        for (peer, digest) in &self.members {
            if let StateHash::Missing(why) = digest {
                write!(f, "\n{peer}: {why}")?;
            }
        }
        Ok(())
    }
}

/// What to look for when states differ.
const CAUSES: &str = ". Do all members run the same program, and did they begin with the same state? Does `apply` read a clock, draw a random number, or depend on the order of a \
    `HashMap`? See \"Members with different states\" in docs/operations.md";

/// `a, b and c`.
fn list(peers: &[&PeerId]) -> String {
    let names: Vec<String> = peers.iter().map(|peer| peer.to_string()).collect();
    match &names[..] {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison(digests: &[(&str, &str)]) -> HashCheck {
        let read = |(peer, text): &(&str, &str)| (peer.parse().unwrap(), read_digests(text));
        HashCheck::of(LogIndex(9), digests.iter().map(read).collect())
    }

    #[test]
    fn the_odd_member_is_named_and_where_all_were_equal() {
        let found = [
            ("a:1", "3 is 1 x\n5 is 1 y\n9 is 1 z\n"),
            ("b:1", "3 is 1 x\n5 is 1 y\n9 is 1 z\n"),
            ("c:1", "3 is 1 x\n5 is 1 u\n9 is 1 v\n"),
        ];
        let comparison = comparison(&found);
        let text = "c:1 has another state than a:1 and b:1 at entry 9; all were equal at entry 3";
        assert_eq!(comparison.to_string(), format!("{text}{CAUSES}"));
        assert!(comparison.differs() && !comparison.is_equal());
    }

    #[test]
    fn a_member_that_cannot_tell_is_no_difference_and_no_success() {
        let found = [("a:1", "9 is z\n"), ("b:1", "9 is z\n"), ("c:1", "9 missing use BTreeMap\n")];
        let comparison = comparison(&found);
        assert!(comparison.states().len() == 1 && !comparison.is_equal());
        let text = "a:1 and b:1 have the same state at entry 9\nc:1: use BTreeMap";
        assert_eq!(comparison.to_string(), text);
    }

    #[test]
    fn programs_of_different_versions_are_not_compared() {
        let comparison = comparison(&[("a:1", "9 is 1 x\n"), ("b:1", "9 is 2 y\n")]);
        let text = "a:1 runs version 1 of the application; b:1 runs version 2 of the application; compare again when all members run the same";
        assert_eq!(comparison.to_string(), text);
        assert!(!comparison.differs());
    }

    #[test]
    fn digests_survive_the_wire() {
        let digests = BTreeMap::from([
            (LogIndex(1), StateHash::Busy),
            (LogIndex(2), StateHash::Is("12 bytes".to_owned())),
            (LogIndex(3), StateHash::Missing("why not".to_owned())),
        ]);
        assert_eq!(read_digests(&write_digests(&digests)), digests);
    }

    #[test]
    fn nobody_waits_for_a_member_that_will_never_tell() {
        let mut status = NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap());
        status.applied = LogIndex(9);
        let text = write_progress(&status);
        assert_eq!((read_digests(&text), why_never(&text, LogIndex(10))), (Digests::new(), None));
        let why = why_never(&text, LogIndex(9)).unwrap();
        assert!(why.starts_with("it went past entry 9 "), "{why}");
        let why = Status::new(RaftError::ESTATEMACHINE, "no seat\nis free");
        status.halted = Some(crate::node_status::Halted::new(LogIndex(5), why));
        let why = why_never(&write_progress(&status), LogIndex(10));
        assert_eq!(why.unwrap(), "it has halted: no seat is free");
    }
}
