//! A guide to building and operating a service with this library, with an example on each page.
//!
//! 1. [`first_node`]: a durable three-node HTTP service
//! 2. [`commands`]: command outcomes, retries and idempotent requests
//! 3. [`state`]: the rules for `apply`
//! 4. [`time`]: locks, leases and other state that expires
//! 5. [`reading`]: read consistency levels, and waiting for changes
//! 6. [`effects`]: side effects that only the leader performs
//! 7. [`snapshots`]: snapshots, log compaction and disk space
//! 8. [`members`]: membership changes and election priorities
//! 9. [`upgrades`]: adding fields and commands
//! 10. [`testing`]: simulation testing with fault injection
//! 11. [`operating`]: metrics, health checks, TLS and logging
//! 12. [`options`]: setting options
//! 13. [`threads`]: the threading model, blocking and cancellation
//! 14. [`extending`]: custom requests, storage and transports
//! 15. [`from_sofajraft`]: the Rust equivalents of SOFAJRaft's API
//! 16. [`guarantees`]: each guarantee, its assumptions, and the tests that check it

macro_rules! pages {
    ($($name:ident)*) => {
        $(#[doc = include_str!(concat!("guide/", stringify!($name), ".md"))]
        pub mod $name {})*
    };
}

pages! {
    first_node commands state time reading effects snapshots members upgrades testing
    operating options threads extending from_sofajraft guarantees
}
