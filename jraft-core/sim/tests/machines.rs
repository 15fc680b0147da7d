//! Tests of `Sim::machine`, which simulates a group that runs a custom state machine, and of the
//! report files that a failed simulation writes.

use std::fs;
use std::panic::catch_unwind;

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, StateMachine};
use jraft_sim::{Plan, Sim};

/// Counts bytes, and remembers the last command.
#[derive(Default)]
struct ByteCounter {
    length: u64,
    last: Vec<u8>,
    /// Enables a deliberate bug: loading a snapshot does not restore the last command.
    loses_last_command: bool,
}

impl StateMachine for ByteCounter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.length += entry.data().len() as u64;
            let previous = std::mem::replace(&mut self.last, entry.data().to_vec());
            entry.reply(bytes::Bytes::from(previous));
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let (length, last) = (self.length, self.last.clone());
        Some(SaveSnapshot::new(move |files| {
            files.write("length", &length.to_le_bytes())?;
            Ok(files.write("last", &last)?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let length = snapshot.read("length")?.try_into().map_err(|_| ApplyError::new("length"))?;
        self.length = u64::from_le_bytes(length);
        self.last = if self.loses_last_command { Vec::new() } else { snapshot.read("last")? };
        Ok(())
    }
}

fn counter_sim(loses_last_command: bool) -> Sim<ByteCounter> {
    let init = move || ByteCounter { loses_last_command, ..ByteCounter::default() };
    Sim::machine(init, |rng| format!("command {}", rng.below(1000)).into_bytes())
        .always("the length includes the last command", |counter| {
            counter.length >= counter.last.len() as u64
        })
        .seeds(1..4)
}

fn correct_counter_sim() -> Sim<ByteCounter> {
    counter_sim(/* loses_last_command */ false)
}

fn buggy_counter_sim() -> Sim<ByteCounter> {
    counter_sim(/* loses_last_command */ true)
}

#[test]
fn correct_state_machine_passes() {
    correct_counter_sim().run();
}

#[test]
#[ignore = "takes several seconds"]
fn failure_writes_replayable_plan_and_html() {
    let failure_message = |sim: Sim<ByteCounter>| {
        let panic = catch_unwind(std::panic::AssertUnwindSafe(|| sim.run())).unwrap_err();
        *panic.downcast::<String>().unwrap()
    };
    // A plan describes one run, including its faults. Seed 23 keeps the test fast, because its
    // failing plan takes few runs to minimize.
    let message = failure_message(buggy_counter_sim().seeds(23..24));
    assert!(message.starts_with("state divergence: "), "{message}");
    let read_report = |extension: &str| {
        let name = format!("failure_writes_replayable_plan_and_html.{extension}");
        let path = message.split_whitespace().find(|word| word.ends_with(&name)).unwrap();
        fs::read_to_string(path.trim_start_matches("JRAFT_SIM_PLAN=")).unwrap()
    };
    assert!(read_report("html").contains("state divergence: "));
    let plan: Plan = read_report("plan").parse().unwrap();
    assert_eq!(plan.to_string(), read_report("plan"));
    let replayed_message = failure_message(buggy_counter_sim().plan(plan.clone()));
    assert_eq!(replayed_message.lines().next(), message.lines().next());
    correct_counter_sim().plan(plan).run();
}

#[test]
#[ignore = "takes several seconds"]
fn sets_options_by_name() {
    correct_counter_sim().seeds(1..2).option("raft.max_entries_size", 3).run();
    let run_with_typo = || correct_counter_sim().seeds(1..2).option("raft.apply_bunch", 3).run();
    let panic = catch_unwind(run_with_typo).unwrap_err();
    let message = panic.downcast::<String>().unwrap();
    assert!(message.contains("apply_bunch"), "{message}");
}
