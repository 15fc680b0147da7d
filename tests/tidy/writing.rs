//! Checks two rules from the "Writing" section of CONTRIBUTING.md: terminology and comment width.

use std::collections::BTreeMap;

use super::source::Source;
use super::{assert_clean, assert_finds, repository};

const MAX_COMMENT_COLUMNS: usize = 100;

/// Maps each banned word to the standard term that replaces it.
fn banned_words() -> BTreeMap<&'static str, &'static str> {
    let rows = include_str!("banned-words.txt").lines().filter(|line| !line.starts_with('#'));
    rows.map(|row| row.split_once(": ").expect("each row must have the form `WORDS: TERM`"))
        .flat_map(|(words, term)| words.split(' ').map(move |word| (word, term)))
        .collect()
}

/// Splits prose and identifiers, in snake or camel case, into lowercase words. Skips URLs.
fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let tokens = text.split_whitespace().map(|token| token.split("://").next().unwrap_or(token));
    for mut letters in tokens.flat_map(|token| token.split(|c: char| !c.is_ascii_alphabetic())) {
        while !letters.is_empty() {
            let is_boundary =
                |pair: &[u8]| pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase();
            let boundary = letters.as_bytes().windows(2).position(is_boundary);
            let (word, rest) = letters.split_at(boundary.map_or(letters.len(), |i| i + 1));
            words.push(word.to_ascii_lowercase());
            letters = rest;
        }
    }
    words
}

/// Reports banned words in the contents of files, and in their paths (as line 0).
fn banned_word_uses(files: &[Source]) -> Vec<String> {
    let banned_words = banned_words();
    let mut findings = Vec::new();
    // Skip the public API listings, because they are generated from sources that are checked here.
    for file in files.iter().filter(|file| !file.path.starts_with(".ci/public-api/")) {
        let lines = std::iter::once(file.path.as_str()).chain(file.text.lines());
        for (number, line) in lines.enumerate() {
            for word in split_words(line) {
                if let Some(term) = banned_words.get(word.as_str()) {
                    findings.push(format!(
                        "{}:{number}: replace \"{word}\" with a standard term such as \"{term}\"; \
                         see the terminology under \"Writing\" in CONTRIBUTING.md",
                        file.path
                    ));
                }
            }
        }
    }
    findings
}

/// Reports comment lines that are too wide. URLs, table rows and code blocks are exempt, because
/// they cannot be wrapped.
fn wide_comments(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let mut is_in_code_block = false;
        for (number, line) in (1..).zip(file.text.lines()) {
            let Some(comment) = line.trim_start().strip_prefix("//") else {
                // A `#[doc]` attribute continues the comment. Any other line ends it.
                is_in_code_block &= line.trim_start().starts_with("#[doc");
                continue;
            };
            let comment = comment.trim_start_matches(['/', '!', ' ']);
            is_in_code_block ^= comment.starts_with("```");
            let is_exempt = is_in_code_block || comment.contains("://") || comment.starts_with('|');
            let columns = line.chars().count();
            if columns > MAX_COMMENT_COLUMNS && !is_exempt {
                findings.push(format!(
                    "{}:{number}: comment has {columns} columns, more than {MAX_COMMENT_COLUMNS}",
                    file.path
                ));
            }
        }
    }
    findings
}

#[test]
fn sources_and_documents_avoid_banned_words() {
    assert_clean(&banned_word_uses(repository()));
    let (word, _) = banned_words().pop_first().unwrap();
    let uppercase = word.to_uppercase();
    let capitalized = format!("{}{}", &uppercase[..1], &word[1..]);
    for (count, text) in [
        (1, format!("// A {word}.")),
        (2, format!("let my_{word}_id = MAX_{uppercase};")),
        (1, format!("struct My{capitalized}Id;")),
        (0, format!("// x{word} {word}x https://example.com/{word}")),
    ] {
        assert_finds(count, "x.rs", &text, banned_word_uses);
    }
    assert_finds(1, &format!("src/{word}.md"), "", banned_word_uses);
}

#[test]
fn comments_respect_column_limit() {
    assert_clean(&wide_comments(repository()));
    let padded = |start: &str, columns: usize| format!("{start:é<columns$}\n");
    let wide = |start| padded(start, MAX_COMMENT_COLUMNS + 1);
    for (count, text) in [
        (0, padded("    // ", MAX_COMMENT_COLUMNS)),
        (3, wide("    // ") + &wide("/// ") + &wide("//! a | b ")),
        (0, wide("// https://") + &wide("/// | ") + &wide("let a = ")),
        (1, format!("/// ```\n#[doc = x]\n{0}/// ```\n{0}", wide("/// "))),
    ] {
        assert_finds(count, "x.rs", &text, wide_comments);
    }
}
