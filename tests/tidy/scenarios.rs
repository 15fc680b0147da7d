//! The scenarios of the specification, and the tests that show them: one table, made from the names in the code.

use std::collections::BTreeMap;
use std::fs;

use super::repository;
use super::source::{Source, root};

const LIST: &str = "tests/scenarios.txt";
const PAGE: &str = "tests/SCENARIOS.md";
/// The start of the remark of a scenario that has no test.
const NOT_APPLICABLE: &str = "Not applicable:";
const HEAD: &str = "\
# Scenarios

Each row is a requirement and the tests that check it. The T families are the tests of SOFAJRaft, with
additions marked \"(own)\". The families S0 and S4 are lessons from two faulty election implementations.

The requirements use SOFAJRaft's terms and example values. Our tests check the same behaviour, often
with other sizes, indexes and messages. A remark in italics says where this library behaves
differently, or why a scenario does not apply. See also [PORTING.md](../PORTING.md).

A test says in its name which scenarios it shows: `t_tim_4_destroy`, `t_bal_3_to_5_pending`, `s4_q2_and_01_timers`.

This page is generated from `tests/scenarios.txt` and the names of the tests:
`JRAFT_WRITE_TABLES=1 cargo test -p jraft-tests --test tidy` writes it.

";

/// `T-TIM-4`, `S0-07`, `S4-Q2`: a family and a number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Id(String);

/// The identifiers that the name of a test begins with: `t_tim_4_destroy`, `t_bal_3_to_5_x`, `s0_07_and_s4_q2_x`,
/// `s0_10_s4_15_x`.
fn ids_of(name: &str) -> Vec<Id> {
    let parts: Vec<&str> = name.split('_').collect();
    let mut ids = Vec::new();
    let mut at = 0;
    loop {
        let (prefix, used) = match parts[at..] {
            ["t", family, ..] => (format!("T-{}-", family.to_uppercase()), 2),
            [family @ ("s0" | "s4"), ..] => (format!("{}-", family.to_uppercase()), 1),
            _ => return ids,
        };
        at += used;
        let Some(first) = parts.get(at).and_then(|part| number(part)) else { return ids };
        let last = match parts.get(at + 1..at + 3) {
            Some(["to", last]) => number(last).inspect(|_| at += 2),
            _ => None,
        };
        let last = last.unwrap_or_else(|| first.clone());
        ids.extend(between(&prefix, &first, &last));
        at += 1;
        while parts.get(at) == Some(&"and")
            && parts.get(at + 1).is_some_and(|next| number(next).is_some())
        {
            let next = number(parts[at + 1]).unwrap_or_else(|| first.clone());
            ids.extend(between(&prefix, &next, &next));
            at += 2;
        }
        // Another family may follow, with or without an "and": `s0_10_s4_15_x`.
        at += usize::from(parts.get(at) == Some(&"and"));
    }
}

/// `07` or `q2`.
fn number(part: &str) -> Option<(String, u32, usize)> {
    let letter = if part.starts_with('q') { "Q" } else { "" };
    let digits = &part[letter.len()..];
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| (letter.to_owned(), digits.parse().unwrap(), digits.len()))
}

fn between(prefix: &str, first: &(String, u32, usize), last: &(String, u32, usize)) -> Vec<Id> {
    let (letter, from, width) = first;
    (*from..=last.1).map(|number| Id(format!("{prefix}{letter}{number:0width$}"))).collect()
}

/// Which tests show which scenario.
fn shown(files: &[Source]) -> BTreeMap<Id, Vec<String>> {
    let mut shown: BTreeMap<Id, Vec<String>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for function in file.functions() {
            for id in ids_of(&function.name) {
                shown
                    .entry(id)
                    .or_default()
                    .push(format!("`{}` in `{}`", function.name, file.path));
            }
        }
    }
    shown
}

/// The rows: identifier, what it demands, which tests show it, and the remark.
fn table(list: &str, shown: &BTreeMap<Id, Vec<String>>) -> Result<String, String> {
    let mut open = shown.clone();
    let mut page =
        String::from("| scenario | demands | shown by |\n| -------- | ------- | -------- |\n");
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with("//")) {
        let columns: Vec<&str> = line.split(" | ").collect();
        let (id, demands, remark) = match columns[..] {
            [id, demands] => (id, demands, ""),
            [id, demands, remark] => (id, demands, remark),
            _ => return Err(format!("not two or three columns: {line}")),
        };
        let by = match (open.remove(&Id(id.to_owned())), remark.starts_with(NOT_APPLICABLE)) {
            (Some(tests), false) if remark.is_empty() => tests.join(", "),
            (Some(tests), false) => format!("{}. *{remark}*", tests.join(", ")),
            (None, true) => format!("*{remark}*"),
            (None, false) => return Err(format!("no test shows {id}")),
            (Some(tests), true) => {
                return Err(format!("{} shows {id}, which does not apply", tests[0]));
            }
        };
        page.push_str(&format!("| {id} | {demands} | {by} |\n"));
    }
    match open.first_key_value() {
        None => Ok(page),
        Some((id, tests)) => {
            Err(format!("{} shows {}, which {LIST} does not list", tests[0], id.0))
        }
    }
}

/// With `JRAFT_WRITE_TABLES=1` the page is written anew.
#[test]
fn the_table_of_scenarios_names_every_test_that_shows_one() {
    let list = fs::read_to_string(root().join(LIST)).unwrap();
    let page = fs::read_to_string(root().join(PAGE)).unwrap_or_default();
    let wanted = format!("{HEAD}{}", table(&list, &shown(repository())).unwrap());
    if jraft_tests::setting("JRAFT_WRITE_TABLES").is_some() {
        fs::write(root().join(PAGE), &wanted).unwrap();
    } else {
        assert!(page == wanted, "{PAGE} is old: run this test with JRAFT_WRITE_TABLES=1");
    }
}

#[test]
fn names_carry_identifiers() {
    let text = |name: &str| ids_of(name).into_iter().map(|id| id.0).collect::<Vec<_>>().join(" ");
    assert_eq!(text("t_tim_14_stop_from_a_job"), "T-TIM-14");
    assert_eq!(text("t_bal_3_to_5_pending"), "T-BAL-3 T-BAL-4 T-BAL-5");
    assert_eq!(text("s0_07_property"), "S0-07");
    assert_eq!(text("s4_q2_and_s0_13_and_15_x"), "S4-Q2 S0-13 S0-15");
    assert_eq!(text("t_vote_1_and_5"), "T-VOTE-1 T-VOTE-5");
    assert_eq!(text("s0_08_t_vote_7_a_shorter_log"), "S0-08 T-VOTE-7");
    for name in ["start", "two_nodes", "t_tim", "s_1"] {
        assert_eq!(text(name), "", "{name}");
    }
}

#[test]
fn a_test_that_is_not_in_the_table_is_found() {
    let file = Source::new("x.rs", "#[test]\nfn t_tim_4_destroy() {\n}\n");
    let shown = shown(&[file]);
    let list = "T-TIM-4 | destroys | Differs: x\nT-TIM-5 | adjusts | Not applicable: y\n";
    let good = table(list, &shown).unwrap();
    assert!(good.contains("| destroys | `t_tim_4_destroy` in `x.rs`. *Differs: x* |"), "{good}");
    assert!(good.contains("| T-TIM-5 | adjusts | *Not applicable: y* |"), "{good}");
    for (list, wrong) in [
        (
            "T-TIM-5 | adjusts | Not applicable: y",
            "T-TIM-4, which tests/scenarios.txt does not list",
        ),
        ("T-TIM-4 | destroys\nT-TIM-5 | adjusts", "no test shows T-TIM-5"),
        ("T-TIM-4 | destroys\nT-TIM-5 | adjusts | Differs: x", "no test shows T-TIM-5"),
        ("T-TIM-4 | destroys | Not applicable: y", "T-TIM-4, which does not apply"),
    ] {
        let error = table(list, &shown).unwrap_err();
        assert!(error.ends_with(wrong), "{error}");
    }
}
