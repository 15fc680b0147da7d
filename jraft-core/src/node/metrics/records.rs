//! What a node tells of its past, and which of that it keeps in files.

use std::sync::Arc;

use jraft_spi::Cause;
use jraft_spi::env::MonoTime;

use super::recorder::{MOST, fact, shorten, text};
use crate::explain::{Date, Fact, Record};
use crate::node::node_impl::NodeImpl;
use crate::node_status::Role;
use crate::raft::state::log_event::LogEvent;
use crate::report::in_millis;
use crate::timer::LateRun;
use crate::worker::snapshot::SnapshotCommand;

/// So many bytes a file has at most.
const LARGEST: usize = 128 << 10;
/// Those of five minutes: a file has no room for all, and for what the node has noticed.
const BEATS_IN_FILE: usize = 30;

impl NodeImpl {
    /// See `Node::recorder`. So many of the newest notes and beats, and all late runs.
    pub(in crate::node) fn records(&self, notes: usize, beats: usize) -> Vec<Record> {
        let now = self.env.clock.now();
        let wall = self.env.wall_ms();
        let record = |at: MonoTime, text: String, fact: Fact| {
            let at = wall.saturating_sub(in_millis(now.since(at)));
            Record { at, by: self.id.peer.clone(), text: shorten(text), fact }
        };
        let late = |run: LateRun| {
            let fact = Fact::Late { by: in_millis(run.by), suspended: run.suspended };
            let cause = if run.suspended { "the machine was suspended: " } else { "" };
            record(run.at, format!("{cause}timers ran {} ms late", in_millis(run.by)), fact)
        };
        let notes = self.recorder.newest(notes);
        let noted = notes.iter().map(|known| record(known.0, text(&known.1), fact(&known.1)));
        let mut records: Vec<Record> = noted.collect();
        records.extend(self.timers.late_runs().into_iter().map(late));
        let beats = self.recorder.beats(beats).into_iter();
        records.extend(beats.map(|(at, beat)| record(at, beat.to_string(), Fact::LoadSampler)));
        records.sort_by_key(|record| record.at);
        records
    }

    pub(in crate::node) fn remember(self: &Arc<Self>, at: MonoTime, note: LogEvent) {
        let worst = worth_a_file(&note);
        self.recorder.add(at, note);
        if let Some(cause) = worst {
            self.save_records(at, cause);
        }
    }

    /// Writes a file, but not one after the other, and not to a full disk. The lane of the snapshots makes the text: it may take some time.
    fn save_records(self: &Arc<Self>, now: MonoTime, cause: Cause) {
        let Some(snapshots) = &self.disks.snapshots else { return };
        if self.view.status().disk_full.is_some() || !self.recorder.may_keep(now) {
            return;
        }
        let node = Arc::clone(self);
        let file = Box::new(move || node.file(cause));
        snapshots.lane.push(SnapshotCommand::Remember(file));
    }

    /// Its name and its lines: first who writes it, then the newest records that fit.
    fn file(&self, cause: Cause) -> (String, String) {
        let at = self.env.wall_ms();
        let version = env!("CARGO_PKG_VERSION");
        let clock = self.env.clock.now().as_nanos() / 1_000_000;
        let text =
            format!("jraft {version}, node {}; the monotonic clock shows {clock} ms", self.id);
        let first = Record { at, by: self.id.peer.clone(), text, fact: Fact::Other };
        let mut room = LARGEST;
        let newest_first =
            self.records(MOST, BEATS_IN_FILE).into_iter().rev().map(|record| record.to_json());
        let mut lines: Vec<String> = newest_first
            .take_while(|line| {
                room = room.saturating_sub(line.len() + 1);
                room > 0
            })
            .collect();
        lines.push(first.to_json());
        lines.reverse();
        let name = format!("{}-{cause}.jsonl", Date(at).file_name());
        (name, lines.join("\n") + "\n")
    }
}

/// Why this node fails, or leads no longer though it wanted to.
fn worth_a_file(note: &LogEvent) -> Option<Cause> {
    const WANTED: [Cause; 3] = [Cause::ShutDown, Cause::Removed, Cause::ResetPeers];
    let LogEvent::Role { from, to, reason: why, .. } = note else { return None };
    let ends = from.0 == Role::Leader && to.0 != Role::Transferring || to.0 == Role::Error;
    Some(why.cause()).filter(|cause| ends && !WANTED.contains(cause))
}
