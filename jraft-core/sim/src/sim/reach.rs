//! What runs have reached in the state machine of an application. A test that never comes to the interesting part cannot fail.

use std::collections::BTreeMap;
use std::fmt;

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// How many groups ran.
    pub groups: u64,
    /// How often the state machine was woken by the time.
    pub woken: u64,
    /// How many clients of the application have done all they wanted, if it has some.
    pub sessions: Option<u64>,
    /// How often it gave each answer.
    pub answers: BTreeMap<String, u64>,
}

/// So many answers are told.
const MOST_ANSWERS: usize = 8;
/// A longer answer is cut.
const MOST_LETTERS: usize = 60;

impl Reach {
    /// Adds what another run has reached.
    pub fn add(&mut self, other: &Self) {
        self.groups += other.groups;
        self.woken += other.woken;
        if let Some(sessions) = other.sessions {
            *self.sessions.get_or_insert_default() += sessions;
        }
        for (answer, count) in &other.answers {
            *self.answers.entry(answer.clone()).or_default() += count;
        }
    }

    /// Notes an answer to a command. All numbers count as the same.
    pub fn answered(&mut self, answer: &str) {
        let mut kind = String::new();
        for letter in answer.chars() {
            match letter {
                '0'..='9' if kind.ends_with('#') => {}
                '0'..='9' => kind.push('#'),
                _ => kind.push(letter),
            }
        }
        *self.answers.entry(kind).or_default() += 1;
    }
}

/// The most frequent answers first.
impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { groups, woken, sessions, answers } = self;
        let commands: u64 = answers.values().sum();
        write!(f, "{groups} groups applied {commands} commands, and were woken {woken} times.")?;
        if let Some(sessions) = sessions {
            write!(f, " {sessions} clients came to their end.")?;
        }
        let mut sorted: Vec<_> = answers.iter().collect();
        sorted.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (place, (answer, count)) in sorted.iter().take(MOST_ANSWERS).enumerate() {
            let answer: String = answer.chars().take(MOST_LETTERS).collect();
            write!(f, "{} {count} x {answer}", if place == 0 { " Answers:" } else { "," })?;
        }
        match sorted.len().saturating_sub(MOST_ANSWERS) {
            0 => Ok(()),
            others => {
                let count: u64 = sorted.iter().skip(MOST_ANSWERS).map(|(_, count)| **count).sum();
                write!(f, ", and {count} answers of {others} other kinds")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happened_most_is_told_first() {
        let mut reach = Reach { groups: 1, woken: 2, ..Reach::default() };
        ('a'..='l').for_each(|name| reach.answered(&format!("{name} 12")));
        reach.answered("h 7");
        let busy = Reach { sessions: Some(3), ..reach.clone() };
        assert!(busy.to_string().contains("woken 2 times. 3 clients came to their end. Answers: "));
        let mut both = reach.clone();
        both.add(&reach);
        let text = both.to_string();
        let begin =
            "2 groups applied 26 commands, and were woken 4 times. Answers: 4 x h #, 2 x a #,";
        assert!(
            text.starts_with(begin) && text.ends_with(", and 8 answers of 4 other kinds"),
            "{text}"
        );
    }
}
