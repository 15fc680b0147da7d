//! Checks that a new application version applies old commands as the previous version did.

use std::fs;
use std::path::Path;
use std::time::Duration;

use jraft_core::storage::{LogId, LogIndex, Term};
use jraft_core::{App, ApplyContext, GroupTime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::sim::rng::SimRng;
use crate::value::Value;

/// Number of commands in a recording.
const COMMANDS: usize = 400;
/// Number of commands between two recorded states.
const SNAPSHOT_INTERVAL: usize = 100;
/// Group time at the start of a recording, in milliseconds since the Unix epoch.
const BEGIN: GroupTime = GroupTime(1_700_000_000_000);

/// The recorded behavior of an older application version.
#[derive(Serialize, Deserialize)]
struct Recording {
    /// The [`App::VERSION`] that made the recording.
    version: u32,
    steps: Vec<Step>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    time: GroupTime,
    /// The encoded command and reply, or `None` if the step only advanced the time.
    command: Option<(Vec<u8>, Vec<u8>)>,
    /// A snapshot of the state after this step.
    state: Option<Vec<u8>>,
}

/// Checks that the application applies recorded commands as the version that recorded them did.
///
/// A restarted member replays old commands, so any change in their behavior makes members diverge.
///
/// The first run generates commands with `cmd`, applies them to `fresh()`, and writes them to
/// `file` with their replies and several snapshots. Commit that file. Later runs replay the file
/// with the recorded [`ApplyContext::version`] and do not call `cmd`. The check fails if:
///
/// - a recorded command, reply or snapshot cannot be decoded;
/// - a reply differs, ignoring newly added fields;
/// - resuming from a recorded snapshot gives a different state than replaying all commands.
///
/// ```
/// use jraft_core::App;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Counter(i64);
///
/// impl App for Counter {
///     type Cmd = i64;
///     type Out = i64;
///
///     fn apply(&mut self, add: i64) -> i64 {
///         self.0 += add;
///         self.0
///     }
/// }
///
/// // #[test]
/// fn old_commands_are_compatible() {
///     jraft_sim::check_old_commands("tests/version_1.commands", Counter::default, |rng| rng.within(1, 9) as i64);
/// }
/// # let folder = std::env::temp_dir().join(format!("jraft-old-{}", std::process::id()));
/// # let check = || jraft_sim::check_old_commands(folder.join("1"), Counter::default, |rng| rng.within(1, 9) as i64);
/// # assert!(std::panic::catch_unwind(check).is_err());
/// # check();
/// # std::fs::remove_dir_all(folder).unwrap();
/// ```
///
/// Add a test with a separate file for each deployed version that introduces new commands.
///
/// # Panics
///
/// Panics if the check fails, if `file` cannot be read or written, and after creating `file` on the
/// first run.
#[track_caller]
pub fn check_old_commands<A: App>(
    file: impl AsRef<Path>,
    fresh: impl Fn() -> A,
    cmd: impl FnMut(&mut SimRng) -> A::Cmd,
) {
    let file = file.as_ref();
    if let Err(error) = check(file, fresh, cmd) {
        panic!("{}: {error}", file.display());
    }
}

fn check<A: App>(
    file: &Path,
    fresh: impl Fn() -> A,
    cmd: impl FnMut(&mut SimRng) -> A::Cmd,
) -> Result<(), String> {
    if file.exists() {
        let bytes = fs::read(file).map_err(|error| error.to_string())?;
        return compare(&decode(&bytes)?, fresh);
    }
    let recording = encode(&record(fresh(), cmd));
    let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
    folder.and_then(|()| fs::write(file, recording)).map_err(|error| error.to_string())?;
    Err("created a new recording; commit this file and run the test again".to_owned())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap_or_else(|error| panic!("cannot encode value: {error}"))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

/// Returns the apply context of step `at`.
fn context(at: usize, time: GroupTime, version: u32) -> ApplyContext {
    ApplyContext::new(LogId { index: LogIndex(at as u64 + 1), term: Term(1) }, time, version)
}

/// Applies generated commands and records the results.
fn record<A: App>(mut app: A, mut cmd: impl FnMut(&mut SimRng) -> A::Cmd) -> Recording {
    let mut rng = SimRng::new(1, "old commands");
    let (mut steps, mut time) = (Vec::new(), BEGIN);
    for number in 1..=COMMANDS {
        time = time + Duration::from_millis(rng.within(1, 1000));
        if let Some(wake) = app.wake_at().filter(|wake| *wake < time) {
            app.on_time(&context(steps.len(), wake, A::VERSION));
            steps.push(Step { time: wake, command: None, state: None });
        }
        let cmd = cmd(&mut rng);
        let bytes = encode(&cmd);
        app.on_time(&context(steps.len(), time, A::VERSION));
        let reply = encode(&app.apply(cmd));
        let state = (number % SNAPSHOT_INTERVAL == 0 && number < COMMANDS).then(|| encode(&app));
        steps.push(Step { time, command: Some((bytes, reply)), state });
    }
    Recording { version: A::VERSION, steps }
}

/// Replays the recording from the start, then from each recorded snapshot.
fn compare<A: App>(old: &Recording, fresh: impl Fn() -> A) -> Result<(), String> {
    let end = Value::read(&encode(&replay(old, 0, fresh())?))?;
    for (at, step) in old.steps.iter().enumerate() {
        let Some(state) = &step.state else { continue };
        let mut app: A = decode(state).map_err(|error| {
            format!(
                "cannot decode a recorded snapshot: {error}; new fields need `#[serde(default)]`"
            )
        })?;
        app.on_restored(fresh());
        let other = Value::read(&encode(&replay(old, at + 1, app)?))?;
        if let Some(difference) = end.difference(&other) {
            return Err(format!(
                "replaying all commands and resuming from a recorded snapshot give \
                 different states: {difference}"
            ));
        }
    }
    Ok(())
}

/// Applies the steps from `first` on and compares the replies.
fn replay<A: App>(old: &Recording, first: usize, mut app: A) -> Result<A, String> {
    for (at, step) in old.steps.iter().enumerate().skip(first) {
        app.on_time(&context(at, step.time, old.version));
        let Some((command, reply)) = &step.command else { continue };
        let text = Value::read(command)?;
        let cmd = decode(command)
            .map_err(|error| format!("cannot decode the recorded command {text}: {error}"))?;
        let typed: A::Out = decode(reply)
            .map_err(|error| format!("cannot decode the recorded reply to {text}: {error}"))?;
        let (known, expected) = (Value::read(reply)?, Value::read(&encode(&typed))?);
        let given = without_new_fields(&known, &expected, Value::read(&encode(&app.apply(cmd)))?);
        if let Some(difference) = expected.difference(&given) {
            return Err(format!(
                "the reply to the recorded command {text} changed{}{difference}; make new \
                 behavior conditional on `ApplyContext::version`",
                if difference.starts_with(": ") { "" } else { ": " }
            ));
        }
    }
    Ok(app)
}

/// Replaces the fields of `given` that the recorded reply `known` lacks with their values in
/// `expected`, the recorded reply as the current version decodes it.
fn without_new_fields(known: &Value, expected: &Value, given: Value) -> Value {
    match (known, expected, given) {
        (Value::Map(known), Value::Map(expected), Value::Map(given)) => {
            let find = |map: &[(Value, Value)], key: &Value| {
                map.iter().find(|(other, _)| other == key).map(|(_, value)| value.clone())
            };
            let field =
                |(key, value): (Value, Value)| match (find(known, &key), find(expected, &key)) {
                    (Some(known), Some(expected)) => {
                        let value = without_new_fields(&known, &expected, value);
                        (key, value)
                    }
                    (None, Some(expected)) => (key, expected),
                    _ => (key, value),
                };
            Value::Map(given.into_iter().map(field).collect())
        }
        (Value::List(known), Value::List(expected), Value::List(given))
            if given.len() == known.len() =>
        {
            let items = given.into_iter().zip(known.iter().zip(expected));
            Value::List(
                items
                    .map(|(given, (known, expected))| without_new_fields(known, expected, given))
                    .collect(),
            )
        }
        (_, _, given) => given,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Stock {
        stock: BTreeMap<u64, u64>,
    }

    #[derive(Serialize, Deserialize)]
    struct Bring {
        item: u64,
        count: u64,
    }

    #[derive(Serialize, Deserialize)]
    struct Level {
        count: u64,
    }

    impl App for Stock {
        type Cmd = Bring;
        type Out = Level;

        fn apply(&mut self, Bring { item, count }: Bring) -> Level {
            let stock = self.stock.entry(item).or_default();
            *stock += count;
            Level { count: *stock }
        }
    }

    fn old() -> Recording {
        record(Stock::default(), |rng| Bring { item: rng.below(9), count: rng.within(1, 20) })
    }

    /// The next version, which caps each item at 50 from version 2 on.
    #[derive(Default, Serialize, Deserialize)]
    struct Shop<const FORGETS_VERSION: bool> {
        stock: BTreeMap<u64, u64>,
        #[serde(default)]
        version: u32,
    }

    #[derive(Serialize, Deserialize)]
    struct Reply {
        count: u64,
        #[serde(default)]
        capacity: u64,
    }

    impl<const FORGETS_VERSION: bool> App for Shop<FORGETS_VERSION> {
        type Cmd = Bring;
        type Out = Reply;
        const VERSION: u32 = 2;

        fn on_time(&mut self, now: &ApplyContext) {
            self.version = now.version;
        }

        fn apply(&mut self, Bring { item, count }: Bring) -> Reply {
            let max = if self.version >= 2 || FORGETS_VERSION { 50 } else { u64::MAX };
            let stock = self.stock.entry(item).or_default();
            *stock = (*stock + count).min(max);
            Reply { count: *stock, capacity: max - *stock }
        }
    }

    #[test]
    fn allows_new_fields_and_versioned_changes() {
        assert_eq!(compare(&old(), Shop::<false>::default), Ok(()));
        assert_eq!(compare(&old(), Stock::default), Ok(()));
    }

    #[test]
    fn detects_changed_reply() {
        let error = compare(&old(), Shop::<true>::default).unwrap_err();
        assert!(error.contains("changed: count: ") && error.contains(", not 50;"), "{error}");
    }

    #[test]
    fn detects_changed_initial_state() {
        let fresh = || Shop::<false> { stock: [(100, 1)].into(), version: 0 };
        let error = compare(&old(), fresh).unwrap_err();
        assert!(error.contains("give different states"), "{error}");
    }

    #[test]
    fn detects_new_field_without_default() {
        #[derive(Default, Serialize, Deserialize)]
        struct Strict {
            stock: BTreeMap<u64, u64>,
            new: u64,
        }

        impl App for Strict {
            type Cmd = Bring;
            type Out = Level;

            fn apply(&mut self, Bring { item, count }: Bring) -> Level {
                let stock = self.stock.entry(item).or_default();
                *stock += count;
                Level { count: *stock }
            }
        }

        let error = compare(&old(), Strict::default).unwrap_err();
        assert!(
            error.contains("missing field `new`") && error.contains("#[serde(default)]"),
            "{error}"
        );
    }
}
