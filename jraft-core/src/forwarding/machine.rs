//! `RoutedMachine`: the state machine of a routed group, around that of the application.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::{Configuration, LogEntry, LogId, LogIndex, Status, Term};

use super::command_result::{Ending, bytes_of};
use super::dedup::{Remembered, mark_of};
use super::envelope::{Content, Envelope, VERSION};
use super::hash_check::processor::compare_regularly;
use super::member::Routing;
use super::versions::raise_version;
use crate::cli::StateHash;
use crate::closure::Reply;
use crate::fsm::{
    ApplyContext, ApplyError, Commands, Entries, ForwardingStateMachine, GroupTime, SaveSnapshot,
    Slot, SnapshotReader, StateMachine,
};
use crate::node_status::LeaderChange;

/// The file of a snapshot that holds what this machine knows, beside the files of the application. Left out if that is nothing.
const KNOWN: &str = "jraft.state";

/// See the [module](self).
pub(super) struct RoutedMachine {
    inner: Box<dyn ForwardingStateMachine>,
    routing: Arc<Routing>,
    time: GroupTime,
    /// The version of the application that all members run.
    version: u32,
    remembered: Remembered,
    /// The envelopes of the entries that `inner` is about to see.
    envelopes: Vec<Envelope>,
    /// See [`Commands`].
    starts: Vec<(usize, bool)>,
}

impl RoutedMachine {
    pub(super) fn new(inner: Box<dyn ForwardingStateMachine>, routing: Arc<Routing>) -> Self {
        Self {
            inner,
            routing,
            time: GroupTime(0),
            version: 1,
            remembered: Remembered::default(),
            envelopes: Vec::new(),
            starts: Vec::new(),
        }
    }

    /// What `inner` does not see: an order of the library, a fence, a request that was carried out before. False if the entry is none of these.
    fn handles(&mut self, entry: &LogEntry, envelope: &Envelope, slot: &mut Slot) -> bool {
        let repeated = self.repeated(entry, envelope);
        if matches!(envelope.content, Content::Command(_)) && repeated.is_none() {
            return false;
        }
        self.routing.fates.enter(entry.id.term);
        if let Content::Fence(fence) = envelope.content {
            self.routing.fates.pass(fence);
        }
        if envelope.content == Content::Compare {
            self.routing.forget_old_difference();
            self.compare(entry.id.index);
        }
        if let Some(ending) = repeated {
            self.tell(envelope, slot, ending);
        }
        true
    }

    /// How the request of a client ended before.
    fn repeated(&self, entry: &LogEntry, envelope: &Envelope) -> Option<Ending> {
        let Content::Command(start) = envelope.content else { return None };
        self.remembered.ending(envelope.request?, mark_of(&entry.data[start..]))
    }

    /// Writes the state down as for a snapshot, and keeps only what tells it from others.
    fn compare(&mut self, at: LogIndex) {
        let missing = |why: &str| {
            self.routing.digests.put(at, StateHash::Unavailable(why.to_owned()));
        };
        if !self.routing.is_recent(self.time) {
            return missing("it has applied the entry much later, or its clock is wrong");
        }
        let encode = || self.inner.on_snapshot_save();
        let Some(save) = self.routing.time_encoding(encode) else {
            return missing("its state machine has no snapshots");
        };
        let mut known = self.time.0.to_be_bytes().to_vec();
        self.remembered.encode(&mut known, false);
        self.routing.compare(at, save, known);
    }

    /// Takes commands up to the next entry that has to be looked at by itself.
    fn gather(&mut self, entries: &[LogEntry]) {
        self.envelopes.clear();
        self.starts.clear();
        for entry in entries {
            let Ok(envelope) = Envelope::read(&entry.data) else { return };
            let Content::Command(start) = envelope.content else { return };
            if envelope.time.is_some() && !self.starts.is_empty() {
                return;
            }
            if let Some(request) = envelope.request {
                let mark = mark_of(&entry.data[start..]);
                if self.remembered.ending(request, mark).is_some() {
                    return;
                }
                self.remembered.keep(request, entry.id.index, Some(mark));
            }
            self.starts.push((start, envelope.stamp.is_some() || envelope.request.is_some()));
            self.envelopes.push(envelope);
        }
    }

    /// Applies the next entry, or the next run of commands. Advances `entries` only past what is
    /// applied, so after an error the next entry is the one that failed.
    fn apply_next(
        &mut self,
        run: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let first = &run[0];
        let envelope = Envelope::read(&first.data)
            .map_err(|error| ApplyError::new(format!("the command cannot be read: {error}")))?;
        if let Some(time) = envelope.time {
            guard("the time callback", || self.go_on_to(time, first.id))?;
        }
        if let Content::Raise(version) = envelope.content {
            self.raise(version)?;
        }
        // A comparison calls the state machine.
        if guard("on_snapshot_save", || self.handles(first, &envelope, &mut entries.slots()[0]))? {
            entries.skip(1);
            return Ok(());
        }
        self.gather(run);
        self.apply(run, entries)
    }

    /// Gives `inner` what was gathered.
    fn apply(&mut self, run: &[LogEntry], entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let commands = Commands { starts: &self.starts, time: self.time, version: self.version };
        let mut unwrapped = entries.unwrapped(commands);
        let result =
            guard("on_apply", || self.inner.on_apply(&mut unwrapped)).and_then(|done| done);
        let handed_out = self.starts.len() - unwrapped.len();
        let rolled_back = result.as_ref().err().map_or(0, ApplyError::rolled_back);
        let applied = handed_out.saturating_sub(rolled_back);
        self.settle(&run[..applied], entries.slots());
        entries.skip(applied);
        result
    }

    /// Tells the callers on this node what became of commands, and remembers requests of clients.
    fn settle(&mut self, applied: &[LogEntry], slots: &mut [Slot]) {
        let envelopes = std::mem::take(&mut self.envelopes);
        for ((entry, slot), envelope) in applied.iter().zip(slots).zip(&envelopes) {
            self.routing.fates.enter(entry.id.term);
            if envelope.stamp.is_none() && envelope.request.is_none() {
                continue;
            }
            let ending = match bytes_of(Reply::new(slot.reply.take())) {
                Ok(reply) => {
                    if let Some(request) = envelope.request {
                        self.remembered.keep_reply(request, &reply);
                    }
                    Ending::Committed(entry.id.index, reply)
                }
                Err(_) => Ending::InvalidReply(entry.id.index),
            };
            self.tell(envelope, slot, ending);
        }
        self.envelopes = envelopes;
    }

    fn tell(&self, envelope: &Envelope, slot: &mut Slot, ending: Ending) {
        if let Some(stamp) = envelope.stamp {
            self.routing.fates.applied(stamp, ending.clone());
        }
        if slot.task.is_some() {
            slot.reply = Some(Box::new(ending));
        }
    }

    /// The time of the group moves on, and never back.
    fn go_on_to(&mut self, time: GroupTime, id: LogId) {
        self.routing.clock.prove_level();
        if time > self.time {
            self.time = time;
            self.inner.on_time(&ApplyContext::new(id, time, self.version));
        }
    }

    /// All members run this version now.
    ///
    /// # Errors
    /// This one does not: it went back to an older program, or its disk is that of another one.
    fn raise(&mut self, version: u32) -> Result<(), ApplyError> {
        let own = self.routing.program.version;
        if version > own {
            let text = format!(
                "the group runs version {version} of the application, and this program is version {own}: upgrade it"
            );
            return Err(ApplyError::new(text));
        }
        self.version = self.version.max(version);
        self.routing.set_version(self.version);
        Ok(())
    }

    fn set_alarm(&self) {
        self.routing.set_alarm(self.inner.wake_at());
    }
}

impl StateMachine for RoutedMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        while let run @ [_, ..] = entries.remaining() {
            self.apply_next(run, entries).map_err(|error| error.roll_back(0))?;
        }
        // It sees the state after the whole batch, so the halt names the last entry.
        guard("wake_at", || self.set_alarm())
    }

    fn on_leader_start(&mut self, term: Term) {
        self.routing.end_replay();
        self.inner.on_leader_start(term);
        self.set_alarm();
        if let Some(member) = self.routing.member() {
            if self.routing.program.is_compared {
                compare_regularly(member.clone(), term);
            }
            raise_version(member, term);
        }
    }

    fn on_leader_stop(&mut self, why: &Status) {
        self.inner.on_leader_stop(why);
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        self.inner.on_start_following(change);
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.inner.on_stop_following(change);
    }

    /// Each leader begins with such an entry.
    fn on_configuration_committed(&mut self, conf: &Configuration, at: LogId) {
        self.routing.fates.enter(at.term);
        self.inner.on_configuration_committed(conf, at);
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let save = self.routing.time_encoding(|| self.inner.on_snapshot_save())?;
        if self.time == GroupTime(0)
            && self.version == 1
            && self.remembered == Remembered::default()
        {
            return Some(save);
        }
        let mut known = vec![VERSION];
        known.extend_from_slice(&self.time.0.to_be_bytes());
        known.extend_from_slice(&self.version.to_be_bytes());
        self.remembered.encode(&mut known, true);
        Some(SaveSnapshot::new(move |writer| {
            save.run(writer)?;
            Ok(writer.write(KNOWN, &known)?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let (time, version, remembered) = if snapshot.names().any(|name| name == KNOWN) {
            let known = snapshot.read(KNOWN)?;
            decode_known(&known).ok_or_else(|| ApplyError::new(format!("{KNOWN} is damaged")))?
        } else {
            (GroupTime(0), 1, Remembered::default())
        };
        self.raise(version)?;
        self.inner.on_snapshot_load(snapshot)?;
        (self.time, self.remembered) = (time, remembered);
        if time != GroupTime(0) {
            self.routing.clock.prove_level();
        }
        self.routing.fates.hide();
        self.set_alarm();
        Ok(())
    }

    fn on_error(&mut self, why: &Status) {
        self.routing.fates.hide();
        self.routing.end_replay();
        self.inner.on_error(why);
    }

    fn on_shutdown(&mut self) {
        self.inner.on_shutdown();
    }
}

/// Turns a panic in `method` of the application into an error.
fn guard<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| ApplyError::from_panic(method, &*panic))
}

fn decode_known(bytes: &[u8]) -> Option<(GroupTime, u32, Remembered)> {
    let (head, rest) = bytes.split_first_chunk::<1>()?;
    let (time, rest) = rest.split_first_chunk()?;
    let (version, rest) = rest.split_first_chunk()?;
    if head != &[VERSION] {
        return None;
    }
    let time = GroupTime(u64::from_be_bytes(*time));
    Some((time, u32::from_be_bytes(*version), Remembered::decode(rest)?))
}
