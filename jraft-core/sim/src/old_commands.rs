//! Whether a new program does the same with old commands.

use std::fs;
use std::path::Path;
use std::time::Duration;

use jraft_core::storage::{LogId, LogIndex, Term};
use jraft_core::{App, ApplyContext, GroupTime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::sim::rng::SimRng;
use crate::value::Value;

/// So many commands are kept.
const COMMANDS: usize = 400;
/// The state is kept after each of so many.
const SNAPSHOT_EACH: usize = 100;
/// When the first command is applied, in milliseconds since 1970.
const BEGIN: GroupTime = GroupTime(1_700_000_000_000);

/// What an old program did.
#[derive(Serialize, Deserialize)]
struct Recording {
    /// Its [`App::VERSION`].
    version: u32,
    steps: Vec<Step>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    time: GroupTime,
    /// The command and its answer. None if the state was only told the time.
    command: Option<(Vec<u8>, Vec<u8>)>,
    /// What a snapshot held then.
    state: Option<Vec<u8>>,
}

/// Tests that a new program does the same with old commands as the program before it. Members differ if it does not, since a restarted member
/// applies old commands again.
///
/// The first run draws commands, applies them, and writes them to `file` with their answers and some states. Add that file to your repository. From
/// then on, each run applies the commands of the file, with the old [`ApplyContext::version`], and `cmd` draws nothing. The test fails if
///
/// - a command, an answer or a state of the old program cannot be read,
/// - an answer is another one; fields that are new do not count,
/// - a member that loads an old snapshot gets another state than one that applies all commands.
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
/// fn old_commands_do_the_same() {
///     jraft_sim::check_old_commands("tests/version_1.commands", Counter::default, |rng| rng.within(1, 9) as i64);
/// }
/// # let folder = std::env::temp_dir().join(format!("jraft-old-{}", std::process::id()));
/// # let check = || jraft_sim::check_old_commands(folder.join("1"), Counter::default, |rng| rng.within(1, 9) as i64);
/// # assert!(std::panic::catch_unwind(check).is_err());
/// # check();
/// # std::fs::remove_dir_all(folder).unwrap();
/// ```
///
/// When a version is in production that has new commands, let another test keep a file of that version, too.
///
/// # Panics
/// The new program does something else, or there was no file yet.
#[track_caller]
pub fn check_old_commands<A: App>(
    file: impl AsRef<Path>,
    fresh: impl Fn() -> A,
    cmd: impl FnMut(&mut SimRng) -> A::Cmd,
) {
    let file = file.as_ref();
    if let Err(why) = check(file, fresh, cmd) {
        panic!("{}: {why}", file.display());
    }
}

fn check<A: App>(
    file: &Path,
    fresh: impl Fn() -> A,
    cmd: impl FnMut(&mut SimRng) -> A::Cmd,
) -> Result<(), String> {
    if file.exists() {
        let bytes = fs::read(file).map_err(|why| why.to_string())?;
        return compare(&decode(&bytes)?, fresh);
    }
    let recording = encode(&record(fresh(), cmd));
    let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
    folder.and_then(|()| fs::write(file, recording)).map_err(|why| why.to_string())?;
    Err("this file is new, and has what this program does. Add it to your repository, and run the test again".to_owned())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap_or_else(|why| panic!("no encoding: {why}"))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|why| why.to_string())
}

/// The moment of a step.
fn moment(at: usize, time: GroupTime, version: u32) -> ApplyContext {
    ApplyContext::new(LogId { index: LogIndex(at as u64 + 1), term: Term(1) }, time, version)
}

/// Applies commands that are drawn.
fn record<A: App>(mut app: A, mut cmd: impl FnMut(&mut SimRng) -> A::Cmd) -> Recording {
    let mut rng = SimRng::new(1, "old commands");
    let (mut steps, mut time) = (Vec::new(), BEGIN);
    for number in 1..=COMMANDS {
        time = time + Duration::from_millis(rng.within(1, 1000));
        if let Some(wake) = app.wake_at().filter(|wake| *wake < time) {
            app.on_time(&moment(steps.len(), wake, A::VERSION));
            steps.push(Step { time: wake, command: None, state: None });
        }
        let cmd = cmd(&mut rng);
        let bytes = encode(&cmd);
        app.on_time(&moment(steps.len(), time, A::VERSION));
        let reply = encode(&app.apply(cmd));
        let state = (number % SNAPSHOT_EACH == 0 && number < COMMANDS).then(|| encode(&app));
        steps.push(Step { time, command: Some((bytes, reply)), state });
    }
    Recording { version: A::VERSION, steps }
}

/// Applies all commands, and then those behind each old state.
fn compare<A: App>(old: &Recording, fresh: impl Fn() -> A) -> Result<(), String> {
    let end = Value::read(&encode(&go_on(old, 0, fresh())?))?;
    for (at, step) in old.steps.iter().enumerate() {
        let Some(state) = &step.state else { continue };
        let mut app: A = decode(state).map_err(|why| {
            format!("a snapshot of the old program cannot be read: {why}. A field that is new needs `#[serde(default)]`")
        })?;
        app.on_restored(fresh());
        let other = Value::read(&encode(&go_on(old, at + 1, app)?))?;
        if let Some(difference) = end.difference(&other) {
            return Err(format!(
                "a member that applies all old commands has another state than one that goes on from a snapshot of the old program: {difference}"
            ));
        }
    }
    Ok(())
}

/// Applies the steps from `first` on, and compares the answers.
fn go_on<A: App>(old: &Recording, first: usize, mut app: A) -> Result<A, String> {
    for (at, step) in old.steps.iter().enumerate().skip(first) {
        app.on_time(&moment(at, step.time, old.version));
        let Some((command, reply)) = &step.command else { continue };
        let text = Value::read(command)?;
        let cmd = decode(command)
            .map_err(|why| format!("the old command {text} cannot be read: {why}"))?;
        let typed: A::Out = decode(reply)
            .map_err(|why| format!("the old answer to {text} cannot be read: {why}"))?;
        let (known, expected) = (Value::read(reply)?, Value::read(&encode(&typed))?);
        let given = without_new_fields(&known, &expected, Value::read(&encode(&app.apply(cmd)))?);
        if let Some(difference) = expected.difference(&given) {
            return Err(format!(
                "the old command {text} had another answer{}{difference}. Ask for `ApplyContext::version` before you do something else than the old program",
                if difference.starts_with(": ") { "" } else { ": " }
            ));
        }
    }
    Ok(app)
}

/// Fields that the old answer `known` lacks count as they do in `expected`, which is the old answer as this program reads it.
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
        there: BTreeMap<u64, u64>,
    }

    #[derive(Serialize, Deserialize)]
    struct Bring {
        what: u64,
        count: u64,
    }

    #[derive(Serialize, Deserialize)]
    struct There {
        count: u64,
    }

    impl App for Stock {
        type Cmd = Bring;
        type Out = There;

        fn apply(&mut self, Bring { what, count }: Bring) -> There {
            let there = self.there.entry(what).or_default();
            *there += count;
            There { count: *there }
        }
    }

    fn old() -> Recording {
        record(Stock::default(), |rng| Bring { what: rng.below(9), count: rng.within(1, 20) })
    }

    /// The next program. Since version 2, there is room for 50 of each.
    #[derive(Default, Serialize, Deserialize)]
    struct Shop<const FORGETS_VERSION: bool> {
        there: BTreeMap<u64, u64>,
        #[serde(default)]
        version: u32,
    }

    #[derive(Serialize, Deserialize)]
    struct Answer {
        count: u64,
        #[serde(default)]
        room: u64,
    }

    impl<const FORGETS_VERSION: bool> App for Shop<FORGETS_VERSION> {
        type Cmd = Bring;
        type Out = Answer;
        const VERSION: u32 = 2;

        fn on_time(&mut self, now: &ApplyContext) {
            self.version = now.version;
        }

        fn apply(&mut self, Bring { what, count }: Bring) -> Answer {
            let most = if self.version >= 2 || FORGETS_VERSION { 50 } else { u64::MAX };
            let there = self.there.entry(what).or_default();
            *there = (*there + count).min(most);
            Answer { count: *there, room: most - *there }
        }
    }

    #[test]
    fn new_fields_and_what_a_new_version_changes_are_no_difference() {
        assert_eq!(compare(&old(), Shop::<false>::default), Ok(()));
        assert_eq!(compare(&old(), Stock::default), Ok(()));
    }

    #[test]
    fn a_program_that_does_something_else_with_old_commands_is_found() {
        let why = compare(&old(), Shop::<true>::default).unwrap_err();
        assert!(why.contains("had another answer: count: ") && why.contains(", not 50."), "{why}");
    }

    #[test]
    fn another_first_state_is_found() {
        let fresh = || Shop::<false> { there: [(100, 1)].into(), version: 0 };
        let why = compare(&old(), fresh).unwrap_err();
        assert!(why.contains("another state than one that goes on from a snapshot"), "{why}");
    }

    #[test]
    fn a_new_field_without_a_default_is_found() {
        #[derive(Default, Serialize, Deserialize)]
        struct Strict {
            there: BTreeMap<u64, u64>,
            new: u64,
        }

        impl App for Strict {
            type Cmd = Bring;
            type Out = There;

            fn apply(&mut self, Bring { what, count }: Bring) -> There {
                let there = self.there.entry(what).or_default();
                *there += count;
                There { count: *there }
            }
        }

        let why = compare(&old(), Strict::default).unwrap_err();
        assert!(why.contains("missing field `new`") && why.contains("#[serde(default)]"), "{why}");
    }
}
