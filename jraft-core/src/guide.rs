//! A guide to building and operating a service with this library, with an example on each page.
//!
//! 1. [`first_node`]: a durable three-node HTTP service
//! 2. [`commands`]: command outcomes, order, backpressure and idempotent requests
//! 3. [`state`]: the rules for `apply`
//! 4. [`time`]: locks, leases and other state that expires
//! 5. [`reading`]: read consistency levels, and waiting for changes
//! 6. [`clients`]: calling a group from a program that is not a member
//! 7. [`effects`]: side effects that only the leader performs
//! 8. [`snapshots`]: snapshots, log compaction and disk space
//! 9. [`on_disk`]: keeping the state in a database
//! 10. [`members`]: membership changes and election priorities
//! 11. [`upgrades`]: adding fields and commands
//! 12. [`testing`]: simulation testing with fault injection
//! 13. [`operating`]: metrics, health checks, TLS and logging
//! 14. [`options`]: setting options
//! 15. [`threads`]: the threading model, blocking and cancellation
//! 16. [`async_code`]: async databases, spawned tasks and `anyhow`
//! 17. [`groups`]: many groups in one process
//! 18. [`resources`]: the limits on disk, memory, transfers, threads and file descriptors
//! 19. [`recovery`]: what a member does when it has lost data
//! 20. [`extending`]: custom requests, storage and transports
//! 21. [`from_sofajraft`]: the Rust equivalents of SOFAJRaft's API
//! 22. [`guarantees`]: each guarantee and its assumptions
//! 23. [`glossary`]: the terms beyond those of the Raft paper

macro_rules! pages {
    ($($name:ident)*) => {
        $(#[doc = include_str!(concat!("guide/", stringify!($name), ".md"))]
        pub mod $name {})*
    };
}

pages! {
    first_node commands state time reading clients effects snapshots on_disk members
    upgrades testing operating options threads async_code groups resources recovery extending
    from_sofajraft guarantees glossary
}
