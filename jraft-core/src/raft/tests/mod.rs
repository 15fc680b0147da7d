//! Scenarios of pure decisions: `NodeState`s with a network, disks and a clock that only the test moves (`kit`), and a
//! search over random schedules (`random`, with `JRAFT_DECISION_SEEDS` for more of them). After every step `truth` asks
//! for the invariants I-1 to I-10, I-12 and I-13 of the group.

mod cluster_version;
mod data_loss;
mod deferred;
mod disk;
mod early_campaign;
mod elections;
mod follower;
mod forced_configuration;
mod full_disk;
mod halted;
mod health;
mod invariants;
mod leader;
mod leases;
mod log_install;
mod membership;
mod messages;
mod net;
mod outcomes;
mod priorities;
mod random;
mod reads;
mod reconfiguration;
mod replication;
mod responses;
mod roles;
mod snapshots;
mod stalls;
mod state;
mod support;
mod time;
mod transfer;
mod votes;
