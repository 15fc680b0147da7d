//! Splits SQL into statements, and recognizes those that the store handles itself.
//!
//! This is not a parser. What it does not recognize goes to SQLite, and so to the authorizer.

use std::collections::BTreeSet;

/// The settings that a migration may change. They are restored at its end.
pub(super) const CONNECTION_SETTINGS: [&str; 4] =
    ["defer_foreign_keys", "ignore_check_constraints", "legacy_alter_table", "recursive_triggers"];
/// The numbers that SQLite keeps in the file for the application.
pub(super) const FILE_SETTINGS: [&str; 2] = ["application_id", "user_version"];

/// The pragmas that affect only speed, durability or the layout of the file.
const IGNORED_PRAGMAS: [&str; 21] = [
    "analysis_limit",
    "auto_vacuum",
    "busy_timeout",
    "cache_size",
    "cache_spill",
    "checkpoint_fullfsync",
    "fullfsync",
    "incremental_vacuum",
    "journal_mode",
    "journal_size_limit",
    "locking_mode",
    "mmap_size",
    "optimize",
    "page_size",
    "secure_delete",
    "shrink_memory",
    "synchronous",
    "temp_store",
    "trusted_schema",
    "wal_autocheckpoint",
    "wal_checkpoint",
];

/// A statement that cannot run as it is, because the store owns the transaction and the connection.
/// Only `ANALYZE` is allowed outside of a migration.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Directive {
    Begin,
    Commit,
    Rollback,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    ForeignKeys(bool),
    /// The SQL that assigns one of [`CONNECTION_SETTINGS`] or [`FILE_SETTINGS`].
    Setting(String),
    /// The SQL of an `ANALYZE`.
    Analyze(String),
    /// A statement that does not change the data, such as `VACUUM`.
    Ignored,
}

impl Directive {
    pub(super) fn parse(sql: &str) -> Option<Self> {
        // SQLite reports a parameter in any of these statements as a syntax error.
        if Tokens(sql).any(|token| token.starts_with(['?', '$'])) {
            return None;
        }
        // No directive has as many tokens, so one that is cut off matches no pattern.
        let tokens = Tokens(sql).take(12).map(|token| unquote(token).to_ascii_lowercase());
        let tokens: Vec<_> = tokens.collect();
        let mut words: Vec<_> = tokens.iter().map(String::as_str).collect();
        words.pop_if(|word| *word == ";");
        if let ["begin" | "commit" | "end" | "rollback", ..] = words[..] {
            words.retain(|word| *word != "transaction");
        }

        Some(match words[..] {
            ["begin"] | ["begin", "deferred" | "immediate" | "exclusive"] => Self::Begin,
            ["commit" | "end"] => Self::Commit,
            ["rollback"] => Self::Rollback,
            ["savepoint", name] => Self::Savepoint(name.to_owned()),
            ["release", name] | ["release", "savepoint", name] => Self::Release(name.to_owned()),
            ["rollback", "to", name] | ["rollback", "to", "savepoint", name] => {
                Self::RollbackTo(name.to_owned())
            }
            ["analyze"] | ["analyze", _] | ["analyze", _, ".", _] => Self::Analyze(sql.to_owned()),
            ["vacuum"] | ["vacuum", _] => Self::Ignored,
            ["pragma", "main", ".", name, ..] => Self::parse_pragma(sql, name, &words[4..])?,
            ["pragma", name, ..] => Self::parse_pragma(sql, name, &words[2..])?,
            _ => return None,
        })
    }

    fn parse_pragma(sql: &str, name: &str, arguments: &[&str]) -> Option<Self> {
        let value = match *arguments {
            [] => None,
            ["=", value] | ["=", "-", value] | ["(", value, ")"] | ["(", "-", value, ")"] => {
                Some(value)
            }
            _ => return None,
        };
        match (name, value) {
            ("foreign_keys", Some("1" | "on" | "true" | "yes")) => Some(Self::ForeignKeys(true)),
            ("foreign_keys", Some("0" | "off" | "false" | "no")) => Some(Self::ForeignKeys(false)),
            ("encoding", Some("utf-8" | "utf8")) => Some(Self::Ignored),
            (_, Some(_)) if is_setting(name) => Some(Self::Setting(sql.to_owned())),
            _ => is_any_of(name, &IGNORED_PRAGMAS).then_some(Self::Ignored),
        }
    }
}

/// Returns whether `name` is one of [`CONNECTION_SETTINGS`] or [`FILE_SETTINGS`].
pub(super) fn is_setting(name: &str) -> bool {
    is_any_of(name, &CONNECTION_SETTINGS) || is_any_of(name, &FILE_SETTINGS)
}

/// Returns the statements of `sql`, each with its semicolon.
pub(super) fn statements(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (first, rest) = split_first(sql);
        sql = rest;
        (!first.is_empty()).then_some(first)
    })
}

/// Returns the first statement of `sql` with its semicolon, and the rest. The statement is empty if
/// there is none. This follows `sqlite3_complete`.
pub(super) fn split_first(sql: &str) -> (&str, &str) {
    let sql = trim_start(sql);
    let mut keywords = Tokens(sql).filter(|token| !is_any_of(token, &["temp", "temporary"]));
    let is_trigger = ["create", "trigger"]
        .iter()
        .all(|expected| keywords.next().is_some_and(|word| word.eq_ignore_ascii_case(expected)));

    let mut tokens = Tokens(sql);
    let mut previous = ["", ""];
    while let Some(token) = tokens.next() {
        let is_in_body =
            is_trigger && !(previous[0] == ";" && previous[1].eq_ignore_ascii_case("end"));
        if token == ";" && !is_in_body {
            return sql.split_at(sql.len() - tokens.0.len());
        }
        previous = [previous[1], token];
    }
    (sql, "")
}

/// Removes the whitespace, the comments and the empty statements at the start of `sql`.
pub(super) fn trim_start(sql: &str) -> &str {
    let mut rest = skip_whitespace_and_comments(sql);
    while let Some(after) = rest.strip_prefix(';') {
        rest = skip_whitespace_and_comments(after);
    }
    rest
}

/// Returns the [number of parameters](https://sqlite.org/lang_expr.html#parameters) of a statement
/// that cannot be prepared, because there is no database.
pub(super) fn parameter_count(statement: &str) -> usize {
    let mut count = 0;
    let mut names = BTreeSet::new();
    let mut tokens = Tokens(statement);
    while let Some(token) = tokens.next() {
        match token {
            "?" => {
                let digits = tokens.0.split(|character: char| !character.is_ascii_digit()).next();
                let number = digits.and_then(|digits| digits.parse().ok());
                count = count.max(number.unwrap_or(count + 1));
            }
            ":" | "@" | "#" => count += usize::from(names.insert((token, tokens.next()))),
            _ if token.starts_with('$') => count += usize::from(names.insert((token, None))),
            _ => {}
        }
    }
    count
}

pub(super) fn has_more_tokens_than(sql: &str, count: usize) -> bool {
    sql.len() > count && Tokens(sql).nth(count).is_some()
}

pub(super) fn changes_schema(statement: &str) -> bool {
    starts_with_any_of(statement, &["create", "drop", "alter", "reindex"])
}

pub(super) fn starts_with_any_of(statement: &str, keywords: &[&str]) -> bool {
    Tokens(statement).next().is_some_and(|token| is_any_of(token, keywords))
}

/// Returns whether `statement` starts with the tokens of `start`, possibly in quotes.
pub(super) fn starts_with(statement: &str, start: &str) -> bool {
    let mut tokens = Tokens(statement).map(unquote);
    Tokens(start).all(|word| tokens.next().is_some_and(|token| token.eq_ignore_ascii_case(word)))
}

/// Returns a character outside of comments and quotes that only looks like a space or a quote, as
/// in text from a web page. SQLite takes it for a part of a name.
pub(super) fn find_lookalike(statement: &str) -> Option<char> {
    let is_lookalike = |character: &char| {
        character.is_whitespace() || matches!(character, '\u{200b}' | '‘' | '’' | '“' | '”')
    };
    let words = Tokens(statement).filter(|token| unquote(token) == *token);
    words.flat_map(str::chars).find(is_lookalike)
}

/// Returns `statement` with a `?` in place of each literal, and without comments, for a log.
pub(super) fn redact(statement: &str) -> String {
    let mut redacted = String::new();
    let mut tokens = Tokens(statement);
    let mut previous = "";
    // Whether the token follows `IS DISTINCT FROM`.
    let mut is_operand = false;
    loop {
        let has_gap = skip_whitespace_and_comments(tokens.0).len() < tokens.0.len();
        let Some(token) = tokens.next() else { return redacted };
        // SQLite takes an unknown name in double quotes for a string.
        let is_table = is_any_of(previous, &["into", "update", "from", "table"]) && !is_operand;
        is_operand =
            previous.eq_ignore_ascii_case("distinct") && token.eq_ignore_ascii_case("from");
        let is_literal = token.starts_with(|first: char| first == '\'' || first.is_ascii_digit())
            || (token.starts_with('"') && !is_table);
        redacted += if has_gap { " " } else { "" };
        if !is_literal {
            redacted += token;
        } else if !redacted.ends_with('?') {
            // A numbered parameter, and a string with a doubled quote, consist of several tokens.
            redacted += "?";
        }
        previous = token;
    }
}

/// Returns whether `keyword` occurs outside of comments and quotes.
pub(super) fn has_keyword(sql: &str, keyword: &str) -> bool {
    Tokens(sql).any(|token| token.eq_ignore_ascii_case(keyword))
}

/// Returns whether `name` occurs outside of comments, possibly in quotes.
pub(super) fn has_name(sql: &str, name: &str) -> bool {
    Tokens(sql).any(|token| unquote(token).eq_ignore_ascii_case(name))
}

/// Returns whether `statement` is a `REINDEX` or a `DROP` that is known to affect `index`.
pub(super) fn replaces_index(statement: &str, index: &str) -> bool {
    let is_for_all = Tokens(statement).skip(1).all(|token| token == ";");
    starts_with_any_of(statement, &["reindex", "drop"])
        && (is_for_all || has_name(statement, index))
}

/// Returns the functions that the definition of an index calls, or the generated columns in that of
/// a table. The result may include other names.
pub(super) fn derived_value_functions(definition: &str) -> Vec<&str> {
    let is_index = Tokens(definition).take(3).any(|token| token.eq_ignore_ascii_case("index"));
    let mut names = Vec::new();
    let mut previous = "";
    // The parentheses that are open within such an expression.
    let mut depth = 0_usize;
    for token in Tokens(definition) {
        match token {
            "(" if is_index || depth > 0 => {
                names.push(unquote(previous));
                depth += 1;
            }
            "(" if previous.eq_ignore_ascii_case("as") => depth = 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
        previous = token;
    }
    names
}

/// Returns the module in the definition of a virtual table.
pub(super) fn module_of(definition: &str) -> Option<&str> {
    Tokens(definition).skip_while(|token| !token.eq_ignore_ascii_case("using")).nth(1).map(unquote)
}

/// Returns the condition in the definition of a partial index.
pub(super) fn condition_of(definition: &str) -> Option<&str> {
    let mut tokens = Tokens(definition);
    // An index has no subquery, so the keyword occurs only once.
    tokens.find(|token| token.eq_ignore_ascii_case("where"))?;
    Some(tokens.0)
}

/// Returns the text of each column or expression in the definition of an index, without its order.
pub(super) fn indexed_expressions(definition: &str) -> Vec<&str> {
    let mut tokens = Tokens(definition);
    tokens.find(|token| *token == "(");
    let mut expressions = Vec::new();
    let mut start = tokens.0;
    let mut len = 0;
    let mut depth = 0_usize;
    while let Some(token) = tokens.next() {
        match token {
            "," | ")" if depth == 0 => {
                expressions.push(&start[..len]);
                if token == ")" {
                    break;
                }
                start = tokens.0;
            }
            "(" => depth += 1,
            ")" => depth -= 1,
            _ => {}
        }
        let following = Tokens(tokens.0).next();
        let is_order = is_any_of(token, &["asc", "desc"])
            && depth == 0
            && matches!(following, Some("," | ")"));
        if !is_order {
            len = start.len() - tokens.0.len();
        }
    }
    expressions
}

/// Returns `sql` up to its last token.
pub(super) fn without_final_comment(sql: &str) -> &str {
    let mut tokens = Tokens(sql);
    tokens.by_ref().for_each(drop);
    &sql[..sql.len() - tokens.0.len()]
}

/// A name in a statement that may refer to something that the application has registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reference<'a> {
    Call {
        name: &'a str,
        arguments: i32,
    },
    Collation(&'a str),
    /// Any other token, which may name a table.
    Other(&'a str),
}

/// Returns the calls, collations and other names in `statement`. Some may be no calls after all.
pub(super) fn references(statement: &str) -> Vec<Reference<'_>> {
    let tokens: Vec<&str> = Tokens(statement).collect();
    let mut references = Vec::new();
    for (position, pair) in tokens.windows(2).enumerate() {
        let name = unquote(pair[1]);
        let rest = &tokens[position + 2..];
        if pair[0].eq_ignore_ascii_case("collate") {
            references.push(Reference::Collation(name));
        } else if let Some(arguments) = arguments_of_call(&tokens, position + 1) {
            references.push(Reference::Call { name, arguments: arguments.len() as i32 });
        } else {
            references.push(Reference::Other(name));
        }

        // An operator calls the function of the same name. `ESCAPE` adds a third argument.
        let operator = match (pair, rest) {
            (["-", ">"], [">", ..]) => "->>",
            (["-", ">"], _) => "->",
            _ if is_any_of(pair[1], &["regexp", "match", "like", "glob"]) => name,
            _ => continue,
        };
        references.extend([2, 3].map(|arguments| Reference::Call { name: operator, arguments }));
    }
    references
}

/// Returns the name and the arguments of each call in `statement`. An argument is `None` unless it
/// is a quoted text.
pub(super) fn calls(statement: &str) -> Vec<(&str, Vec<Option<&str>>)> {
    let tokens: Vec<&str> = Tokens(statement).collect();
    let call_at = |position: usize| {
        let arguments = arguments_of_call(&tokens, position)?;
        let texts = arguments.into_iter().map(|argument| match *argument {
            [token] if token.starts_with(['\'', '"']) => Some(unquote(token)),
            _ => None,
        });
        Some((unquote(tokens[position]), texts.collect()))
    };
    (1..tokens.len()).filter_map(call_at).collect()
}

/// Returns the tokens of each argument, if the token at `position` may be the name in a call.
fn arguments_of_call<'a, 'b>(tokens: &'a [&'b str], position: usize) -> Option<Vec<&'a [&'b str]>> {
    let ["(", rest @ ..] = &tokens[position + 1..] else { return None };
    // The parentheses after these names hold columns.
    let previous = tokens[position - 1];
    let is_index = tokens.iter().take(3).any(|token| token.eq_ignore_ascii_case("index"));
    if is_any_of(previous, &["into", "table", "exists", "references", "view"])
        || (is_index && previous.eq_ignore_ascii_case("on"))
    {
        return None;
    }
    let mut arguments = Vec::new();
    if matches!(rest, [")", ..] | ["*", ")", ..]) {
        return Some(arguments);
    }
    let mut start = 0;
    let mut end = 0;
    let mut depth = 0_usize;
    for token in rest {
        match *token {
            "(" => depth += 1,
            ")" if depth == 0 => break,
            ")" => depth -= 1,
            "," if depth == 0 => {
                arguments.push(&rest[start..end]);
                start = end + 1;
            }
            _ if depth == 0 && token.eq_ignore_ascii_case("order") => break,
            _ => {}
        }
        end += 1;
    }
    arguments.push(&rest[start..end]);
    Some(arguments)
}

pub(super) fn is_any_of(word: &str, words: &[&str]) -> bool {
    words.iter().any(|candidate| candidate.eq_ignore_ascii_case(word))
}

/// Yields the words, the quoted texts and the other characters of the SQL that it holds. A doubled
/// quote ends one token and starts the next.
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let is_in_word = |byte: u8| {
            byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
        };
        let sql = skip_whitespace_and_comments(self.0);
        let len = match *sql.as_bytes().first()? {
            quote @ (b'\'' | b'"' | b'`') => sql[1..].find(char::from(quote)).map(|end| end + 2),
            b'[' => sql.find(']').map(|end| end + 1),
            byte if is_in_word(byte) => sql.bytes().position(|byte| !is_in_word(byte)),
            _ => Some(1),
        };
        let (token, rest) = sql.split_at(len.unwrap_or(sql.len()));
        self.0 = rest;
        Some(token)
    }
}

fn skip_whitespace_and_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_ascii_start();
        sql = if let Some(comment) = sql.strip_prefix("--") {
            comment.split_once('\n').map_or("", |(_, rest)| rest)
        } else if let Some(comment) = sql.strip_prefix("/*") {
            comment.split_once("*/").map_or("", |(_, rest)| rest)
        } else if let Some(rest) = sql.strip_prefix('\u{feff}') {
            rest
        } else {
            return sql;
        };
    }
}

fn unquote(token: &str) -> &str {
    token.trim_matches(['\'', '"', '`', '[', ']'])
}
