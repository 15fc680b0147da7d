//! Writes the trace of a run: one JSON line per event, in order. An external tool can use it to
//! validate the run against a Raft specification.

pub mod event;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use jraft_core::PeerId;
use jraft_core::storage::RaftMeta;
use parking_lot::Mutex;

use self::event::{Event, Line, Message, Response, State};
use super::executor::Executor;
use super::plan::Plan;
use crate::checks::Observation;
use crate::checks::disk_log::LogSlice;
use crate::checks::node_view::NodeView;
use crate::checks::record::{DurabilityTracker, DurableChange, Fingerprint};

/// A trace writer, which may be disabled. Clones write to the same output.
#[derive(Clone, Default)]
pub struct Trace(Option<Arc<Mutex<Writer>>>);

struct Writer {
    out: Box<dyn Write + Send>,
    nodes: Vec<NodeInfo>,
    /// The first write error. Nothing is written after it.
    error: Option<io::Error>,
}

/// The per-node state of the writer.
struct NodeInfo {
    name: String,
    /// The last state written.
    state: Option<State>,
}

impl Trace {
    /// Creates a disabled trace.
    pub const fn off() -> Self {
        Self(None)
    }

    /// Creates a trace that writes to a new file.
    ///
    /// # Errors
    /// Returns an error if the file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        Ok(Self::from_writer(BufWriter::new(File::create(path)?)))
    }

    /// Creates a trace that writes to `out`.
    pub fn from_writer(out: impl Write + Send + 'static) -> Self {
        let writer = Writer { out: Box::new(out), nodes: Vec::new(), error: None };
        Self(Some(Arc::new(Mutex::new(writer))))
    }

    /// Returns whether the trace is enabled.
    pub const fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Flushes the output after the run.
    ///
    /// # Errors
    /// Returns the first write error, in which case the trace is incomplete.
    pub fn finish(&self) -> io::Result<()> {
        let Some(writer) = &self.0 else { return Ok(()) };
        let mut writer = writer.lock();
        match writer.error.take() {
            Some(error) => Err(error),
            None => writer.out.flush(),
        }
    }

    /// Writes the first line, which describes the group.
    pub(super) fn write_header(&self, plan: &Plan, peers: &[PeerId]) {
        let Some(writer) = &self.0 else { return };
        let names: Vec<String> = peers.iter().map(PeerId::to_string).collect();
        let node_info = |name: &String| NodeInfo { name: name.clone(), state: None };
        writer.lock().nodes = names.iter().map(node_info).collect();
        // The last `plan.learners` nodes are learners, and the last `plan.non_members` nodes are
        // outside the initial configuration. The two sets may overlap.
        let (voters, learners) = names.split_at(plan.nodes - plan.learners);
        let is_member = |name: &&String| names[..plan.nodes - plan.non_members].contains(name);
        let members = |subset: &[String]| subset.iter().filter(is_member).cloned().collect();
        let event = Event::Group {
            seed: plan.seed,
            voters: members(voters),
            learners: members(learners),
            options: plan.options.iter().cloned().collect(),
        };
        writer.lock().write(/* now */ 0, /* node */ None, event);
    }

    /// Writes the last line.
    pub(super) fn write_footer(&self, now: u64, violation: Option<String>) {
        let violation = violation.unwrap_or_default();
        self.write(now, /* node */ None, || Event::End { violation });
    }

    fn write(&self, now: u64, node: Option<usize>, event: impl FnOnce() -> Event) {
        if let Some(writer) = &self.0 {
            writer.lock().write(now, node, event());
        }
    }

    /// Writes the trace event for `observation`, if there is one. The invariant checks receive the
    /// same observations.
    pub(super) fn observe(&self, now: u64, observation: &Observation<'_>) {
        let Some(writer) = &self.0 else { return };
        let mut writer = writer.lock();
        let (node, event) = match observation {
            Observation::Inspected { node, view } => return writer.write_state(now, *node, *view),
            Observation::Started { node, epoch } => {
                // `epoch` is the number of times that this node has been started. The trace uses it
                // as the process ID.
                writer.nodes[*node].state = None;
                (*node, Event::Boot { pid: *epoch })
            }
            Observation::Exited { node } => (*node, Event::Exit),
            Observation::Applies { node, fingerprint, .. } => {
                let (index, term) = (fingerprint.id.index.0, fingerprint.id.term.0);
                (*node, Event::Applied { index, term })
            }
            Observation::Sends { node, request } => {
                let Some(Message { to, request, .. }) = Message::from_request(request) else {
                    return;
                };
                (*node, Event::RequestSent { to, request })
            }
            Observation::Receives { node, request } => {
                let Some(Message { from, request, .. }) = Message::from_request(request) else {
                    return;
                };
                (*node, Event::RequestReceived { from, request })
            }
            Observation::Responds { node, request, response, .. } => {
                let converted =
                    Message::from_request(request).zip(Response::from_response(response));
                let Some((Message { from, request, .. }, response)) = converted else { return };
                (*node, Event::ResponseSent { to: from, request, response })
            }
            Observation::ResponseReceived { node, request, response } => {
                let converted =
                    Message::from_request(request).zip(Response::from_response(response));
                let Some((Message { to, request, .. }, response)) = converted else { return };
                (*node, Event::ResponseReceived { from: to, request, response })
            }
            Observation::LoadsSnapshot { node, last, .. } => {
                (*node, Event::SnapshotLoaded { index: last.index.0, term: last.term.0 })
            }
            // The other observations are not traced. Changes to the disk are traced by
            // `write_durable` instead, when they become durable.
            _ => return,
        };
        writer.write(now, Some(node), event);
    }

    /// Traces the changes of a node's disk as they become durable.
    pub(super) fn subscribe_to_disk(
        &self,
        disk: &Mutex<DurabilityTracker>,
        node: usize,
        executor: &Arc<Executor>,
    ) {
        if self.is_on() {
            let (trace, executor) = (self.clone(), Arc::clone(executor));
            disk.lock().listen(move |change| trace.write_durable(executor.now(), node, change));
        }
    }

    fn write_durable(&self, now: u64, node: usize, change: DurableChange<'_>) {
        self.write(now, Some(node), || match change {
            DurableChange::LogAdded(fingerprints) => {
                let first = fingerprints.first().map_or(0, |fingerprint| fingerprint.id.index.0);
                Event::LogAppended { first, terms: terms(fingerprints) }
            }
            DurableChange::LogTruncated(last) => Event::LogTruncated { last: last.0 },
            DurableChange::LogCompacted(first) => Event::LogCompacted { first: first.0 },
            DurableChange::LogReset(next) => Event::LogReset { next: next.0 },
            DurableChange::Snapshot(last) => {
                Event::SnapshotSaved { index: last.index.0, term: last.term.0 }
            }
            DurableChange::Meta(meta) => {
                let (term, vote) = term_and_vote(Some(meta));
                Event::VoteSaved { term, vote }
            }
        });
    }

    /// Traces the log that a node read from its disk at startup.
    pub(super) fn write_recovered_log(&self, now: u64, node: usize, recovered: LogSlice<'_>) {
        let (first, terms) = (recovered.first.0, terms(recovered.fingerprints));
        self.write(now, Some(node), || Event::LogRead { first, terms });
    }

    /// Traces the term and vote that a node read from its disk at startup.
    pub(super) fn write_recovered_vote(&self, now: u64, node: usize, recovered: Option<&RaftMeta>) {
        self.write(now, Some(node), || {
            let (term, vote) = term_and_vote(recovered);
            Event::VoteRead { term, vote }
        });
    }
}

fn terms(fingerprints: &[Fingerprint]) -> Vec<u64> {
    fingerprints.iter().map(|fingerprint| fingerprint.id.term.0).collect()
}

fn term_and_vote(meta: Option<&RaftMeta>) -> (u64, String) {
    let vote = meta.and_then(|meta| meta.voted_for.as_ref());
    (meta.map_or(0, |meta| meta.term.0), peer_name(vote))
}

/// Returns the ID of a node, or an empty string for `None`.
fn peer_name(node: Option<&PeerId>) -> String {
    node.map_or_else(String::new, PeerId::to_string)
}

impl Writer {
    fn write(&mut self, now: u64, node: Option<usize>, event: Event) {
        if self.error.is_some() {
            return;
        }
        let node = node.map(|node| self.nodes[node].name.clone());
        let line = Line { us: now / 1000, node, event };
        let result = serde_json::to_writer(&mut self.out, &line).map_err(io::Error::from);
        self.error = result.and_then(|()| self.out.write_all(b"\n")).err();
    }

    /// Writes the state of a node if it has changed since it was last written.
    fn write_state(&mut self, now: u64, node: usize, view: &dyn NodeView) {
        let last = view.last_log();
        let state = State {
            role: view.role().to_string(),
            term: view.term().0,
            vote: peer_name(view.voted_for()),
            last_index: last.index.0,
            last_term: last.term.0,
            committed: view.committed().0,
        };
        if self.nodes[node].state.as_ref() != Some(&state) {
            self.nodes[node].state = Some(state.clone());
            self.write(now, Some(node), Event::State(state));
        }
    }
}
