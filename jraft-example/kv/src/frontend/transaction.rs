//! Collects the commands between `MULTI` and `EXEC`, and the keys of `WATCH`.

use std::mem::take;

use bytes::Bytes;

use crate::api::{Operation, Program, Slots, Step, Watched, Write};
use crate::command::Transaction::{Discard, Exec, Multi, Unwatch};
use crate::command::{self, Command};
use crate::limits::MAX_MESSAGE_BYTES;
use crate::resp::Reply;
use crate::unix_ms;

/// The version of a key until `WATCH` has succeeded. No key has it.
const UNKNOWN_VERSION: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct Transaction {
    /// The requests since `MULTI`. They are parsed at `EXEC`, because that depends on the time.
    queued: Option<Vec<Vec<Bytes>>>,
    /// Whether a request was rejected, so that `EXEC` must fail.
    has_failed: bool,
    watched: Watched,
    /// The slots of `watched`.
    slots: Slots,
    /// The size of `queued` and `watched`.
    pub(super) bytes: usize,
}

impl Transaction {
    /// Returns the command to start for a request, or its error.
    pub(super) fn receive(&mut self, request: Vec<Bytes>) -> Result<Command, Reply> {
        if self.queued.is_some() {
            let spec = match command::check(&request) {
                Ok(spec) => spec,
                Err(error) => {
                    self.has_failed = true;
                    return Err(error);
                }
            };
            match spec.name {
                "exec" | "discard" | "quit" => {}
                "multi" => return Err(Reply::error("MULTI calls can not be nested")),
                "watch" => return Err(Reply::error("WATCH inside MULTI is not allowed")),
                name if spec.is_composable() || name == "unwatch" => {
                    return self.queue(request).map(Command::Completed);
                }
                _ => {
                    self.has_failed = true;
                    return Err(Reply::error("Command not allowed inside a transaction"));
                }
            }
        }

        let is_open = self.queued.is_some();
        match command::parse(request, unix_ms())? {
            Command::Transaction(Multi) => self.queued = Some(Vec::new()),
            Command::Transaction(Exec) if is_open => return take(self).into_command(),
            Command::Transaction(Exec) => return Err(Reply::error("EXEC without MULTI")),
            Command::Transaction(Discard) if !is_open => {
                return Err(Reply::error("DISCARD without MULTI"));
            }
            Command::Transaction(Discard | Unwatch) => *self = Self::default(),
            Command::Write(slots, Write::Watch(keys)) => return self.watch(slots, keys),
            command => return Ok(command),
        }
        Ok(Command::Completed(Reply::Ok))
    }

    fn queue(&mut self, request: Vec<Bytes>) -> Result<Reply, Reply> {
        self.grow(&request)?;
        self.queued.get_or_insert_default().push(request);
        Ok(Reply::Status("QUEUED".into()))
    }

    fn grow(&mut self, words: &[Bytes]) -> Result<(), Reply> {
        let bytes = self.bytes + command::size(words);
        if bytes > MAX_MESSAGE_BYTES {
            self.has_failed = true;
            return Err(Reply::too_large("the transaction", MAX_MESSAGE_BYTES));
        }
        self.bytes = bytes;
        Ok(())
    }

    fn watch(&mut self, slots: Slots, keys: Vec<Bytes>) -> Result<Command, Reply> {
        self.grow(&keys)?;
        self.watched.extend(keys.iter().map(|key| (key.clone(), UNKNOWN_VERSION)));
        self.slots = self.slots.union(slots);
        Ok(Command::Write(slots, Write::Watch(keys)))
    }

    /// Takes the versions from the reply to `WATCH`, which must be the latest request. Returns the
    /// reply for the client.
    pub(super) fn on_watched(&mut self, reply: Reply) -> Reply {
        let Reply::Array(versions) = reply else { return reply };
        for ((_, watched), version) in self.watched.iter_mut().rev().zip(versions.iter().rev()) {
            if let Reply::Integer(version) = version {
                *watched = version.unsigned_abs();
            }
        }
        Reply::Ok
    }

    fn into_command(self) -> Result<Command, Reply> {
        if self.has_failed {
            let message = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::Error(message.into()));
        }

        let now_ms = unix_ms();
        let mut slots = self.slots;
        let mut steps = Vec::new();
        for request in self.queued.into_iter().flatten() {
            let (step_slots, step) = parse_step(request, now_ms);
            slots = slots.union(step_slots);
            steps.push(step);
        }

        if steps.iter().any(|step| matches!(step, Step::Script(_))) {
            return Ok(Command::Program(Program { slots, watched: Some(self.watched), steps }));
        }
        let operations = steps.into_iter().filter_map(|step| match step {
            Step::Operation(operation) => Some(operation),
            Step::Script(_) => None,
        });
        Ok(Command::Write(slots, Write::Transaction(self.watched, operations.collect())))
    }
}

fn parse_step(request: Vec<Bytes>, now_ms: i64) -> (Slots, Step) {
    let (slots, operation) = match command::parse(request, now_ms) {
        Ok(Command::Program(mut program)) => return (program.slots, program.steps.remove(0)),
        Ok(Command::Read(slots, read)) => (slots, Operation::Read(read)),
        Ok(Command::Write(slots, write)) => (slots, Operation::Write(write)),
        Ok(Command::Constant(reply)) | Err(reply) => (Slots::None, Operation::Constant(reply)),
        // Only `UNWATCH` remains, which has no effect here.
        Ok(_) => (Slots::None, Operation::Constant(Reply::Ok)),
    };
    (slots, Step::Operation(operation))
}
