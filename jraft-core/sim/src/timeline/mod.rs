//! The human-readable timeline of a run, with one column per node and one row per event.

pub mod columns;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use jraft_core::sim::{Inspector, NodeView};
use jraft_core::status::Role;
use jraft_core::{LogId, PeerId, Term};
use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};
use parking_lot::Mutex;

use self::columns::{Line, LineKind};
use crate::executor::Executor;

/// The maximum number of lines. When it is reached, the oldest lines are discarded.
const MAX_LINES: usize = 200_000;

/// The number of lines that `Display` prints.
const DEFAULT_LINES: usize = 400;

/// A node, and the number of a group if the run has several.
type MemberKey = (usize, Option<usize>);

#[derive(Default)]
struct TimelineState {
    /// The peer ID of each node.
    peers: Vec<PeerId>,
    /// The last recorded role and term of each member.
    roles: BTreeMap<MemberKey, (Role, Term)>,
    /// The log ID of the last recorded configuration of each member.
    conf_ids: BTreeMap<MemberKey, LogId>,
    /// The lines, each with its group.
    lines: VecDeque<(Line, Option<usize>)>,
    /// If set, the lines of other groups are not shown.
    shown_group: Option<usize>,
}

/// The recorded events of a run. Recording can be turned off, because formatting the events is
/// slow. Clones share the same events.
#[derive(Clone, Default)]
pub struct Timeline {
    /// `None` if nothing is recorded.
    state: Option<Arc<Mutex<TimelineState>>>,
    /// The group of the events that are recorded through this value.
    group: Option<usize>,
}

impl Timeline {
    /// Creates a timeline for these nodes.
    pub fn new(peers: &[PeerId]) -> Self {
        let state = TimelineState { peers: peers.to_vec(), ..TimelineState::default() };
        Self { state: Some(Arc::new(Mutex::new(state))), group: None }
    }

    /// Returns a clone that labels its events with the number of a group.
    pub(crate) fn of_group(&self, group: usize) -> Self {
        Self { group: Some(group), ..self.clone() }
    }

    /// Leaves the events of other groups out of [`Self::show`].
    pub(crate) fn hide_other_groups(&self) {
        if let Some(state) = &self.state {
            state.lock().shown_group = self.group;
        }
    }

    /// Records an event of `node`, or a global event for `None`. `at` is the simulated time in
    /// nanoseconds.
    pub fn record_event(
        &self,
        at: u64,
        node: Option<usize>,
        kind: LineKind,
        text: impl FnOnce() -> String,
    ) {
        if let Some(state) = &self.state {
            state.lock().push(Line { at, node, kind, text: text() }, self.group);
        }
    }

    /// Returns a logger that writes to the column of `node`.
    pub fn logger(&self, executor: &Arc<Executor>, node: usize) -> slog::Logger {
        if self.state.is_none() {
            return slog::Logger::root(slog::Discard, slog::o!());
        }
        let shared = AssertUnwindSafe((self.clone(), Arc::clone(executor)));
        slog::Logger::root(TimelineDrain { shared, node }, slog::o!())
    }

    /// Adds a line if the node's role or term has changed, and one if its configuration has.
    pub(crate) fn record_role_and_conf(&self, at: u64, node: usize, inspector: &Inspector<'_>) {
        let Some(state) = &self.state else { return };
        let role = inspector.role();
        let term = inspector.term();
        let conf = inspector.conf();
        let old_role = state.lock().roles.insert((node, self.group), (role, term));
        if old_role != Some((role, term)) {
            self.record_event(at, Some(node), LineKind::RoleChanged(role, term), || {
                format!("= {} t{term}", role.to_string().to_uppercase())
            });
        }
        let old_conf_id = state.lock().conf_ids.insert((node, self.group), conf.id);
        if old_conf_id.unwrap_or_default() != conf.id {
            let separator = if conf.is_stable() { "" } else { " joint with " };
            self.record_event(at, Some(node), LineKind::Detail, || {
                format!("members {}{separator}{}", conf.conf, conf.old_conf)
            });
        }
    }

    pub(crate) fn request_sent(&self, at: u64, node: usize, request: &RaftRequest) {
        self.record_event(at, Some(node), LineKind::Detail, || {
            format!("-> {}", format_request(request))
        });
    }

    pub(crate) fn response_sent(
        &self,
        at: u64,
        node: usize,
        request: &RaftRequest,
        response: &RaftResponse,
    ) {
        self.record_event(at, Some(node), LineKind::Detail, || format_response(request, response));
    }

    /// Returns the peer IDs of the nodes, and all recorded lines.
    pub fn lines(&self) -> (Vec<PeerId>, Vec<Line>) {
        let Some(state) = &self.state else { return Default::default() };
        let state = state.lock();
        (state.peers.clone(), state.shown_lines().cloned().collect())
    }

    /// Renders the last `line_count` lines as a table.
    pub fn show(&self, line_count: usize) -> String {
        let Some(state) = &self.state else { return String::new() };
        let state = state.lock();
        let name = |(node, name): (usize, &PeerId)| format!("{node} is {name}");
        let headers: Vec<String> = state.peers.iter().enumerate().map(name).collect();
        let skip_count = state.shown_lines().count().saturating_sub(line_count);
        columns::render_table(&headers, state.shown_lines().skip(skip_count))
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.show(DEFAULT_LINES))
    }
}

impl fmt::Debug for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.state.as_ref().map_or(0, |state| state.lock().lines.len());
        write!(f, "Timeline of {lines} lines")
    }
}

impl TimelineState {
    fn push(&mut self, mut line: Line, group: Option<usize>) {
        if self.lines.len() == MAX_LINES {
            self.lines.pop_front();
        }
        if let Some(group) = group {
            line.text.insert_str(0, &format!("g{group} "));
        }
        self.lines.push_back((line, group));
    }

    fn shown_lines(&self) -> impl Iterator<Item = &Line> + Clone {
        let is_shown = |group: Option<usize>| {
            group.zip(self.shown_group).is_none_or(|(group, shown)| group == shown)
        };
        self.lines.iter().filter(move |(_, group)| is_shown(*group)).map(|(line, _)| line)
    }
}

struct TimelineDrain {
    shared: AssertUnwindSafe<(Timeline, Arc<Executor>)>,
    node: usize,
}

impl slog::Drain for TimelineDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let mut fields = Fields(String::new());
        // Formatting into a string cannot fail.
        let _ = slog::KV::serialize(&record.kv(), record, &mut fields);
        let text = format!("\"{}\"{}", record.msg(), fields.0);
        let (timeline, executor) = &*self.shared;
        timeline.record_event(executor.now(), Some(self.node), LineKind::Detail, || text);
        Ok(())
    }
}

/// Collects the key-value fields of a log record. `slog` visits them in reverse order, so each one
/// is prepended.
struct Fields(String);

impl slog::Serializer for Fields {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.insert_str(0, &format!(" {key}={value}"));
        Ok(())
    }
}

/// Formats a request. For example, `Vote b:1 t3 last 7@2` is a RequestVote to peer `b:1` in term 3,
/// from a candidate whose last entry has index 7 and term 2. `Append b:1 t3 7@2 +4 c6` carries four
/// entries that follow entry `7@2`, and the commit index 6.
pub fn format_request(request: &RaftRequest) -> String {
    match request {
        RaftRequest::RequestVote(vote) => {
            let kind = if vote.pre_vote { "PreVote" } else { "Vote" };
            format!("{kind} {} t{} last {}", vote.peer, vote.term, format_id(vote.last_log))
        }
        RaftRequest::AppendEntries(append) => {
            let kind = match append.kind {
                AppendKind::Heartbeat => "Heartbeat",
                AppendKind::Probe => "Probe",
                AppendKind::Entries => "Append",
            };
            let count = append.entries.len();
            let prev = format_id(append.prev);
            let entries = if count > 0 { format!(" +{count}") } else { String::new() };
            let term = append.term;
            let committed = append.committed;
            format!("{kind} {} t{term} {prev}{entries} c{committed}", append.peer)
        }
        RaftRequest::InstallSnapshot(install) if install.is_reservation => {
            format!("Reserve {} t{}", install.peer, install.term)
        }
        RaftRequest::InstallSnapshot(install) => {
            let peer = &install.peer;
            let term = install.term;
            let last = format_id(install.last.id);
            format!("Install {peer} t{term} upto {last}")
        }
        RaftRequest::GetFile(get_file) => {
            format!("GetFile {:?} at {}", get_file.name, get_file.offset)
        }
        RaftRequest::TimeoutNow(request) => {
            format!("TimeoutNow {} t{}", request.peer, request.term)
        }
        other => other.name().to_owned(),
    }
}

/// Formats a log ID as `index@term`.
fn format_id(id: LogId) -> String {
    format!("{}@{}", id.index, id.term)
}

/// Formats a response. The text names the recipient of the response, which is the sender of the
/// request (its `server` field).
fn format_response(request: &RaftRequest, response: &RaftResponse) -> String {
    let verdict = |is_ok: bool| if is_ok { "ack" } else { "nack" };
    match (request, response) {
        (RaftRequest::RequestVote(vote), RaftResponse::RequestVote(response)) => {
            let kind = if vote.pre_vote { "prevote" } else { "vote" };
            format!("{kind} {} for {} t{}", verdict(response.granted), vote.server, response.term)
        }
        (RaftRequest::AppendEntries(append), RaftResponse::AppendEntries(response)) => {
            let last =
                append.entries.entries().last().map_or(append.prev.index, |entry| entry.id.index);
            format!(
                "{} to {} t{} upto {last}",
                verdict(response.success),
                append.server,
                response.term
            )
        }
        (RaftRequest::InstallSnapshot(install), RaftResponse::InstallSnapshot(response)) => {
            let verdict = verdict(response.success);
            let last = format_id(install.last.id);
            let kind = if install.is_reservation { "reserve" } else { "install" };
            format!("{kind} {verdict} to {} t{} upto {last}", install.server, response.term)
        }
        (RaftRequest::ReadIndex(read), RaftResponse::ReadIndex(response)) => {
            format!("index {} to {}", response.index, read.server)
        }
        _ => "responds".to_owned(),
    }
}
