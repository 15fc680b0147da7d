//! Records the trace of a simulation, parses it, and checks that its events are consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::event::{Append, Request, VoteRequest};
use super::*;
use crate::sim::run::{run, run_traced};

/// An in-memory file.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A plan that crashes nodes in every crash mode. It also isolates each node in turn, so that a
/// leader appends entries that are later truncated. The times after `at` are in microseconds.
const PLAN: &str = "\
seed 5
nodes 3
load clients 1 keys 1 think 5000..20000 payload 0 timeout 500
fault-ms 7000
option election_timeout_ms 300
option raft.max_election_delay_ms 100
at 2000000 isolate 0
at 2600000 heal
at 3000000 isolate 1
at 3600000 heal
at 4000000 isolate 2
at 4600000 heal
at 5000000 crash 0 kill
at 5100000 boot 0
at 5500000 crash 1 power
at 5600000 boot 1
at 6000000 blackout tear:7
at 6100000 boot 0
at 6100000 boot 1
at 6100000 boot 2
";

/// These tests do not need the timeline, the human-readable list of a run's events.
const WITH_TIMELINE: bool = false;

fn plan() -> Plan {
    PLAN.parse().unwrap()
}

/// Returns the trace of `PLAN` and the digest of its run (a hash of all events). The plan runs only
/// once for all tests.
fn trace() -> &'static (Vec<Line>, u64) {
    static ONCE: OnceLock<(Vec<Line>, u64)> = OnceLock::new();
    ONCE.get_or_init(|| {
        let file = SharedBuffer::default();
        let trace = Trace::from_writer(file.clone());
        let report = run_traced(&plan(), WITH_TIMELINE, &trace).unwrap();
        trace.finish().unwrap();
        assert_eq!(report.violation, None);
        let text = String::from_utf8(file.0.lock().clone()).unwrap();
        (text.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), report.digest)
    })
}

/// The state of a node, reconstructed from the trace.
#[derive(Default)]
struct ReplayedNode {
    is_up: bool,
    /// The term of each durable entry, starting at index 1.
    log: Vec<u64>,
    /// The latest persisted vote, as `(term, candidate)`.
    vote: (u64, String),
    /// All votes that were ever persisted.
    votes: Vec<(u64, String)>,
    committed: u64,
}

impl ReplayedNode {
    fn has_entry(&self, index: u64, term: u64) -> bool {
        index == 0 || self.log.get(index as usize - 1) == Some(&term)
    }

    /// Returns whether all entries of a request are durable.
    fn has_entries(&self, append: &Append) -> bool {
        let mut entries = (append.previous_index + 1..).zip(&append.terms);
        self.has_entry(append.previous_index, append.previous_term)
            && entries.all(|(index, &term)| self.has_entry(index, term))
    }

    /// Asserts that `event` is possible in this state, and applies it.
    fn apply(&mut self, node_name: &str, event: &Event) {
        assert_eq!(self.is_up, !matches!(event, Event::Boot { .. }), "{node_name}: {event:?}");
        match event.clone() {
            Event::Boot { .. } => self.is_up = true,
            Event::Exit => self.is_up = false,
            Event::LogRead { first, terms } => {
                assert_eq!((first, terms), (1, self.log.clone()), "{node_name}")
            }
            Event::VoteRead { term, vote } => assert_eq!((term, vote), self.vote, "{node_name}"),
            Event::LogAppended { first, terms } => {
                assert_eq!(first, self.log.len() as u64 + 1, "{node_name}");
                self.log.extend(terms);
            }
            Event::LogTruncated { last } => {
                assert!(last < self.log.len() as u64, "{node_name}");
                self.log.truncate(last as usize);
            }
            Event::VoteSaved { term, vote } => {
                self.vote = (term, vote);
                self.votes.push(self.vote.clone());
            }
            Event::State(state) => self.committed = state.committed,
            Event::Applied { index, .. } => {
                assert!(index <= self.committed, "{node_name}: {index}")
            }
            Event::RequestSent { request: Request::Vote(VoteRequest { term, .. }), .. } => {
                assert!(self.votes.contains(&(term, node_name.to_owned())), "{node_name}: {term}");
            }
            Event::ResponseSent { to, request, response } if response.granted => match request {
                Request::Vote(VoteRequest { term, .. }) => {
                    assert!(self.votes.contains(&(term, to)), "{node_name}: {event:?}");
                }
                Request::Entries(append) => {
                    assert!(self.has_entries(&append), "{node_name}: {event:?}")
                }
                _ => {}
            },
            _ => {}
        }
    }
}

#[test]
#[ignore = "takes several seconds"]
fn disk_events_match_recovery_and_acknowledgements() {
    let (lines, _) = trace();
    let mut nodes: BTreeMap<&str, ReplayedNode> = BTreeMap::new();
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for line in lines {
        let Some(node_name) = line.node.as_deref() else { continue };
        let node = nodes.entry(node_name).or_default();
        node.apply(node_name, &line.event);
        let kind = match &line.event {
            Event::LogRead { terms, .. } if !terms.is_empty() => "recovered",
            Event::LogTruncated { .. } => "truncated",
            Event::VoteSaved { .. } => "saved",
            Event::Applied { .. } => "applied",
            _ => continue,
        };
        *counts.entry(kind).or_default() += 1;
    }
    let minimum = [("recovered", 5), ("truncated", 1), ("saved", 6), ("applied", 300)];
    assert!(minimum.iter().all(|(kind, minimum)| counts.get(kind) >= Some(minimum)), "{counts:?}");
    let logs: Vec<&Vec<u64>> = nodes.values().map(|node| &node.log).collect();
    assert!(
        logs.len() == 3 && logs.iter().all(|log| *log == logs[0]),
        "the final logs must be equal"
    );
}

#[test]
#[ignore = "takes several seconds"]
fn every_received_message_was_sent() {
    let (lines, _) = trace();
    let (mut sent, mut requests, mut responses) = (BTreeSet::new(), 0, 0);
    for Line { node, event, .. } in lines {
        let Some(node_name) = node else { continue };
        match event {
            Event::RequestSent { to, request } => {
                sent.insert(format!("{node_name} {to} {request:?}"));
            }
            Event::ResponseSent { to, request, response } => {
                sent.insert(format!("{node_name} {to} {request:?} {response:?}"));
            }
            Event::RequestReceived { from, request } => {
                assert!(sent.contains(&format!("{from} {node_name} {request:?}")), "{request:?}");
                requests += 1;
            }
            Event::ResponseReceived { from, request, response } => {
                let message = format!("{from} {node_name} {request:?} {response:?}");
                assert!(sent.contains(&message), "{message}");
                responses += 1;
            }
            _ => {}
        }
    }
    assert!(
        requests > 500 && responses > 500,
        "received {requests} requests, {responses} responses"
    );
}

#[test]
#[ignore = "takes several seconds"]
fn trace_has_header_and_footer_and_does_not_change_digest() {
    let (lines, digest) = trace();
    assert_eq!(run(&plan(), WITH_TIMELINE).unwrap().digest, *digest);
    let Event::Group { seed: 5, voters, learners, options } = &lines[0].event else {
        panic!("{:?}", lines[0])
    };
    assert!(learners.is_empty());
    assert_eq!(voters.join(" "), "a:1 b:1 c:1");
    assert_eq!(options["election_timeout_ms"], "300");
    assert_eq!(lines.last().unwrap().event, Event::End { violation: String::new() });
    assert!(lines.is_sorted_by_key(|line| line.us));
}

#[test]
fn reports_write_error() {
    struct FullDisk;
    impl Write for FullDisk {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::other("disk full"))
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let plan = Plan { fault_ms: 10, nodes: 1, ..Plan::default() };
    let trace = Trace::from_writer(FullDisk);
    run_traced(&plan, WITH_TIMELINE, &trace).unwrap();
    assert_eq!(trace.finish().unwrap_err().to_string(), "disk full");
}
