//! The `sim causes` command. It forces leader changes with known faults, and counts how often the
//! library's diagnosis names the right cause.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;

use crate::args::CausesArgs;
use crate::depose::{CauseResult, Fault, run_seed};

/// The results for one kind of fault.
#[derive(Default)]
struct Counts {
    correct: u64,
    incorrect: u64,
    /// Runs in which the cause was reported as unknown.
    unknown: u64,
    /// Runs in which the leader did not change.
    unchanged: u64,
}

/// Prints each incorrect diagnosis and a summary table. Returns whether any was incorrect.
pub(crate) fn run(args: &CausesArgs, threads: usize) -> Result<bool, String> {
    let next = AtomicU64::new(args.seeds.first);
    let (sender, results) = channel();
    let mut results_by_seed = std::thread::scope(|scope| {
        for _ in 0..threads {
            let (sender, next) = (sender.clone(), &next);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= args.seeds.end || sender.send((seed, run_seed(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        results.iter().collect::<Vec<_>>()
    });
    results_by_seed.sort_by_key(|(seed, _)| *seed);
    let mut counts = BTreeMap::<Fault, Counts>::new();
    for (seed, result) in results_by_seed {
        let result = result.map_err(|reason| format!("seed {seed}: {reason}"))?;
        let count = counts.entry(result.fault).or_default();
        match () {
            () if result.is_misdiagnosed() => count.incorrect += 1,
            () if result.is_unknown() => count.unknown += 1,
            () if result.reported.is_none() => count.unchanged += 1,
            () => count.correct += 1,
        }
        if args.all || result.is_misdiagnosed() {
            print_result(seed, &result);
        }
    }
    Ok(print_table(&counts))
}

fn print_result(seed: u64, result: &CauseResult) {
    // Why the group had no leader during the fault: the expected cause and the reported cause.
    // `None` means that the group had a leader.
    let [expected, reported] = result.no_leader_causes;
    if reported != expected {
        outln!(
            "seed {seed}, {:?}: no leader: reported {reported:?}, expected {expected:?}",
            result.fault
        );
    }
    let Some(diagnosis) = &result.reported else { return };
    outln!("seed {seed}, {:?}: {}: {}", result.fault, diagnosis.code, diagnosis.text);
    // The evidence for the diagnosis: each event's time, the member that recorded it, and its text.
    for fact in &diagnosis.facts {
        outln!("  {} {} {}", fact.at, fact.by, fact.text);
    }
}

/// Prints the summary table. Returns whether any diagnosis was incorrect.
fn print_table(counts: &BTreeMap<Fault, Counts>) -> bool {
    outln!(
        "{:<12} {:>7} {:>9} {:>7} {:>9}",
        "fault",
        "correct",
        "incorrect",
        "unknown",
        "unchanged"
    );
    let mut total = Counts::default();
    for (fault, count) in counts {
        let name = format!("{fault:?}");
        let Counts { correct, incorrect, unknown, unchanged } = count;
        outln!("{name:<12} {correct:>7} {incorrect:>9} {unknown:>7} {unchanged:>9}");
        total.correct += correct;
        total.incorrect += incorrect;
        total.unknown += unknown;
        total.unchanged += unchanged;
    }
    let Counts { correct, incorrect, unknown, unchanged } = total;
    outln!("{:<12} {correct:>7} {incorrect:>9} {unknown:>7} {unchanged:>9}", "total");
    incorrect > 0
}
