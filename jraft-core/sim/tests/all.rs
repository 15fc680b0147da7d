//! Tests of the public API. They share one binary, so that they link once and run in parallel.

mod bugs;
mod clients;
mod groups;
mod machines;
mod on_disk;
