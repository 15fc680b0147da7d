//! Scenarios of pure decisions: `NodeState`s with a network, disks and a clock that only the test moves (`kit`), and a
//! search over random schedules (`random`, with `JRAFT_DECISION_SEEDS` for more of them). After every step `truth` asks
//! for the invariants I-1 to I-10, I-12 and I-13 of the group.

mod responses;
mod messages;
mod cluster_version;
mod disk;
mod early_campaign;
mod elections;
mod outcomes;
mod follower;
mod full_disk;
mod halted;
mod forced_configuration;
mod log_install;
mod leader;
mod leases;
mod membership;
mod net;
mod priorities;
mod deferred;
mod random;
mod reads;
mod reconfiguration;
mod data_loss;
mod replication;
mod health;
mod roles;
mod stalls;
mod snapshots;
mod state;
mod support;
mod time;
mod transfer;
mod invariants;
mod votes;
