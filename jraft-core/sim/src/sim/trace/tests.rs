//! Reads a trace back and checks it for consistency.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::event::{Append, Request, VoteRequest};
use super::*;
use crate::sim::run::{run, run_traced};

/// An in-memory file.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Vec<u8>>>);

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A plan with every crash mode, and isolated leaders whose entries are later truncated.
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

fn plan() -> Plan {
    PLAN.parse().unwrap()
}

/// Returns the trace of the plan and the digest of the run.
fn trace() -> &'static (Vec<Line>, u64) {
    static ONCE: OnceLock<(Vec<Line>, u64)> = OnceLock::new();
    ONCE.get_or_init(|| {
        let file = Shared::default();
        let trace = Trace::to(file.clone());
        let report = run_traced(&plan(), false, &trace).unwrap();
        trace.finish().unwrap();
        assert_eq!(report.violation, None);
        let text = String::from_utf8(file.0.lock().clone()).unwrap();
        (text.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), report.digest)
    })
}

/// The state of a node, reconstructed from the trace.
#[derive(Default)]
struct Node {
    up: bool,
    /// The terms of the durable entries.
    log: Vec<u64>,
    vote: (u64, String),
    /// All votes that were ever persisted.
    votes: Vec<(u64, String)>,
    committed: u64,
}

impl Node {
    fn has(&self, index: u64, term: u64) -> bool {
        index == 0 || self.log.get(index as usize - 1) == Some(&term)
    }

    /// Returns whether all entries of a request are durable.
    fn holds(&self, sent: &Append) -> bool {
        let mut entries = (sent.previous_index + 1..).zip(&sent.terms);
        self.has(sent.previous_index, sent.previous_term)
            && entries.all(|(index, &term)| self.has(index, term))
    }

    /// Asserts that `event` is possible in this state, and applies it.
    fn apply(&mut self, me: &str, event: &Event) {
        assert_eq!(self.up, !matches!(event, Event::Boot { .. }), "{me}: {event:?}");
        match event.clone() {
            Event::Boot { .. } => self.up = true,
            Event::Exit => self.up = false,
            Event::LogRead { first, terms } => {
                assert_eq!((first, terms), (1, self.log.clone()), "{me}")
            }
            Event::VoteRead { term, vote } => assert_eq!((term, vote), self.vote, "{me}"),
            Event::LogAppended { first, terms } => {
                assert_eq!(first, self.log.len() as u64 + 1, "{me}");
                self.log.extend(terms);
            }
            Event::LogTruncated { last } => {
                assert!(last < self.log.len() as u64, "{me}");
                self.log.truncate(last as usize);
            }
            Event::VoteSaved { term, vote } => {
                self.vote = (term, vote);
                self.votes.push(self.vote.clone());
            }
            Event::State(state) => self.committed = state.committed,
            Event::Applied { index, .. } => assert!(index <= self.committed, "{me}: {index}"),
            Event::RequestSent { request: Request::Vote(VoteRequest { term, .. }), .. } => {
                assert!(self.votes.contains(&(term, me.to_owned())), "{me}: {term}");
            }
            Event::ResponseSent { to, request, response } if response.granted => match request {
                Request::Vote(VoteRequest { term, .. }) => {
                    assert!(self.votes.contains(&(term, to)), "{me}: {event:?}");
                }
                Request::Entries(sent) => assert!(self.holds(&sent), "{me}: {event:?}"),
                _ => {}
            },
            _ => {}
        }
    }
}

#[test]
#[ignore = "takes some seconds"]
fn disk_events_match_recovery_and_acknowledgements() {
    let (lines, _) = trace();
    let mut nodes: BTreeMap<&str, Node> = BTreeMap::new();
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for line in lines {
        let Some(me) = line.node.as_deref() else { continue };
        let node = nodes.entry(me).or_default();
        node.apply(me, &line.event);
        let kind = match &line.event {
            Event::LogRead { terms, .. } if !terms.is_empty() => "read",
            Event::LogTruncated { .. } => "cut",
            Event::VoteSaved { .. } => "saved",
            Event::Applied { .. } => "applied",
            _ => continue,
        };
        *counts.entry(kind).or_default() += 1;
    }
    let minimum = [("read", 5), ("cut", 1), ("saved", 6), ("applied", 300)];
    assert!(minimum.iter().all(|(kind, minimum)| counts.get(kind) >= Some(minimum)), "{counts:?}");
    let logs: Vec<&Vec<u64>> = nodes.values().map(|node| &node.log).collect();
    assert!(logs.len() == 3 && logs.iter().all(|log| *log == logs[0]), "equal in the end");
}

#[test]
#[ignore = "takes some seconds"]
fn every_received_message_was_sent() {
    let (lines, _) = trace();
    let (mut sent, mut arrived) = (BTreeSet::new(), (0, 0));
    for Line { node, event, .. } in lines {
        let Some(me) = node else { continue };
        match event {
            Event::RequestSent { to, request } => {
                sent.insert(format!("{me} {to} {request:?}"));
            }
            Event::ResponseSent { to, request, response } => {
                sent.insert(format!("{me} {to} {request:?} {response:?}"));
            }
            Event::RequestReceived { from, request } => {
                assert!(sent.contains(&format!("{from} {me} {request:?}")), "{request:?}");
                arrived.0 += 1;
            }
            Event::ResponseReceived { from, request, response } => {
                let message = format!("{from} {me} {request:?} {response:?}");
                assert!(sent.contains(&message), "{message}");
                arrived.1 += 1;
            }
            _ => {}
        }
    }
    assert!(arrived.0 > 500 && arrived.1 > 500, "{arrived:?}");
}

#[test]
#[ignore = "takes some seconds"]
fn has_header_and_footer_and_preserves_digest() {
    let (lines, digest) = trace();
    assert_eq!(run(&plan(), false).unwrap().digest, *digest);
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
    struct Full;
    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::other("disk full"))
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let plan = Plan { fault_ms: 10, nodes: 1, ..Plan::default() };
    let trace = Trace::to(Full);
    run_traced(&plan, false, &trace).unwrap();
    assert_eq!(trace.finish().unwrap_err().to_string(), "disk full");
}
