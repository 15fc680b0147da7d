//! Turns a round of proposals into log entries, on the leader.
//!
//! Evaluation changes no replicated state: the round may never be appended, and its entries may
//! never commit. [`replay`](super::replay) makes all changes.
//! `jraft_consensus::admission::rounds` describes when a round starts, and when it is appended.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use jraft_consensus::admission::rounds::Round;
use jraft_consensus::health::FsmMethod;
use jraft_consensus::log::EntrySlice;
use jraft_spi::message::SupportedVersions;
use jraft_spi::sim::threshold;
use jraft_spi::{LogEntry, LogId, RaftError, Status};

use super::StoredHost;
use super::entry::{self, EvaluatedEntry, Verdict};
use super::round_keys::RoundKeys;
use crate::command::dedup::request_table::{Fingerprint, fingerprint};
use crate::command::envelope::{Content, Envelope};
use crate::command::member::Member;
use crate::command::versions::{confirmed_app_version, needs_migration};
use crate::node::NodeImpl;
use crate::state_machine::{
    ApplyContext, Evaluation, EvaluationContext, GroupTime, RoundEvaluator,
};

/// A round ends once its entries have this size, so that it fits into a few requests.
const MAX_ROUND_BYTES: usize = 2 << 20;
/// A round ends after this time, so that its first commands do not wait long for its last.
const MAX_ROUND_TIME: Duration = Duration::from_millis(50);

impl StoredHost {
    /// Returns the payloads and checksums of the entries for a prefix of `round`.
    pub(super) fn evaluate_round(
        &mut self,
        round: &Round,
    ) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        let member =
            self.library.forwarding.member().expect("a leader must be attached to its node");
        let node = member.node.inner();
        let uncommitted = decode_uncommitted(round);
        let entry_times = uncommitted.iter().filter_map(|(_, entry)| entry.envelope.time);
        let time = entry_times.chain(node.group_time()).fold(self.library.time, GroupTime::max);
        let seeds = self.seeds.get_or_insert_with(|| {
            node.env
                .rng
                .stream(&format!("evaluations of {}", self.library.forwarding.tracker.origin()))
        });

        let mut builder = RoundBuilder {
            leader: &member,
            node,
            evaluator: self.database.begin_round()?,
            keys: RoundKeys::new(&self.library.dedup, &self.library.sessions, time),
            seeds,
            last_id: round.base,
            time,
            versions: self.library.forwarding.recorded_versions(),
            buffer: Vec::new(),
            entry_lens: Vec::with_capacity(round.payloads.len()),
            has_ended: false,
            may_end_after_expiry: !self.has_round_ended_after_expiry,
            has_expired_command: false,
        };
        if let Some(budget) = self.slow_writes.budget_from(round.committed.next()) {
            node.allow_call(budget);
        }
        for (id, entry) in &uncommitted {
            builder.repeat(*id, entry)?;
        }
        node.mark_call_as(FsmMethod::Evaluate);
        // The last command can start at the end of the round, and calls `on_time` and `apply`.
        let timeout = Duration::from_millis(node.options.evaluation_timeout_ms);
        node.allow_call(MAX_ROUND_TIME + 2 * timeout);
        let started_at = node.env.clock.now();
        let mut elapsed = Duration::ZERO;
        for payload in &round.payloads {
            builder.add(payload)?;
            let is_full = builder.buffer.len() >= threshold("round_bytes", MAX_ROUND_BYTES);
            elapsed = node.env.clock.now().since(started_at);
            if builder.has_ended || is_full || elapsed >= MAX_ROUND_TIME {
                break;
            }
        }
        self.has_round_ended_after_expiry = builder.has_ended && builder.has_expired_command;
        self.slow_writes.record(round.committed, builder.last_id.index, elapsed);
        Ok(builder.finish())
    }
}

fn decode_uncommitted(round: &Round) -> Vec<(LogId, EvaluatedEntry)> {
    let decode = |entry: &LogEntry| {
        (entry.id, EvaluatedEntry::decode(&entry.data).expect("this leader has encoded the entry"))
    };
    round.uncommitted.iter().flat_map(EntrySlice::entries).map(decode).collect()
}

/// A round that is being evaluated.
struct RoundBuilder<'a> {
    leader: &'a Member,
    node: &'a NodeImpl,
    evaluator: Box<dyn RoundEvaluator + 'a>,
    keys: RoundKeys<'a>,
    seeds: &'a mut Box<dyn FnMut() -> u64 + Send>,
    /// The ID of the last entry so far, or the base.
    last_id: LogId,
    /// The group time of all entries of the round.
    time: GroupTime,
    /// The versions that the log records at the base.
    versions: SupportedVersions,
    /// The entries so far, which share one allocation.
    buffer: Vec<u8>,
    entry_lens: Vec<usize>,
    has_ended: bool,
    /// `false` in every other round of an overload, in which each starts with expired commands.
    may_end_after_expiry: bool,
    has_expired_command: bool,
}

impl RoundBuilder<'_> {
    /// Adds the key and the writes of an entry that precedes the round, but is not applied yet.
    fn repeat(&mut self, id: LogId, entry: &EvaluatedEntry) -> io::Result<()> {
        let Envelope { content, key, owner, time, .. } = entry.envelope;
        let can_overlap = matches!(content, Content::Command(_) | Content::Fence(_));
        assert!(can_overlap, "a control entry must be applied before the next round");
        if let (Some(key), Verdict::Applied { .. }) = (key, &entry.verdict) {
            self.keys.insert(key, owner);
        }
        let Some(writes) = entry.writes() else { return Ok(()) };
        let time = time.expect("a command must have a timestamp");
        self.evaluator.repeat(&ApplyContext::new(id, time, self.versions.app_version), writes)
    }

    /// Evaluates the next proposal and adds its entry, unless it must wait for the next round.
    fn add(&mut self, payload: &[u8]) -> io::Result<()> {
        let envelope = Envelope::decode(payload).expect("the leader has validated the envelope");
        let (header, command) = match envelope.content {
            Content::Command(start) => payload.split_at(start),
            _ => (payload, &[][..]),
        };
        let fingerprint = if envelope.key.is_some() { fingerprint(command) } else { 0 };

        let verdict = match (self.admit(&envelope, fingerprint), envelope.content) {
            (Err(verdict), _) => verdict,
            // The callers of those are about to time out, and this command may be slow.
            (Ok(()), Content::Command(_))
                if self.has_expired_command && self.may_end_after_expiry =>
            {
                self.has_ended = true;
                return Ok(());
            }
            (Ok(()), Content::Command(_)) => {
                let context = self.next_context(header);
                if let Some(limit) = self.evaluator.time_limit(command) {
                    self.node.allow_call(limit);
                }
                let evaluation = self.evaluator.command(&context, command)?;
                self.verdict_of(evaluation)
            }
            (Ok(()), Content::Tick) => {
                let context = self.next_context(header);
                let evaluation = self.evaluator.time(&context)?;
                self.verdict_of(Evaluation { reply: Bytes::new(), ..evaluation })
            }
            (Ok(()), Content::RaiseVersion(versions))
                if needs_migration(self.versions, versions) =>
            {
                // A migration may take long, and the commands behind it need its schema.
                self.has_ended = true;
                if !self.entry_lens.is_empty() {
                    return Ok(());
                }
                self.migrate(header, versions)?
            }
            (Ok(()), _) => Verdict::NO_WRITES,
        };

        let start = self.buffer.len();
        entry::encode_into(&mut self.buffer, header, self.time, fingerprint, &verdict);
        self.entry_lens.push(self.buffer.len() - start);
        self.last_id.index = self.last_id.index.next();
        Ok(())
    }

    /// Fails with the verdict for a proposal that must not be evaluated.
    fn admit(&mut self, envelope: &Envelope, fingerprint: Fingerprint) -> Result<(), Verdict> {
        // A retry must get the result of its first attempt, however long it has waited.
        if let Some(key) = envelope.key {
            self.keys.check(key, envelope.owner, fingerprint)?;
        }

        // An overloaded leader would otherwise work only for callers that have already left.
        let age = self.time - envelope.time.unwrap_or(self.time);
        if matches!(envelope.content, Content::Command(_)) && age >= self.leader.start_timeout() {
            self.leader.forwarding.app_info.status.overload.record(&self.node.env);
            self.node.record_expired_command();
            self.has_expired_command = true;
            let message = format!(
                "the leader is busy with earlier commands or a migration, so this command was not \
                 started within {age:?} (`request_timeout_ms`)"
            );
            return Err(Verdict::Rejected(Status::new(RaftError::EBUSY, message)));
        }

        if let Some(key) = envelope.key {
            self.keys.insert(key, envelope.owner);
        }
        Ok(())
    }

    fn migrate(&mut self, header: &[u8], next: SupportedVersions) -> io::Result<Verdict> {
        let from = self.versions.app_version;
        let version = next.app_version.max(from);
        let mut context = self.next_context(header);
        context.entry.version = version;
        context.protocol_version = context.protocol_version.max(next.protocol_version);
        self.node.mark_call_as(FsmMethod::Migrate);
        let is_upgrade = version > from && !self.leader.forwarding.awaits_first_migration();
        match self.evaluator.migrate(&context, from)? {
            // A migration can take minutes, in which the operator may have begun a rollback.
            Ok(_) if is_upgrade && confirmed_app_version(self.leader) < version => {
                let message = format!(
                    "discarded the migration to version {version}, because a member has stopped or \
                     was rolled back"
                );
                slog::warn!(self.node.env.log, "{message}");
                Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
            }
            Ok(writes) => Ok(Verdict::with_writes(writes)),
            Err(failure) => Ok(Verdict::Rejected(Status::new(RaftError::ESTATEMACHINE, failure))),
        }
    }

    /// Returns the context of the next entry, whose envelope is `header`.
    fn next_context(&mut self, header: &[u8]) -> EvaluationContext {
        let id = LogId::new(self.last_id.index.next(), self.last_id.term);
        let overhead = entry::OVERHEAD_BYTES + header.len();
        EvaluationContext {
            entry: ApplyContext::new(id, self.time, self.versions.app_version),
            protocol_version: self.versions.protocol_version,
            has_mixed_engines: self.leader.forwarding.has_mixed_engines(),
            seed: u128::from((self.seeds)()) << 64 | u128::from((self.seeds)()),
            max_bytes: self.node.max_payload_bytes().saturating_sub(overhead),
            timeout: Duration::from_millis(self.node.options.evaluation_timeout_ms),
            are_timers_paused: self.leader.forwarding.are_timers_paused,
        }
    }

    fn verdict_of(&mut self, evaluation: Evaluation) -> Verdict {
        let Evaluation { writes, reply, ends_round, rejection } = evaluation;
        self.has_ended |= ends_round || rejection.is_some();
        rejection
            .map_or_else(|| Verdict::Applied { reply, writes: writes.into() }, Verdict::Rejected)
    }

    /// Discards the round's changes, and returns its entries.
    fn finish(self) -> Vec<(Bytes, Option<u64>)> {
        let has_checksums = self.node.options.raft.enable_log_entry_checksum;
        // The log is charged only for the length of its entries.
        let mut buffer = Bytes::from(self.buffer.into_boxed_slice());
        let mut payloads = Vec::with_capacity(self.entry_lens.len());
        for len in self.entry_lens {
            let payload = buffer.split_to(len);
            let checksum = has_checksums.then(|| LogEntry::data_checksum(&payload));
            payloads.push((payload, checksum));
        }
        payloads
    }
}
