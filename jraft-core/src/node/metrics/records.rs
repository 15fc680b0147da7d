//! Converts the events in the flight recorder into [`Record`]s, and dumps them to a file after a
//! failure or an unintended step-down.

use std::sync::Arc;

use jraft_consensus::Role;
use jraft_consensus::health::report::in_millis;
use jraft_consensus::log_event::LogEvent;
use jraft_spi::Cause;
use jraft_spi::env::MonoTime;

use super::recorder::{MAX_EVENTS, event_text, record_kind, truncate_text};
use crate::explain::{DateTime, Record, RecordKind};
use crate::node::node_impl::NodeImpl;
use crate::timer::LateWakeup;
use crate::worker::snapshot::{RecordsFile, SnapshotCommand};

/// Maximum size of a dump file.
const MAX_DUMP_BYTES: usize = 128 << 10;
/// Maximum number of load samples in a dump file. A load sample summarizes ten seconds of the
/// node's activity, so this is five minutes' worth. More would leave too little space for events.
const MAX_DUMP_SAMPLES: usize = 30;

impl NodeImpl {
    /// Returns the newest events and load samples, and a record for each time that the timers fired
    /// late, sorted by time.
    pub(in crate::node) fn records(&self, max_events: usize, max_samples: usize) -> Vec<Record> {
        let now = self.env.clock.now();
        let wall_ms = self.env.wall_ms();
        let record = |time: MonoTime, text: String, kind: RecordKind| {
            let timestamp = wall_ms.saturating_sub(in_millis(now.since(time)));
            Record { at: timestamp, by: self.id.peer.clone(), text: truncate_text(text), kind }
        };

        let mut records = Vec::new();
        for recorded in self.recorder.newest_events(max_events) {
            let event = &recorded.event;
            records.push(record(recorded.time, event_text(event), record_kind(event)));
        }
        for LateWakeup { at, lag, suspended, .. } in self.timers.late_wakeups() {
            let delay_ms = in_millis(lag);
            let cause = if suspended { "the machine was suspended: " } else { "" };
            let text = format!("{cause}timers fired {delay_ms} ms late");
            records.push(record(at, text, RecordKind::TimersLate { delay_ms, suspended }));
        }
        for (time, sample) in self.recorder.samples(max_samples) {
            records.push(record(time, sample.to_string(), RecordKind::LoadSample));
        }
        records.sort_by_key(|record| record.at);
        records
    }

    pub(in crate::node) fn record_event(self: &Arc<Self>, time: MonoTime, event: LogEvent) {
        let cause = dump_cause(&event);
        self.recorder.add(time, event);
        if let Some(cause) = cause {
            self.request_dump(time, cause);
        }
    }

    /// Requests a dump file, unless the disk is full or the last dump in the data directory is too
    /// recent. Formatting the file can be slow, so it is done on the snapshot worker.
    fn request_dump(self: &Arc<Self>, now: MonoTime, cause: Cause) {
        let Some(snapshots) = &self.storage.snapshots else { return };
        if self.view.status().disk_full.is_some() || !self.storage.log.metrics.try_start_dump(now) {
            return;
        }
        let node = Arc::clone(self);
        let render = Box::new(move || node.render_dump(cause));
        snapshots.thread.push(SnapshotCommand::SaveRecords(render));
    }

    /// Returns a dump file: a header record that identifies the node, then the newest records that
    /// fit.
    fn render_dump(&self, cause: Cause) -> RecordsFile {
        let wall_ms = self.env.wall_ms();
        let version = env!("CARGO_PKG_VERSION");
        let clock_ms = self.env.clock.now().as_nanos() / 1_000_000;
        let text = format!("jraft {version}, node {}, monotonic clock {clock_ms} ms", self.id);
        let header =
            Record { at: wall_ms, by: self.id.peer.clone(), text, kind: RecordKind::Other };

        let mut remaining = MAX_DUMP_BYTES;
        let mut lines = Vec::new();
        for record in self.records(MAX_EVENTS, MAX_DUMP_SAMPLES).iter().rev() {
            let line = record.to_json();
            remaining = remaining.saturating_sub(line.len() + 1);
            if remaining == 0 {
                break;
            }
            lines.push(line);
        }
        lines.push(header.to_json());
        lines.reverse();

        let name = format!("{}-{cause}.jsonl", DateTime(wall_ms).to_file_name_part());
        RecordsFile { name, contents: lines.join("\n") + "\n" }
    }
}

/// Returns the cause if the event is a node failure or an unintended step-down.
fn dump_cause(event: &LogEvent) -> Option<Cause> {
    const INTENTIONAL: [Cause; 3] = [Cause::ShutDown, Cause::Removed, Cause::ResetPeers];
    let LogEvent::Role { from: (old_role, _), to: (new_role, _), reason, .. } = event else {
        return None;
    };
    let has_stepped_down = *old_role == Role::Leader && *new_role != Role::Transferring;
    let has_failed = *new_role == Role::Error;
    let cause = reason.cause();
    let needs_dump = (has_stepped_down || has_failed) && !INTENTIONAL.contains(&cause);
    needs_dump.then_some(cause)
}
