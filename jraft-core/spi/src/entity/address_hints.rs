//! Hints for common mistakes in addresses.

use std::net::Ipv6Addr;

use super::ParseError;

/// Returns a hint with the corrected address, if `text` has a URL scheme or an unbracketed IPv6
/// host.
pub(crate) fn address_hint(text: &str) -> Option<String> {
    // The hint echoes the input, so skip input that is too long or unsafe to print.
    if text.len() > ParseError::MAX_TEXT_CHARS || text.contains(char::is_control) {
        return None;
    }
    if let Some((scheme, rest)) = text.split_once("://") {
        let address = rest.trim_end_matches('/');
        return Some(format!("omit {scheme}:// and write {address}"));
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
    fn suggests_corrections_for_common_mistakes() {
        for (text, hint) in [
            ("::1:8081", "an IPv6 address needs brackets: [::1]:8081"),
            ("2001:db8::1:8081", "an IPv6 address needs brackets: [2001:db8::1]:8081"),
            ("fe80::1", "an IPv6 address needs brackets and a port, as in [fe80::1]:8081"),
            ("http://a:8081/", "omit http:// and write a:8081"),
        ] {
            assert_eq!(address_hint(text).as_deref(), Some(hint));
        }
        for text in ["a", "a:x", "http://a\n:1", &"x://".repeat(99)] {
            assert_eq!(address_hint(text), None);
        }
    }
}
