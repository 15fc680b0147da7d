//! Checks that a new application version applies old commands as the previous version did.

use std::fs;
use std::path::Path;
use std::time::Duration;

use jraft_core::sim::{decode_replicated, encode_command};
use jraft_core::{App, ApplyContext, GroupTime, LogId, LogIndex, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::rng::SimRng;
use crate::value::Value;

/// Number of commands in a recording.
const COMMAND_COUNT: usize = 400;
/// Number of commands between two recorded states.
const SNAPSHOT_INTERVAL: usize = 100;
/// The time at which a recording starts, in milliseconds since the Unix epoch.
const START_TIME: GroupTime = GroupTime(1_700_000_000_000);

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
/// A member that restarts with a new version replays old commands from its log. If they now behave
/// differently, its state diverges from that of the other members.
///
/// The first run generates commands with `generate`, applies them to the state that `init` returns,
/// and writes them to `file` with their replies and several snapshots. Add that file to version
/// control. Later runs replay the file with the recorded [`ApplyContext::version`] and do not call
/// `generate`. The check fails if:
///
/// - a recorded command, reply or snapshot cannot be decoded;
/// - a field of a recorded command or snapshot has been removed or renamed;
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
///     type Command = i64;
///     type Reply = i64;
///
///     fn apply(&mut self, add: i64) -> i64 {
///         self.0 += add;
///         self.0
///     }
/// }
///
/// // #[test]
/// fn old_commands_are_compatible() {
///     jraft_sim::check_old_commands("tests/version_1.commands", Counter::default, |rng| {
///         rng.within(1, 9) as i64
///     });
/// }
/// # let dir = std::env::temp_dir().join(format!("jraft-old-{}", std::process::id()));
/// # let check = || jraft_sim::check_old_commands(dir.join("1"), Counter::default, |rng| {
/// #     rng.within(1, 9) as i64
/// # });
/// # assert!(std::panic::catch_unwind(check).is_err());
/// # check();
/// # std::fs::remove_dir_all(dir).unwrap();
/// ```
///
/// Add a test with a separate file for each deployed version that introduces new commands.
///
/// # Panics
///
/// Panics if the check fails, or if `file` cannot be read or written. The first run also panics,
/// after it has created `file`, as a reminder to commit the file.
#[track_caller]
pub fn check_old_commands<A: App>(
    file: impl AsRef<Path>,
    init: impl Fn() -> A,
    generate: impl FnMut(&mut SimRng) -> A::Command,
) {
    let file = file.as_ref();
    if let Err(error) = record_or_compare(file, init, generate) {
        panic!("{}: {error}", file.display());
    }
}

fn record_or_compare<A: App>(
    file: &Path,
    init: impl Fn() -> A,
    generate: impl FnMut(&mut SimRng) -> A::Command,
) -> Result<(), String> {
    if file.exists() {
        let bytes = fs::read(file).map_err(|error| error.to_string())?;
        return check_recording(&decode(&bytes)?, init);
    }
    let recording = encode(&record(init(), generate));
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir).map_err(|error| error.to_string())?;
    }
    fs::write(file, recording).map_err(|error| error.to_string())?;
    Err("created a new recording; commit this file and run the test again".to_owned())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap_or_else(|error| panic!("cannot encode value: {error}"))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

/// Returns the apply context of the step at `step_index`.
fn apply_context(step_index: usize, time: GroupTime, version: u32) -> ApplyContext {
    ApplyContext::new(
        LogId { index: LogIndex(step_index as u64 + 1), term: Term(1) },
        time,
        version,
    )
}

/// Applies generated commands and records the results.
fn record<A: App>(mut app: A, mut generate: impl FnMut(&mut SimRng) -> A::Command) -> Recording {
    let mut rng = SimRng::new(/* seed */ 1, "old commands");
    let mut steps = Vec::new();
    let mut time = START_TIME;
    for number in 1..=COMMAND_COUNT {
        time = time + Duration::from_millis(rng.within(1, 1000));
        // If the application asked to be woken before `time`, record that wakeup as a separate
        // step.
        if let Some(wakeup) = app.wake_at().filter(|wakeup| *wakeup < time) {
            app.on_time(&apply_context(steps.len(), wakeup, A::VERSION));
            steps.push(Step { time: wakeup, command: None, state: None });
        }

        let command = generate(&mut rng);
        let bytes = encode_command::<A>(&command).unwrap_or_else(|error| panic!("{error}"));
        app.on_time(&apply_context(steps.len(), time, A::VERSION));
        let reply = encode(&app.apply(command));
        let state =
            (number % SNAPSHOT_INTERVAL == 0 && number < COMMAND_COUNT).then(|| encode(&app));
        steps.push(Step { time, command: Some((bytes, reply)), state });
    }
    Recording { version: A::VERSION, steps }
}

/// Replays the recording from the start, then from each recorded snapshot.
fn check_recording<A: App>(recording: &Recording, init: impl Fn() -> A) -> Result<(), String> {
    let final_state = Value::decode(&encode(&replay(recording, /* first_step */ 0, init())?))?;
    for (step_index, step) in recording.steps.iter().enumerate() {
        let Some(state) = &step.state else { continue };
        let mut app: A = decode_replicated(state).map_err(|error| {
            format!(
                "cannot decode a recorded snapshot: {error}; old fields must remain, and new \
                 fields need `#[serde(default)]`"
            )
        })?;
        // As in a real restore, `on_restored` receives the state that the snapshot replaces.
        app.on_restored(init());
        let resumed_state = Value::decode(&encode(&replay(recording, step_index + 1, app)?))?;
        if let Some(difference) = final_state.difference(&resumed_state) {
            return Err(format!(
                "replaying all commands and resuming from a recorded snapshot give \
                 different states: {difference}"
            ));
        }
    }
    Ok(())
}

/// Applies the steps starting at `first_step`, and compares their replies with the recorded ones.
fn replay<A: App>(recording: &Recording, first_step: usize, mut app: A) -> Result<A, String> {
    for (step_index, step) in recording.steps.iter().enumerate().skip(first_step) {
        app.on_time(&apply_context(step_index, step.time, recording.version));
        let Some((command, reply)) = &step.command else { continue };
        let command_text = Value::decode(command)?;
        let decoded_command = decode_replicated(command).map_err(|error| {
            format!("cannot decode the recorded command {command_text}: {error}")
        })?;
        let decoded_reply: A::Reply = decode(reply).map_err(|error| {
            format!("cannot decode the recorded reply to {command_text}: {error}")
        })?;

        let recorded = Value::decode(reply)?;
        let expected = Value::decode(&encode(&decoded_reply))?;
        let new_reply = Value::decode(&encode(&app.apply(decoded_command)))?;
        // Guarantee: a new version may "Add a field to a reply" (`upgrades.md`).
        let actual = mask_new_fields(&recorded, &expected, new_reply);
        if let Some(difference) = expected.difference(&actual) {
            // `difference` has the form "path: 1, not 2". The path is empty if the reply is a
            // scalar.
            return Err(format!(
                "the reply to the recorded command {command_text} changed{}{difference}; make new \
                 behavior conditional on `ApplyContext::version`",
                if difference.starts_with(": ") { "" } else { ": " }
            ));
        }
    }
    Ok(app)
}

/// Masks the fields that were added to a reply after the recording was made. Each field of `actual`
/// that `recorded` lacks gets its value from `expected`, which is the recorded reply as the current
/// version decodes it.
fn mask_new_fields(recorded: &Value, expected: &Value, actual: Value) -> Value {
    match (recorded, expected, actual) {
        (Value::Map(recorded), Value::Map(expected), Value::Map(actual)) => {
            let mut fields = Vec::new();
            for (key, value) in actual {
                let value = match (find_field(recorded, &key), find_field(expected, &key)) {
                    (Some(recorded), Some(expected)) => mask_new_fields(recorded, expected, value),
                    (None, Some(expected)) => expected.clone(),
                    _ => value,
                };
                fields.push((key, value));
            }
            Value::Map(fields)
        }
        (Value::List(recorded), Value::List(expected), Value::List(actual))
            if actual.len() == recorded.len() =>
        {
            let items = actual.into_iter().zip(recorded.iter().zip(expected));
            Value::List(
                items
                    .map(|(actual, (recorded, expected))| {
                        mask_new_fields(recorded, expected, actual)
                    })
                    .collect(),
            )
        }
        (_, _, actual) => actual,
    }
}

fn find_field<'a>(fields: &'a [(Value, Value)], key: &Value) -> Option<&'a Value> {
    fields.iter().find(|(name, _)| name == key).map(|(_, value)| value)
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
    struct Restock {
        item: u64,
        count: u64,
    }

    #[derive(Serialize, Deserialize)]
    struct StockLevel {
        count: u64,
    }

    impl App for Stock {
        type Command = Restock;
        type Reply = StockLevel;

        fn apply(&mut self, Restock { item, count }: Restock) -> StockLevel {
            let stock = self.stock.entry(item).or_default();
            *stock += count;
            StockLevel { count: *stock }
        }
    }

    fn old_recording() -> Recording {
        record(Stock::default(), |rng| Restock { item: rng.below(9), count: rng.within(1, 20) })
    }

    /// Version 2 of `Stock`, which caps the count of each item at 50. The cap applies only to
    /// commands of version 2 or later, unless `IGNORES_VERSION` is set.
    #[derive(Default, Serialize, Deserialize)]
    struct CappedStock<const IGNORES_VERSION: bool> {
        stock: BTreeMap<u64, u64>,
        #[serde(skip)]
        version: u32,
    }

    #[derive(Serialize, Deserialize)]
    struct Reply {
        count: u64,
        #[serde(default)]
        capacity: u64,
    }

    impl<const IGNORES_VERSION: bool> App for CappedStock<IGNORES_VERSION> {
        type Command = Restock;
        type Reply = Reply;
        const VERSION: u32 = 2;

        fn on_time(&mut self, now: &ApplyContext) {
            self.version = now.version;
        }

        fn apply(&mut self, Restock { item, count }: Restock) -> Reply {
            let max = if self.version >= 2 || IGNORES_VERSION { 50 } else { u64::MAX };
            let stock = self.stock.entry(item).or_default();
            *stock = (*stock + count).min(max);
            Reply { count: *stock, capacity: max - *stock }
        }
    }

    #[test]
    fn allows_new_fields_and_versioned_changes() {
        assert_eq!(check_recording(&old_recording(), CappedStock::<false>::default), Ok(()));
        assert_eq!(check_recording(&old_recording(), Stock::default), Ok(()));
    }

    #[test]
    fn detects_changed_reply() {
        let error = check_recording(&old_recording(), CappedStock::<true>::default).unwrap_err();
        assert!(error.contains("changed: count: ") && error.contains(", not 50;"), "{error}");
    }

    #[test]
    fn detects_changed_initial_state() {
        let init = || CappedStock::<false> { stock: [(100, 1)].into(), version: 0 };
        let error = check_recording(&old_recording(), init).unwrap_err();
        assert!(error.contains("give different states"), "{error}");
    }

    #[test]
    fn detects_removed_field() {
        #[derive(Default, Serialize, Deserialize)]
        struct NoStock {}

        #[derive(Serialize, Deserialize)]
        struct RestockOne {
            item: u64,
        }

        impl App for NoStock {
            type Command = RestockOne;
            type Reply = StockLevel;

            fn apply(&mut self, _: RestockOne) -> StockLevel {
                StockLevel { count: 0 }
            }
        }

        let error = check_recording(&old_recording(), NoStock::default).unwrap_err();
        assert!(error.contains("unknown field `count`"), "{error}");
    }

    #[test]
    fn detects_new_field_without_default() {
        #[derive(Default, Serialize, Deserialize)]
        struct StockWithRequiredField {
            stock: BTreeMap<u64, u64>,
            new: u64,
        }

        impl App for StockWithRequiredField {
            type Command = Restock;
            type Reply = StockLevel;

            fn apply(&mut self, Restock { item, count }: Restock) -> StockLevel {
                let stock = self.stock.entry(item).or_default();
                *stock += count;
                StockLevel { count: *stock }
            }
        }

        let error = check_recording(&old_recording(), StockWithRequiredField::default).unwrap_err();
        assert!(
            error.contains("missing field `new`") && error.contains("#[serde(default)]"),
            "{error}"
        );
    }
}
