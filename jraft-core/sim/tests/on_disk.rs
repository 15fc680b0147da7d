//! Tests of `Sim::on_disk`, which simulates a state machine that keeps its state in a file.

#[path = "../src/simulation/on_disk_example.rs"]
mod total;

use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, Position, StateMachine, SyncState};
use jraft_sim::{Sim, SimFile, SimRng};

use self::total::Total;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// The position is stored by a second write, to another sector.
    SeparatePosition,
    NoSync,
}

/// The offset of the position with [`Bug::SeparatePosition`].
const SECOND_SECTOR: u64 = 512;

struct BuggyTotal {
    total: Total,
    file: SimFile,
    bug: Bug,
}

impl StateMachine for BuggyTotal {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        let (correct, mut bytes) = (self.total.on_open()?, [0; 32]);
        if self.bug == Bug::SeparatePosition && self.file.read(SECOND_SECTOR, &mut bytes).is_ok() {
            return Position::from_bytes(&bytes).map(Some);
        }
        Ok(correct)
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.total.on_apply(entries)?;
        Ok(self.file.write(SECOND_SECTOR, &entries.position().to_bytes())?)
    }

    fn on_sync(&mut self) -> SyncState {
        match self.bug {
            Bug::NoSync => SyncState::new(|| Ok(())),
            _ => self.total.on_sync(),
        }
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.total.on_snapshot_save()
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.total.on_snapshot_load(snapshot)?;
        Ok(self.file.write(SECOND_SECTOR, &snapshot.position().to_bytes())?)
    }
}

fn command(rng: &mut SimRng) -> Vec<u8> {
    vec![rng.within(1, 9) as u8]
}

fn failure_message<M>(sim: Sim<M>) -> String {
    *catch_unwind(AssertUnwindSafe(|| sim.run())).unwrap_err().downcast().unwrap()
}

/// Returns the first line of the failure that the default seeds find.
fn violation(bug: Bug) -> String {
    let open = move |file: SimFile| BuggyTotal { total: Total::new(file.clone()), file, bug };
    failure_message(Sim::on_disk(open, command)).lines().next().unwrap().to_owned()
}

#[test]
fn correct_state_machine_passes() {
    Sim::on_disk(Total::new, command).seeds(1..5).run();
}

#[test]
#[ignore = "takes several seconds"]
fn detects_position_outside_transaction() {
    let violation = violation(Bug::SeparatePosition);
    assert!(violation.starts_with("state divergence: "), "{violation}");
    assert!(violation.contains("its position atomically"), "{violation}");
}

#[test]
#[ignore = "takes several seconds"]
fn detects_sync_without_effect() {
    let violation = violation(Bug::NoSync);
    assert!(violation.starts_with("lost transactions: "), "{violation}");
}

#[test]
fn rejects_plan_for_state_in_memory() {
    let plan = "forwarding".parse().unwrap();
    let message = failure_message(Sim::on_disk(Total::new, command).plan(plan));
    assert!(message.contains("`on-disk`"), "{message}");
}
