//! The client's checks in the `envelope` fuzz target in `tests/fuzz`. They are in this crate
//! because they use its private types.

use bytes::Bytes;
use jraft_spi::Endpoint;

use super::protocol::{decode_request, decode_response, encode_request, encode_response};
use super::route::Route;

/// Decodes `input` as the request of a client, and as the response to up to three calls.
///
/// # Panics
///
/// Panics if a decoded value does not survive a round trip through its encoder.
pub fn fuzz_client(input: &[u8]) {
    if let Ok((header, calls)) = decode_request(input) {
        assert_eq!(encode_request(header, calls.into_iter()), input);
    }

    let body = Bytes::copy_from_slice(input);
    let seed = Endpoint::new("a", 1);
    for calls in 0..=3 {
        let Ok(response) = decode_response(&body, calls, /* has_parts */ true) else { continue };
        // The results may differ, because the encoder truncates error messages.
        let encoded = encode_response(&response);
        let decoded = decode_response(&encoded.into(), calls, /* has_parts */ true);
        assert_eq!(decoded.ok().map(|decoded| decoded.info).as_ref(), Some(&response.info));
        // The route parses the addresses.
        let mut route = Route::new(vec![seed.clone()], /* has_discovery */ true);
        route.on_response(&seed, response.info, /* local_member */ None);
        assert!(route.on_failure(&seed));
    }
}
