//! The glob patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-z]`, `[^a]` and `\` to escape.

/// Returns whether `pattern` matches all of `key`, in at most `pattern.len() * key.len()` steps.
pub(super) fn matches(mut pattern: &[u8], mut key: &[u8]) -> bool {
    // Only the last `*` is ever retried: it can absorb whatever an earlier one could. This holds
    // the pattern after it, and the part of the key that it has not absorbed.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', after_star @ ..] = pattern {
            pattern = after_star;
            retry = Some((after_star, key));
            continue;
        }
        let [byte, rest_of_key @ ..] = key else { return pattern.is_empty() };
        if let Some(rest_of_pattern) = match_byte(pattern, *byte) {
            pattern = rest_of_pattern;
            key = rest_of_key;
        } else if let Some((after_star, [_, unabsorbed @ ..])) = retry {
            pattern = after_star;
            key = unabsorbed;
            retry = Some((after_star, unabsorbed));
        } else {
            return false;
        }
    }
}

/// Returns the rest of `pattern` if its first element matches `byte`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (contains, rest) = class_contains(class, byte);
            (!contains, rest)
        }
        [b'[', class @ ..] => class_contains(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    is_match.then_some(rest)
}

/// Returns whether a class contains `byte`, and the pattern after its `]`.
fn class_contains(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut contains = false;
    loop {
        let (first, last, rest) = match class {
            [] => return (contains, class),
            [b']', rest @ ..] => return (contains, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [first, b'-', last, rest @ ..] => (first, last, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        contains |= (first.min(last)..=first.max(last)).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn matches_like_redis() {
        for (pattern, matching, other) in [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "hllllo", "hllo!"),
            ("*a*b", "aabab", "aaba"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[c-a]llo", "hbllo", "hdllo"),
            (r"a\*[\]]", "a*]", "ab]"),
            ("", "", "a"),
        ] {
            assert!(matches(pattern.as_bytes(), matching.as_bytes()), "{pattern} {matching}");
            assert!(!matches(pattern.as_bytes(), other.as_bytes()), "{pattern} {other}");
        }
    }
}
