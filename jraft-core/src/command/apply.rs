//! Hosts an `App`: applies its commands on every member.
//!
//! The host strips the envelope (the library's header) from each command, executes control entries
//! (the library's own entries), and filters duplicate requests. If this member forwarded a command,
//! the result goes to the `tracker`, where the caller waits for it.

use jraft_consensus::effect::FsmNotice;
use jraft_spi::message::StartMethod;
use jraft_spi::{ConfigurationEntry, LogEntry, LogIndex};

use super::dedup::request_table::fingerprint;
use super::envelope::{Content, Envelope, RequestKey};
use super::library_state::{LibraryState, catch_panic};
use super::result::{CommandResult, take_reply};
use crate::state_machine::{
    ApplyContext, ApplyError, CheckDepth, CommandInfo, Commands, Entries, ForwardingStateMachine,
    HostedMachine, SaveSnapshot, Slot, SnapshotReader, deliver_configuration, deliver_notice,
};

/// The state of an `App`, together with the library's.
pub(super) struct AppHost {
    library: LibraryState,
    app: Box<dyn ForwardingStateMachine>,
    /// The envelopes of the batch that is passed to `app` next.
    envelopes: Vec<Envelope>,
    /// Describes each command in that batch.
    infos: Vec<CommandInfo>,
}

impl HostedMachine for AppHost {
    fn start_method(&self) -> StartMethod {
        StartMethod::App
    }

    fn apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        while let remaining @ [_, ..] = entries.remaining() {
            if let Err(error) = self.apply_next(remaining, entries) {
                return Err(self.library.fail_batch(entries, error));
            }
        }
        // `wake_at` is called once, after all entries are applied, so a panic in it is attributed
        // to the last entry.
        let wake_at = catch_panic("wake_at", || self.app.wake_at())?;
        self.library.finish_batch(entries, wake_at, self.app.reply_shapes());
        Ok(())
    }

    fn apply_configuration(&mut self, conf: &ConfigurationEntry) {
        self.library.apply_configuration(conf);
        deliver_configuration(&mut *self.app, conf);
    }

    fn notify(&mut self, notice: &FsmNotice) {
        self.library.notify(notice);
        deliver_notice(&mut *self.app, notice);
        if let FsmNotice::LeaderStart(term) = notice {
            self.library.start_leading(
                *term,
                self.app.wake_at(),
                /* version_delay_timeouts */ 0,
            );
        }
    }

    fn export(&mut self) -> Option<SaveSnapshot> {
        Some(self.library.append_to(self.app.on_snapshot_save()?))
    }

    fn load_snapshot(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let metadata = self.library.read(snapshot)?;
        self.app.on_snapshot_load(snapshot)?;
        self.library.restore(metadata, snapshot.last().index, self.app.wake_at());
        Ok(())
    }

    fn shrink_tables(&mut self) {
        self.library.charge_tables();
    }

    fn shut_down(&mut self) {
        self.app.on_shutdown();
    }
}

impl AppHost {
    pub(super) fn new(library: LibraryState, app: Box<dyn ForwardingStateMachine>) -> Self {
        Self { library, app, envelopes: Vec::new(), infos: Vec::new() }
    }

    /// Applies the next entry, or the next batch of consecutive commands. Advances `entries` only
    /// past the applied entries, so after an error the next entry is the one that failed.
    fn apply_next(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let first = &remaining[0];
        let envelope = Envelope::decode(&first.data)
            .map_err(|error| ApplyError::new(format!("cannot decode the command: {error}")))?;
        if let Some(time) = envelope.time
            && self.library.advance_time(time)
        {
            let context = ApplyContext::new(first.id, time, self.library.version);
            catch_panic("the time callback", || self.app.on_time(&context))?;
        }

        if matches!(envelope.content, Content::Command(_)) {
            match self.gather_batch(remaining) {
                Some(result) => self.library.deliver_result(&envelope, result),
                None => return self.apply_batch(remaining, entries),
            }
        }
        if let Content::RaiseVersion(versions) = envelope.content {
            self.library.check_supported(versions)?;
        }

        self.library.apply_control(envelope.content);
        if let Content::HashCheck(depth) = envelope.content {
            self.start_hashing(first.id.index, depth)?;
        }
        entries.skip_applied(1);
        Ok(())
    }

    fn start_hashing(&mut self, index: LogIndex, depth: CheckDepth) -> Result<(), ApplyError> {
        // The encoding of the state depends on the binary.
        let version = self.library.forwarding.app_info.version;
        self.library.start_hashing(index, depth, version, |has_digests| {
            if has_digests { self.app.capture_for_hash(depth) } else { self.app.on_snapshot_save() }
        })
    }

    /// Collects the next batch of commands, and records their keys. The batch ends before any entry
    /// that is not a command, is a duplicate, or advances the group time. If the first entry is a
    /// duplicate, returns its result.
    fn gather_batch(&mut self, entries: &[LogEntry]) -> Option<CommandResult> {
        self.envelopes.clear();
        self.infos.clear();
        for entry in entries {
            let envelope = Envelope::decode(&entry.data).ok()?;
            let Content::Command(start) = envelope.content else { break };
            if envelope.time > Some(self.library.time) {
                break;
            }

            let owner = envelope.owner;
            let index = entry.id.index;
            let fingerprint = || fingerprint(&entry.data[start..]);
            let admission = match envelope.key {
                None => Ok(()),
                Some(RequestKey::Id(id)) => {
                    self.library.dedup.admit(id, index, owner.bind(fingerprint()))
                }
                Some(RequestKey::Call(call)) => {
                    self.library.sessions.admit(call, owner, index, fingerprint())
                }
            };
            if let Err(result) = admission {
                // The result of a later duplicate may depend on a reply of this batch.
                return self.infos.is_empty().then_some(result);
            }

            let is_local = self.library.local_number(&envelope).is_some();
            let can_be_retried = envelope.key.is_some();
            self.infos.push(CommandInfo { start, can_be_retried, is_local });
            self.envelopes.push(envelope);
        }
        None
    }

    /// Passes the gathered batch to the application.
    fn apply_batch(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        assert_eq!(self.infos.len(), self.envelopes.len(), "each command must have an envelope");

        let commands =
            Commands { infos: &self.infos, time: self.library.time, version: self.library.version };
        let mut unwrapped = entries.without_envelopes(commands);
        let result = apply_all(&mut *self.app, &mut unwrapped);

        let consumed = self.infos.len() - unwrapped.len();
        let rolled_back = result.as_ref().err().map_or(0, ApplyError::rolled_back);
        let applied = consumed.saturating_sub(rolled_back);
        self.complete_commands(&remaining[..applied], entries.slots());
        entries.skip_applied(applied);
        result
    }

    /// Stores the replies of applied commands for retries, and collects those for local callers.
    fn complete_commands(&mut self, applied: &[LogEntry], slots: &mut [Slot]) {
        let envelopes = std::mem::take(&mut self.envelopes);
        for ((entry, slot), envelope) in applied.iter().zip(slots).zip(&envelopes) {
            self.library.count_command(entry.id.index, envelope, slot.reply_digest);
            if envelope.key.is_none() && self.library.local_number(envelope).is_none() {
                continue;
            }
            let result = match take_reply(slot) {
                Ok(reply) => {
                    if let Some(key) = envelope.key {
                        self.library.store_reply(key, &reply);
                    }
                    CommandResult::Committed(entry.id.index, reply)
                }
                Err(_) => CommandResult::InvalidReply(entry.id.index),
            };
            self.library.deliver_result(envelope, result);
        }
        self.envelopes = envelopes;
    }
}

/// Passes `entries` to the application, which must take all of them. The dedup table already lists
/// the whole batch, so a second call would treat the remaining commands as duplicates.
fn apply_all(
    machine: &mut dyn ForwardingStateMachine,
    entries: &mut Entries<'_>,
) -> Result<(), ApplyError> {
    catch_panic("apply", || machine.on_apply(entries))??;
    entries.check_consumed()
}
