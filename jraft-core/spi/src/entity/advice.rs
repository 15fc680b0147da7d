//! What is wrong with an address that a person has written, and how it is written instead.

use std::net::Ipv6Addr;

use super::ParseError;

/// The right form, for the usual mistakes.
pub(crate) fn advice(text: &str) -> Option<String> {
    // Only what is shown as a whole is repeated.
    if text.len() > ParseError::MAX_TEXT_CHARS || text.contains(char::is_control) {
        return None;
    }
    if let Some((scheme, rest)) = text.split_once("://") {
        let address = rest.trim_end_matches('/');
        return Some(format!("without {scheme}://, that is {address}"));
    }
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    match text.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) && port.parse::<u16>().is_ok() => {
            Some(format!("an IPv6 address needs brackets: [{host}]:{port}"))
        }
        _ if is_ipv6(text) => {
            Some(format!("an IPv6 address needs brackets and a port, as in [{text}]:8081"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_mistakes_are_answered_with_the_right_form() {
        for (text, right) in [
            ("::1:8081", "an IPv6 address needs brackets: [::1]:8081"),
            ("2001:db8::1:8081", "an IPv6 address needs brackets: [2001:db8::1]:8081"),
            ("fe80::1", "an IPv6 address needs brackets and a port, as in [fe80::1]:8081"),
            ("http://a:8081/", "without http://, that is a:8081"),
        ] {
            assert_eq!(advice(text).as_deref(), Some(right));
        }
        for text in ["a", "a:x", "http://a\n:1", &"x://".repeat(99)] {
            assert_eq!(advice(text), None);
        }
    }
}
