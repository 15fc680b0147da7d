//! Fuzzes the decoders used by proposal forwarding: those for envelopes (the headers of commands),
//! forwarded requests and the deduplication table.
//!
//! These types are private, so the checks are in `jraft-core/src/forwarding/fuzz.rs`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| jraft_core::fuzz_forwarding(input));
