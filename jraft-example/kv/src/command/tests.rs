//! Checks that no arguments make the parser panic.

use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::resp::Protocol;

/// The options and subcommands of all commands, and numbers at the bounds of their types.
const WORDS: &str = "nx xx gt lt get ifeq ex px exat pxat keepttl persist match count type string \
    auth setname getname setinfo id info keyslot slots load exists flush sync * 0 1 2 3 -1 1.5 inf nan 1e999 \
    9223372036854775807 -9223372036854775808 9223372036854775 18446744073709551615";

fn argument() -> impl Strategy<Value = Bytes> {
    let words: Vec<Bytes> = WORDS.split(' ').map(Bytes::from).collect();
    prop_oneof![4 => select(words), 1 => vec(any::<u8>(), 0..80).prop_map(Bytes::from)]
}

proptest! {
    #[test]
    fn no_command_panics_on_any_arguments(
        arguments in vec(argument(), 0..7),
        now_ms in prop_oneof![Just(1 << 40), any::<i64>()],
    ) {
        for name in COMMANDS.iter().map(|spec| spec.name).chain(["unknown"]) {
            for len in 0..=arguments.len() {
                let request = [&[name.into()], &arguments[..len]].concat();
                if let Err(error) = parse(request, now_ms) {
                    let mut line = BytesMut::new();
                    error.encode(Protocol::Resp2, &mut line);
                    prop_assert_eq!(line[0], b'-');
                    prop_assert_eq!(line.iter().position(|it| *it == b'\n'), Some(line.len() - 1));
                }
            }
        }
    }
}
