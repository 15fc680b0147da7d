//! Sends a call as a plain command, as a transaction or as a script.

use jraft_test_support::linearizability::{CounterCall, RegisterCall};
use redis::{Commands, Connection, RedisResult, Value};

use super::history::Call;

pub(super) const STYLES: [&str; 4] = ["plain", "script", "script in transaction", "transaction"];

/// An intermediate value. No history allows a client to see it.
const DIRTY: u64 = 1 << 60;

/// Returns the reply that the plain command would have, or `None` if `WATCH` prevented it.
pub(super) fn send(
    connection: &mut Connection,
    style: &str,
    key: usize,
    call: Call,
) -> RedisResult<Option<Value>> {
    let name = format!("key:{key}");
    match style {
        "plain" => call.command(key).query(connection).map(Some),
        "script" => eval(&name, call).query(connection).map(Some),
        "script in transaction" => exec(connection, [eval(&name, call)]),
        _ if matches!(call, Call::Counter(CounterCall::Add(_))) => {
            redis::cmd("WATCH").arg(&name).exec(connection)?;
            let old = connection.get::<_, Option<u64>>(&name)?.unwrap_or(0);
            let [dirty, restore] = [DIRTY, old].map(|it| redis::Cmd::set(&name, it));
            exec(connection, [dirty, restore, call.command(key)])
        }
        _ => exec(connection, [call.command(key)]),
    }
}

/// Returns the last reply of a transaction.
fn exec(
    connection: &mut Connection,
    commands: impl IntoIterator<Item = redis::Cmd>,
) -> RedisResult<Option<Value>> {
    redis::cmd("MULTI").exec(connection)?;
    commands.into_iter().try_for_each(|it| it.exec(connection))?;
    Ok(redis::cmd("EXEC").query::<Option<Vec<Value>>>(connection)?.and_then(|mut it| it.pop()))
}

fn eval(key: &str, call: Call) -> redis::Cmd {
    let rest = match call {
        Call::Register(RegisterCall::Read) | Call::Counter(CounterCall::Read) => {
            "return old".into()
        }
        Call::Counter(CounterCall::Add(_)) => "old = (old or 0) + 1 set(old) return old".into(),
        Call::Register(RegisterCall::Write(new)) => format!("set({DIRTY}) return set({new})"),
        Call::Register(RegisterCall::CompareAndSet { expected, new }) => {
            let expected = expected.map_or_else(|| "false".into(), |it| format!("'{it}'"));
            format!("return old == {expected} and set({new})")
        }
    };
    let script = format!(
        "local function set(value) return redis.call('set', KEYS[1], value) end \
         local old = redis.call('get', KEYS[1]) {rest}"
    );
    redis::cmd("EVAL").arg(script).arg(1).arg(key).clone()
}
