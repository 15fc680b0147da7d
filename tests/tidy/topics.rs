//! Checks that only the handlers of a topic assign to that topic's part of `NodeState`.
//!
//! Rust cannot enforce this, because other topics must be able to read those fields. A handler that
//! needs such a change calls a method of the owner, so each folder shows all of its transitions.

use super::source::{Source, words};
use super::{assert_clean, assert_finds, repository};

const RAFT_CORE: &str = "jraft-core/consensus/src/";

/// The fields of `NodeState` that belong to a topic, and the folder of that topic.
const OWNERS: [(&str, &str); 11] = [
    ("data", "recovery/"),
    ("election", "election/"),
    ("handover", "handover/"),
    ("health", "health/"),
    ("log", "log/"),
    ("membership", "membership/"),
    ("no_leader", "diagnosis/"),
    ("persist", "replication/"),
    ("read", "read/"),
    ("shared", "peer_reports/"),
    ("snapshots", "snapshot/"),
];

/// The fields of `NodeState` that all topics share.
const COMMON_FIELDS: [&str; 9] = [
    "conf",
    "error",
    "last_confirmed_batch",
    "leader",
    "leadership",
    "role",
    "setup",
    "term",
    "voted_for",
];

const ASSIGNMENT_OPERATORS: [&str; 9] = ["=", "+=", "-=", "*=", "/=", "%=", "|=", "&=", "^="];

/// The methods of the standard library that replace a value, or lend it mutably.
const ASSIGNING_METHODS: [&str; 9] = [
    "as_deref_mut",
    "as_mut",
    "clone_from",
    "get_or_insert",
    "get_or_insert_with",
    "insert",
    "replace",
    "take",
    "take_if",
];

/// Reports each assignment to a field of a topic, and each mutable borrow of one, outside the
/// folder of that topic.
fn assignments_to_other_topics(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| !file.is_test()) {
        let Some(path) = file.path.strip_prefix(RAFT_CORE) else { continue };
        let code = file.non_test_code();
        for (offset, _) in words(code).filter(|(_, word)| *word == "self") {
            let (fields, rest) = split_fields(&code[offset + "self".len()..]);
            let owner = OWNERS.iter().find(|(field, _)| fields.first() == Some(field));
            let Some((_, folder)) = owner else { continue };
            let place = fields.join(".");
            // The log has only private fields, so a borrow of it can only call its methods.
            let is_borrowed = code[..offset].ends_with("&mut ") && place != "log";
            if (is_borrowed || is_assignment(rest)) && !path.starts_with(folder) {
                let line = file.line_number(offset);
                findings.push(format!(
                    "{}:{line}: change `{place}` with a method in {folder}",
                    file.path
                ));
            }
        }
    }
    findings
}

/// Splits `.a.b.c() ..` into the fields `a` and `b`, and the code that follows them.
fn split_fields(mut code: &str) -> (Vec<&str>, &str) {
    let mut fields = Vec::new();
    while let Some((name, rest)) = split_member(code)
        && !rest.starts_with('(')
    {
        fields.push(name);
        code = rest;
    }
    (fields, code)
}

/// Splits `.name ..` into the name and the code that follows it.
fn split_member(code: &str) -> Option<(&str, &str)> {
    let member = code.trim_start().strip_prefix('.')?;
    let (_, name) = words(member).next().filter(|(offset, _)| *offset == 0)?;
    Some(member.split_at(name.len()))
}

/// `rest` is the code that follows a field.
fn is_assignment(rest: &str) -> bool {
    match split_member(rest) {
        Some((method, _)) => ASSIGNING_METHODS.contains(&method),
        None => {
            let token = rest.split_whitespace().next();
            token.is_some_and(|token| ASSIGNMENT_OPERATORS.contains(&token))
        }
    }
}

/// Reports the fields of `NodeState` that neither list names.
fn fields_without_owner(files: &[Source]) -> Vec<String> {
    let path = format!("{RAFT_CORE}node_state.rs");
    let file = files.iter().find(|file| file.path == path).unwrap();
    let (_, declaration) = file.code.split_once("pub struct NodeState {").unwrap();
    let (body, _) = declaration.split_once('}').unwrap();
    let fields = body.lines().filter_map(|line| line.split_once(':')?.0.rsplit(' ').next());
    let is_listed = |field: &&str| {
        COMMON_FIELDS.contains(field) || OWNERS.iter().any(|(owned, _)| owned == field)
    };
    let unlisted = fields.filter(|field| !is_listed(field));
    unlisted.map(|field| format!("{path}: add `{field}` to `OWNERS` in tests/tidy")).collect()
}

#[test]
fn handlers_assign_only_to_own_topic() {
    assert_clean(&assignments_to_other_topics(repository()));
    for (count, file, body) in [
        (1, "role.rs", "self.election.pre_vote = None;"),
        (1, "role.rs", "self\n.election\n.priority =\npriority;"),
        (1, "role.rs", "self.no_leader = NoLeader::default();"),
        (1, "read/leader.rs", "self.data.history_id_mismatches += 1;"),
        (1, "read/leader.rs", "if let Some(conf) = &mut self.membership.forced_conf {}"),
        (1, "read/leader.rs", "self.snapshots.job.take();"),
        (0, "election/vote.rs", "self.election.pre_vote = None;"),
        (0, "role.rs", "self.election.end_campaign(); self.leader = None;"),
        (0, "role.rs", "if self.data.incarnation == 0 { send(&mut self.log); }"),
        (0, "tests/votes.rs", "self.election.pre_vote = None;"),
    ] {
        let sample = format!("fn f(&mut self) {{ {body} }}");
        assert_finds(count, &format!("{RAFT_CORE}{file}"), &sample, assignments_to_other_topics);
    }
}

#[test]
fn every_field_of_raft_state_has_owner() {
    assert_clean(&fields_without_owner(repository()));
    let sample = "pub struct NodeState {\n pub(super) term: Term,\n pub(super) extra: Extra,\n}";
    assert_finds(1, &format!("{RAFT_CORE}node_state.rs"), sample, fields_without_owner);
}
