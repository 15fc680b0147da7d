//! The Redis serialization protocol (RESP), versions 2 and 3.
//!
//! Requests are the same in both versions. The available crates parse only complete frames, so they
//! can neither enforce a limit before they buffer a request nor parse inline commands.

mod reply;
mod request;

pub use self::reply::{Protocol, Reply};
pub use self::request::{Decoder, ProtocolError};

/// Parses a decimal integer as strictly as Redis: no spaces, no `+`, and no leading zeros.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// Parses a floating-point number. Accepts infinity, but not NaN.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}
