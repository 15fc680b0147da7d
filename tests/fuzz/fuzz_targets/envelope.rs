//! Fuzzes the decoders used by proposal forwarding and remote clients: those for envelopes (the
//! headers of commands), requests, responses and the deduplication tables.
//!
//! These types are private, so the checks are in `jraft-core/src/command/fuzz.rs` and
//! `jraft-core/src/client/fuzz.rs`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    jraft_core::fuzz_forwarding(input);
    jraft_core::fuzz_client(input);
});
