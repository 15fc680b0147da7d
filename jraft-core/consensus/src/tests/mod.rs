//! Deterministic tests of the Raft state, without tasks or I/O.
//!
//! The `support` module runs a group of `NodeState`s with a network, disks and a clock that the
//! test controls. After every step, the `invariants` module checks the safety invariants
//! (`election_safety`, `append_only` and so on). The `random` module runs random event schedules;
//! set `JRAFT_RANDOM_SCHEDULES` to change how many.

mod batches;
mod change_guards;
mod common_version;
mod convergence;
mod corrupt_database;
mod data_loss;
mod deferred;
mod directories;
mod disk;
mod diverged_state;
mod early_campaign;
mod effects;
mod election_guards;
mod elections;
mod follower;
mod forced_configuration;
mod full_disk;
mod group_time;
mod halted;
mod handovers;
mod health;
mod histories;
mod invariants;
mod joining;
mod late_responses;
mod leader;
mod leases;
mod log_install;
mod lone_founder;
mod lost_data;
mod membership;
mod messages;
mod net;
mod outcomes;
mod own_group;
mod priorities;
mod random;
mod reads;
mod reconfiguration;
mod recovery_guards;
mod replay;
mod replication;
mod replicator_access;
mod responses;
mod roles;
mod rounds;
mod snapshot_worker;
mod snapshots;
mod stalls;
mod state;
mod support;
mod term_ids;
mod time;
mod transfer;
mod votes;
