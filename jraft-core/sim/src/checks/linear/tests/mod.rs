//! Tests of the linearizability checker: against brute force on short histories, and on long
//! histories with known verdicts.

mod agree;
mod dial;
mod examples;
mod long;
mod support;
