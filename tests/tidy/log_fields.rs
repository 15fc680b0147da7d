//! Checks that log field names are stable, because operators and tools depend on them.

use std::collections::BTreeSet;

use super::source::{Source, words};
use super::{assert_finds, repository};

/// All fields that the library logs. Record any rename or removal in the changelog.
const FIELDS: &str = "address addresses blocked_in bytes cause detail dir end entries error file \
    from group groups kind moved_to name node offset panic policy reason segment segments \
    suppressed task thread to";

/// Returns the field names used in slog macro calls.
fn logged_fields(files: &[Source]) -> Vec<String> {
    let packages = ["jraft-core/src/", "jraft-rpc/src/", "jraft-storage/src/"];
    let is_library_code =
        |file: &&Source| packages.iter().any(|dir| file.path.starts_with(dir)) && !file.is_test();
    let mut field_names = BTreeSet::new();
    for file in files.iter().filter(is_library_code) {
        let code = file.non_test_code();
        for (offset, word) in words(code) {
            let is_macro = ["o", "debug", "info", "warn", "error", "crit"].contains(&word);
            let call = &code[offset + word.len()..];
            if is_macro && call.starts_with("!(") {
                // String literals are blanked out in `code`, so read the call from the original
                // text. Byte offsets are the same in both.
                let call = &file.text[offset..offset + word.len() + end_of_call(call)];
                let names = call.match_indices("\" =>").map(|(end, _)| call[..end].rsplit('"'));
                field_names.extend(names.filter_map(|mut name| name.next()).map(str::to_owned));
            }
        }
    }
    field_names.into_iter().collect()
}

/// Returns the byte offset of the parenthesis that closes the first one in `call`.
fn end_of_call(call: &str) -> usize {
    let mut depth = 0;
    let is_closing = |byte: u8| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        depth == 0 && byte == b')'
    };
    call.bytes().position(is_closing).unwrap_or(call.len())
}

#[test]
fn log_field_names_are_stable() {
    assert_eq!(
        logged_fields(repository()).join(" "),
        FIELDS,
        "update FIELDS to match the logged fields"
    );
    // Test the check itself: of these string literals, only "b" and "c" are log fields.
    let lines = "fn f() {\n info!(log, \"(a => {}\", g(1); \"b\" => 2, \"c\" => %d);\n match e { \"f\" => 3 }\n}\n";
    assert_finds(/* expected count */ 2, "jraft-core/src/x.rs", lines, logged_fields);
}
