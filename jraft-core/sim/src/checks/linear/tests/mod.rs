//! Tests of the linearizability checker: against brute force on short histories, and on long
//! histories with known verdicts.

mod cross_check;
mod examples;
mod long;
mod memoization;
mod support;
