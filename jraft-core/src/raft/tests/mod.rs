//! Scenarios of pure decisions: `NodeState`s with a network, disks and a clock that only the test moves (`kit`), and a
//! search over random schedules (`random`, with `JRAFT_DECISION_SEEDS` for more of them). After every step `truth` asks
//! for the invariants I-1 to I-10, I-12 and I-13 of the group.

mod answers;
mod asks;
mod common;
mod disk;
mod early;
mod elections;
mod endings;
mod following;
mod full_disk;
mod halted;
mod histories;
mod installing;
mod leading;
mod leases;
mod members;
mod net;
mod priorities;
mod promises;
mod random;
mod reads;
mod reconfiguration;
mod replaced_members;
mod replication;
mod reports;
mod roles;
mod slow;
mod snapshots;
mod state;
mod support;
mod time;
mod transfer;
mod truth;
mod votes;
