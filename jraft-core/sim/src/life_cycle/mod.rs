//! Simulates the life of a group whose members all run one command, with seeds.
//!
//! A plan has fixed addresses, whereas here directories move between hosts. After the `creation` of
//! the group, an `operator` wipes, moves, copies, replaces and removes members, several at a time,
//! and makes `mistakes` in between. Single hosts crash or are cut off meanwhile, and every member
//! proposes numbers throughout. A staging group with the same name shares the network.
//! `world` has the hosts, and `checks` the invariants.

mod checks;
mod creation;
mod mistakes;
mod operator;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use self::creation::Creation;
use self::mistakes::Mistake;
use self::operator::{Action, Operator};

/// What some runs have covered.
#[derive(Debug, Default)]
struct Totals {
    simulated: Duration,
    acknowledged_writes: usize,
    creations: BTreeMap<Creation, usize>,
    actions: BTreeMap<Action, usize>,
    mistakes: BTreeMap<Mistake, usize>,
    forced_configurations: usize,
}

impl Totals {
    fn is_complete(&self) -> bool {
        self.creations.len() == Creation::ALL.len()
            && self.actions.len() == Action::ALL.len()
            && self.mistakes.len() == Mistake::ALL.len()
            && self.forced_configurations > 0
    }
}

/// Runs one seed, and panics on a violation.
fn run(seed: u64, totals: &mut Totals) {
    let mut operator = Operator::new(seed);
    if let Err(violation) = operator.run(totals) {
        let path = crate::failure::report_dir().join("life-cycle.log");
        // The violation must be reported even if the log cannot be written.
        drop(std::fs::create_dir_all(crate::failure::report_dir()));
        drop(std::fs::write(&path, operator.world.site.log()));
        let steps = operator.world.steps.join("\n");
        panic!("seed {seed}: {violation}\n\nSteps:\n{steps}\n\nLog: {}", path.display());
    }
}

/// Runs the seeds of `JRAFT_SIM_SEEDS`, or else seeds from 1 until `time` has been simulated and
/// each case has occurred.
fn run_for(time: Duration) {
    let mut totals = Totals::default();
    if let Some(seeds) = crate::settings::seeds() {
        return seeds.for_each(|seed| run(seed, &mut totals));
    }
    let mut seed = 0;
    while totals.simulated < time || !totals.is_complete() {
        assert!(seed < 100 || totals.is_complete(), "a case does not occur: {totals:?}");
        seed += 1;
        run(seed, &mut totals);
    }
    println!("{seed} seeds: {totals:#?}");
}

#[test]
fn group_survives_changes_of_its_members() {
    run_for(Duration::from_secs(5 * 60));
}

#[test]
#[ignore = "takes minutes"]
fn group_survives_changes_of_its_members_for_ten_hours() {
    run_for(Duration::from_secs(10 * 3600));
}
