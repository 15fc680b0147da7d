//! Tests of the limits on nesting. The deepest state is tested on the library's own threads, in
//! `app/tests/values.rs`.

use jraft_spi::LogIndex;

use super::super::{MAX_DEPTH, decode, decode_reply, decode_state};
use super::{assert_refused, assert_survives, command_bytes, copies, reply_bytes, samples};

samples! {
    struct Lists(Vec<Self>);
    struct Options(Option<Box<Self>>);
    enum Variants { End, Next(Box<Self>) }
}

/// Returns `depth` lists around an empty one.
fn lists(depth: u16) -> Lists {
    (0..depth).fold(Lists(Vec::new()), |inner, _| Lists(vec![inner]))
}

#[test]
fn commands_and_replies_have_the_same_limit() {
    assert_survives(lists(MAX_DEPTH));
    let [command, reply, state] = copies(&lists(MAX_DEPTH + 1));
    for error in [command.unwrap_err(), reply.unwrap_err()] {
        assert!(error.contains("nested more than 128 levels deep"), "{error}");
    }
    assert!(state.is_ok());
}

#[test]
fn encoding_stops_before_the_stack_overflows() {
    let variants = (0..1_000_000).fold(Variants::End, |inner, _| Variants::Next(Box::new(inner)));
    let value = (lists(u16::MAX), variants);
    let errors = [
        (command_bytes(&value).unwrap_err(), "more than 128 levels"),
        (String::from_utf8_lossy(&reply_bytes(&value.0)).into_owned(), "more than 128 levels"),
        (command_bytes(&value.1).unwrap_err(), "more than 1024 levels"),
    ];
    // Dropping it would recurse too.
    std::mem::forget(value);
    for (error, limit) in errors {
        assert!(error.contains(limit), "{error}");
    }
}

#[test]
fn options_alone_cannot_recurse_without_limit() {
    let options = |depth| (0..depth).fold(Options(None), |inner, _| Options(Some(Box::new(inner))));
    assert_survives(options(255));
    assert_refused(options(256), "more than 255 options");
    // The decoder takes the number for a `Some`, and consumes nothing.
    let command = decode::<Options>(&[1]).unwrap_err().to_string();
    let reply = decode_reply::<Options>(&[1], LogIndex(1)).unwrap_err().to_string();
    assert!(command.contains("more than 1024 levels") && reply.contains("more than 1024 levels"));
}

#[test]
fn stored_state_that_is_too_deep_is_an_error() {
    let decode_both = || {
        let lists = [&[1][..], &[0x91; 100_000], &[0x90]].concat();
        let variants = [&[1][..], &b"\x81\xa4Next".repeat(100_000), b"\xa3End"].concat();
        let lists = decode_state::<Lists>(&lists).unwrap_err().to_string();
        (lists, decode_state::<Variants>(&variants).unwrap_err().to_string())
    };
    let thread = std::thread::Builder::new().stack_size(64 << 20).spawn(decode_both);
    let (lists, variants) = thread.unwrap().join().unwrap();
    assert!(lists.contains("more than 1023 levels"), "{lists}");
    assert!(variants.contains("more than 8184 levels"), "{variants}");
}
