//! A `StateMachine` in the simulator, and what is left of a failure.

use std::fs;
use std::panic::catch_unwind;

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, ForwardingStateMachine, StateMachine};
use jraft_sim::{Plan, Sim};

/// Counts bytes, and remembers the last command.
#[derive(Default)]
struct Tape {
    length: u64,
    last: Vec<u8>,
    /// Whether a snapshot brings the last command back.
    forgets: bool,
}

impl StateMachine for Tape {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.length += entry.data().len() as u64;
            let before = std::mem::replace(&mut self.last, entry.data().to_vec());
            entry.reply(bytes::Bytes::from(before));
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
        self.last = if self.forgets { Vec::new() } else { snapshot.read("last")? };
        Ok(())
    }
}

impl ForwardingStateMachine for Tape {}

fn tape(forgets: bool) -> Sim<Tape> {
    let fresh = move || Tape { forgets, ..Tape::default() };
    Sim::machine(fresh, |rng| format!("command {}", rng.below(1000)).into_bytes())
        .always("the tape is as long as its end", |tape| tape.length >= tape.last.len() as u64)
        .seeds(1..4)
}

#[test]
fn a_healthy_state_machine_passes() {
    tape(false).run();
}

#[test]
fn a_failure_leaves_a_plan_that_repeats_it_and_a_page() {
    let fails = |sim: Sim<Tape>| {
        let panic = catch_unwind(std::panic::AssertUnwindSafe(|| sim.run())).unwrap_err();
        *panic.downcast::<String>().unwrap()
    };
    // It is made small in few runs.
    let said = fails(tape(true).seeds(23..24));
    assert!(said.starts_with("state divergence: "), "{said}");
    let file = |end: &str| {
        let name = format!("a_failure_leaves_a_plan_that_repeats_it_and_a_page.{end}");
        let path = said.split_whitespace().find(|word| word.ends_with(&name)).unwrap();
        fs::read_to_string(path.trim_start_matches("JRAFT_SIM_PLAN=")).unwrap()
    };
    assert!(file("html").contains("state divergence: "));
    let plan: Plan = file("plan").parse().unwrap();
    assert_eq!(plan.to_string(), file("plan"));
    let again = fails(tape(true).plan(plan.clone()));
    assert_eq!(again.lines().next(), said.lines().next());
    tape(false).plan(plan).run();
}

#[test]
#[ignore = "takes some seconds"]
fn options_are_set_by_name_and_belong_to_the_plan() {
    tape(false).seeds(1..2).option("raft.apply_batch", 3).run();
    let wrong = || tape(false).seeds(1..2).option("raft.apply_bunch", 3).run();
    let panic = catch_unwind(wrong).unwrap_err();
    let said = panic.downcast::<String>().unwrap();
    assert!(said.contains("apply_bunch"), "{said}");
}
