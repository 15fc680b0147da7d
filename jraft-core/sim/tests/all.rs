//! Tests of the public API, in one binary to save link time and run them in parallel.

mod bugs;
mod clients;
mod machines;
