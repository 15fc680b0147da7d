//! Concurrency tests of a node.

mod threads;
