//! Records commands with their replies, and checks each key for linearizability.

use std::collections::BTreeMap;

use jraft_test_support::linearizability::{
    Budget, Completion, CounterCall, Operation, RegisterCall, RegisterResponse, Verdict,
    check_counter, check_registers,
};
use redis::{RedisResult, Value};

/// A command. A key is used either as a register, whose values are all different, or as a counter.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// `GET`, `SET`, `SET NX` or `SET IFEQ`.
    Register(RegisterCall),
    /// `GET` or `INCR`.
    Counter(CounterCall),
}

impl Call {
    pub(super) const INCR: Self = Self::Counter(CounterCall::Add(1));

    pub(super) fn command(self, key: usize) -> redis::Cmd {
        let key = format!("key:{key}");
        let set = |value| redis::Cmd::set(&key, value);
        match self {
            Self::Register(RegisterCall::Read) | Self::Counter(CounterCall::Read) => {
                redis::Cmd::get(&key)
            }
            Self::Counter(CounterCall::Add(_)) => redis::cmd("INCR").arg(&key).clone(),
            Self::Register(RegisterCall::Write(value)) => set(value),
            Self::Register(RegisterCall::CompareAndSet { expected, new }) => match expected {
                None => set(new).arg("NX").clone(),
                Some(expected) => set(new).arg("IFEQ").arg(expected).clone(),
            },
        }
    }
}

/// A command that was sent.
pub(super) struct Invocation {
    pub(super) client: u32,
    pub(super) key: usize,
    pub(super) call: Call,
    pub(super) time: u64,
}

/// The kinds of successful command.
pub(super) const SUCCESSES: [&str; 7] =
    ["GET", "INCR", "SET", "NX applied", "NX not applied", "IFEQ applied", "IFEQ not applied"];

/// The operations on all keys. Time is a counter of invocations and replies.
#[derive(Default)]
pub(super) struct History {
    time: u64,
    registers: Vec<(usize, Operation<RegisterCall, RegisterResponse>)>,
    counters: BTreeMap<usize, Vec<Operation<CounterCall, u64>>>,
    /// The number of commands for each of [`SUCCESSES`], each style, "unknown" and "not executed".
    pub(super) outcomes: BTreeMap<&'static str, usize>,
}

impl History {
    /// Call this before the command is sent.
    pub(super) fn invoke(&mut self, client: u32, key: usize, call: Call) -> Invocation {
        self.time += 1;
        Invocation { client, key, call, time: self.time }
    }

    /// Records the result of a command. Panics on a reply that no state could explain.
    pub(super) fn complete(&mut self, invocation: Invocation, result: &RedisResult<Value>) {
        let Invocation { client, key, call, time: invoked } = invocation;
        self.time += 1;
        match call {
            Call::Register(call) => {
                let completion = self.completion(result, |reply| register_response(call, reply));
                self.registers.push((key, Operation { client, call, invoked, completion }));
            }
            Call::Counter(call) => {
                let name = if call == CounterCall::Read { "GET" } else { "INCR" };
                let completion = self.completion(result, |it| (name, number(it).unwrap_or(0)));
                let operation = Operation { client, call, invoked, completion };
                self.counters.entry(key).or_default().push(operation);
            }
        }
    }

    fn completion<R>(
        &mut self,
        result: &RedisResult<Value>,
        parse: impl FnOnce(&Value) -> (&'static str, R),
    ) -> Completion<R> {
        let (outcome, completion) = match result.as_ref().map(parse) {
            Ok((outcome, response)) => (outcome, Completion::Returned { at: self.time, response }),
            Err(error) => match error.code() {
                Some("CLUSTERDOWN" | "LOADING") => ("not executed", Completion::Failed),
                Some("UNKNOWN") => ("unknown", Completion::Unknown),
                None if error.is_io_error() => ("unknown", Completion::Unknown),
                _ => panic!("unexpected error: {error}"),
            },
        };
        *self.outcomes.entry(outcome).or_default() += 1;
        completion
    }

    pub(super) fn successes(&self) -> usize {
        SUCCESSES.iter().filter_map(|kind| self.outcomes.get(kind)).sum()
    }

    /// Returns an explanation unless every key has a linearization. An exhausted search fails, too.
    pub(super) fn check(&self) -> Result<(), String> {
        let explain = |what: String, verdict| match verdict {
            Verdict::Linearizable => Ok(()),
            Verdict::Violation { explanation } => {
                Err(format!("violation in {what}:\n{}", explanation.join("\n")))
            }
            Verdict::Inconclusive { steps } => {
                Err(format!("no result for {what} in {steps} steps"))
            }
        };
        let budget = Budget::default();
        explain("a register".into(), check_registers(self.registers.iter().copied(), budget))?;
        self.counters.iter().try_for_each(|(key, operations)| {
            explain(format!("counter {key}"), check_counter(operations, budget))
        })
    }
}

fn register_response(call: RegisterCall, reply: &Value) -> (&'static str, RegisterResponse) {
    use RegisterResponse::{Swapped, Written};
    match (call, reply) {
        (RegisterCall::Read, _) => ("GET", RegisterResponse::Value(number(reply))),
        (RegisterCall::Write(_), Value::Okay) => ("SET", Written),
        (RegisterCall::CompareAndSet { expected, .. }, Value::Okay) => {
            (expected.map_or("NX applied", |_| "IFEQ applied"), Swapped(true))
        }
        (RegisterCall::CompareAndSet { expected, .. }, Value::Nil) => {
            (expected.map_or("NX not applied", |_| "IFEQ not applied"), Swapped(false))
        }
        _ => panic!("unexpected reply to {call:?}: {reply:?}"),
    }
}

fn number(reply: &Value) -> Option<u64> {
    redis::from_redis_value_ref(reply).unwrap()
}

/// Checks commands that ran one after the other, each with its reply in RESP.
fn check_sequence(commands: &[(Call, &str)]) -> Result<(), String> {
    let mut history = History::default();
    for (call, reply) in commands {
        let invocation = history.invoke(0, 0, *call);
        let reply = redis::parse_redis_value(format!("{reply}\r\n").as_bytes()).unwrap();
        history.complete(invocation, &reply.extract_error());
    }
    history.check()
}

#[test]
fn checker_rejects_stale_read() {
    let set = |value| (Call::Register(RegisterCall::Write(value)), "+OK");
    let check =
        |read| check_sequence(&[set(1), set(2), (Call::Register(RegisterCall::Read), read)]);
    assert_eq!(check("$1\r\n2"), Ok(()));
    assert!(check("$1\r\n1").unwrap_err().starts_with("violation"));
}

#[test]
fn checker_rejects_incr_that_is_applied_twice() {
    let check = |first, second| check_sequence(&[(Call::INCR, first), (Call::INCR, second)]);
    assert_eq!(check(":1", ":2"), Ok(()));
    assert!(check(":1", ":3").unwrap_err().starts_with("violation"));
    assert_eq!(check("-UNKNOWN timeout", ":1"), Ok(()));
    assert_eq!(check("-UNKNOWN timeout", ":2"), Ok(()));
    assert!(check("-UNKNOWN timeout", ":3").unwrap_err().starts_with("violation"));
}

#[test]
fn checker_rejects_effect_of_command_that_was_not_executed() {
    for error in ["-CLUSTERDOWN no quorum", "-LOADING starting"] {
        let check = |reply| check_sequence(&[(Call::INCR, error), (Call::INCR, reply)]);
        assert_eq!(check(":1"), Ok(()));
        assert!(check(":2").unwrap_err().starts_with("violation"));
    }
}
