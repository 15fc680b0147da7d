//! Runs rolling upgrades that follow the book, and others that deviate from it.

use std::collections::BTreeMap;

use jraft_core::ApplyContext;
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Default, Serialize, Deserialize)]
struct OldAccount {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add { amount: i64 },
}

impl App for OldAccount {
    type Command = OldCommand;
    type Reply = i64;

    fn apply(&mut self, OldCommand::Add { amount }: OldCommand) -> i64 {
        self.balance += amount;
        self.balance
    }
}

fn random_amount(rng: &mut SimRng) -> i64 {
    rng.below(20) as i64 - 12
}

fn old_command(rng: &mut SimRng) -> OldCommand {
    OldCommand::Add { amount: random_amount(rng) }
}

/// Version 2 from the book, unless `MISTAKE` selects a deviation.
#[derive(Default, Serialize, Deserialize)]
struct Account<const MISTAKE: u8> {
    balance: i64,
    #[serde(default, skip_serializing_if = "is_omitted::<MISTAKE>")]
    points: u64,
    #[serde(skip)]
    version: u32,
}

const NO_MISTAKE: u8 = 0;
/// Adds the field `points` without raising `VERSION`.
const SAME_VERSION: u8 = 1;
/// Encodes `points` in the state even if it is 0.
const ENCODES_DEFAULT: u8 = 2;
/// Awards a point for every old command, without waiting for version 2.
const COUNTS_EARLY: u8 = 3;
/// Limits the balance without waiting for version 2.
const LIMITS_EARLY: u8 = 4;

const fn is_omitted<const MISTAKE: u8>(points: &u64) -> bool {
    *points == 0 && MISTAKE != ENCODES_DEFAULT
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add {
        amount: i64,
        #[serde(default, skip_serializing_if = "is_omitted::<NO_MISTAKE>")]
        points: u64,
    },
    Reset,
}

impl<const MISTAKE: u8> App for Account<MISTAKE> {
    type Command = Command;
    type Reply = i64;
    const VERSION: u32 = if MISTAKE == SAME_VERSION { 1 } else { 2 };

    fn required_version(command: &Command) -> u32 {
        match command {
            Command::Add { points: 0, .. } => 1,
            Command::Add { .. } | Command::Reset => Self::VERSION,
        }
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.version = context.version;
    }

    fn apply(&mut self, command: Command) -> i64 {
        match command {
            Command::Add { amount, points } => {
                self.balance += amount;
                self.points += points + u64::from(MISTAKE == COUNTS_EARLY);
                if self.version >= 2 || MISTAKE == LIMITS_EARLY {
                    self.balance = self.balance.max(0);
                }
            }
            Command::Reset => self.balance = 0,
        }
        self.balance
    }
}

fn add_command(rng: &mut SimRng) -> Command {
    Command::Add { amount: random_amount(rng), points: rng.choose(&[0, 0, 7]) }
}

fn any_command(rng: &mut SimRng) -> Command {
    if rng.chance(100) { Command::Reset } else { add_command(rng) }
}

fn upgrade<const MISTAKE: u8>(command: fn(&mut SimRng) -> Command) -> Sim<Account<MISTAKE>> {
    Sim::upgrade(OldAccount::default, old_command, Account::default, command)
}

/// Runs the default seeds until one fails, and returns the violation without minimizing its plan.
fn first_violation<S>(sim: Sim<S>) -> String {
    let spec = Arc::new((sim.build)(sim.invariants));
    let run = |seed| run_plans(&spec, &[generate_plan(&spec, seed)], false).remove(0).violation;
    sim.seeds.into_iter().find_map(run).expect("the simulation must fail")
}

#[test]
fn upgrade_that_follows_guide_passes() {
    upgrade::<NO_MISTAKE>(any_command).seeds(1..4).run();
}

#[test]
fn upgrade_reaches_new_commands() {
    let sim = upgrade::<NO_MISTAKE>(any_command).always("no points", |account| account.points == 0);
    let violation = first_violation(sim);
    assert!(violation.starts_with("no points: "), "{violation}");
}

#[test]
fn detects_new_field_without_new_version() {
    let violation = first_violation(upgrade::<SAME_VERSION>(add_command));
    assert!(violation.contains("unknown field `points`"), "{violation}");
}

#[test]
fn detects_new_field_next_to_flattened_field() {
    /// Serde ignores unknown fields next to a flattened field.
    #[derive(Serialize, Deserialize)]
    enum LenientCommand {
        Add {
            #[serde(flatten)]
            fields: Amount,
        },
    }

    #[derive(Serialize, Deserialize)]
    struct Amount {
        amount: i64,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct LenientAccount {
        #[serde(flatten)]
        account: OldAccount,
    }

    impl App for LenientAccount {
        type Command = LenientCommand;
        type Reply = i64;

        fn apply(&mut self, LenientCommand::Add { fields }: LenientCommand) -> i64 {
            self.account.apply(OldCommand::Add { amount: fields.amount })
        }
    }

    let old_command =
        |rng: &mut SimRng| LenientCommand::Add { fields: Amount { amount: random_amount(rng) } };
    let new_account = Account::<SAME_VERSION>::default;
    let violation = first_violation(Sim::upgrade(
        LenientAccount::default,
        old_command,
        new_account,
        add_command,
    ));
    assert!(violation.contains("`points`"), "{violation}");
}

#[test]
fn detects_snapshot_that_old_version_cannot_load() {
    let violation = first_violation(upgrade::<ENCODES_DEFAULT>(any_command));
    assert!(violation.contains("cannot load the snapshot"), "{violation}");
    assert!(violation.contains("unknown field `points`"), "{violation}");
}

#[test]
fn detects_new_field_that_changes_too_early() {
    let violation = first_violation(upgrade::<COUNTS_EARLY>(any_command));
    assert!(violation.starts_with("state divergence: "), "{violation}");
}

#[test]
fn detects_behavior_that_changes_too_early() {
    let violation = first_violation(upgrade::<LIMITS_EARLY>(any_command));
    assert!(violation.starts_with("reply divergence: "), "{violation}");
}

#[test]
fn allows_new_field_in_reply() {
    #[derive(Default, Serialize, Deserialize)]
    struct Tally<const HAS_TOTAL: bool>(BTreeMap<u64, u64>);

    #[derive(Serialize, Deserialize)]
    struct OldReply {
        count: u64,
    }

    #[derive(Serialize, Deserialize)]
    struct Reply {
        count: u64,
        #[serde(default)]
        total: u64,
    }

    impl App for Tally<false> {
        type Command = u64;
        type Reply = OldReply;

        fn apply(&mut self, key: u64) -> OldReply {
            OldReply { count: *self.0.entry(key).and_modify(|count| *count += 1).or_insert(1) }
        }
    }

    impl App for Tally<true> {
        type Command = u64;
        type Reply = Reply;

        fn apply(&mut self, key: u64) -> Reply {
            let count = *self.0.entry(key).and_modify(|count| *count += 1).or_insert(1);
            Reply { count, total: self.0.values().sum() }
        }
    }

    let key = |rng: &mut SimRng| rng.below(3);
    Sim::upgrade(Tally::<false>::default, key, Tally::<true>::default, key).seeds(1..2).run();
}
