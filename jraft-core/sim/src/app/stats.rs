//! Statistics on what the application did, so that its author can see whether a test reached the
//! interesting cases.

use std::collections::BTreeMap;
use std::fmt;

/// Application statistics, summed over runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppStats {
    /// The number of simulated groups.
    pub groups: u64,
    /// The number of timer wakeups. An application requests a wakeup by returning a time from
    /// `wake_at`.
    pub wakeups: u64,
    /// The number of completed client sessions. `None` unless the test supplies its own client
    /// code.
    pub sessions: Option<u64>,
    /// The number of replies of each kind. The key is the reply with each number replaced by `#`.
    pub replies: BTreeMap<String, u64>,
}

/// The number of distinct replies that are displayed.
const MAX_REPLIES: usize = 8;
/// Displayed replies are truncated to this length.
const MAX_REPLY_CHARS: usize = 60;

impl AppStats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.groups += other.groups;
        self.wakeups += other.wakeups;
        if let Some(sessions) = other.sessions {
            *self.sessions.get_or_insert_default() += sessions;
        }
        for (reply, count) in &other.replies {
            *self.replies.entry(reply.clone()).or_default() += count;
        }
    }

    /// Counts a reply. Replies that differ only in numbers count as the same.
    pub fn record_reply(&mut self, reply: &str) {
        let mut kind = String::new();
        for character in reply.chars() {
            match character {
                '0'..='9' if kind.ends_with('#') => {}
                '0'..='9' => kind.push('#'),
                _ => kind.push(character),
            }
        }
        *self.replies.entry(kind).or_default() += 1;
    }
}

/// Lists the most frequent replies first.
impl fmt::Display for AppStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { groups, wakeups, sessions, replies } = self;
        let commands: u64 = replies.values().sum();
        write!(f, "{groups} groups applied {commands} commands and had {wakeups} timer wakeups.")?;
        if let Some(sessions) = sessions {
            write!(f, " {sessions} client sessions completed.")?;
        }

        let mut by_frequency: Vec<_> = replies.iter().collect();
        by_frequency.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (rank, (reply, count)) in by_frequency.iter().take(MAX_REPLIES).enumerate() {
            let reply: String = reply.chars().take(MAX_REPLY_CHARS).collect();
            write!(f, "{} {count} x {reply}", if rank == 0 { " Replies:" } else { "," })?;
        }
        match by_frequency.len().saturating_sub(MAX_REPLIES) {
            0 => Ok(()),
            others => {
                let count: u64 =
                    by_frequency.iter().skip(MAX_REPLIES).map(|(_, count)| **count).sum();
                write!(f, ", and {count} replies of {others} other kinds")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_most_frequent_replies_first() {
        let mut stats = AppStats { groups: 1, wakeups: 2, ..AppStats::default() };
        ('a'..='l').for_each(|name| stats.record_reply(&format!("{name} 12")));
        stats.record_reply("h 7");
        let with_sessions = AppStats { sessions: Some(3), ..stats.clone() };
        assert!(
            with_sessions
                .to_string()
                .contains("2 timer wakeups. 3 client sessions completed. Replies: ")
        );
        let mut total = stats.clone();
        total.add(&stats);
        let text = total.to_string();
        let prefix =
            "2 groups applied 26 commands and had 4 timer wakeups. Replies: 4 x h #, 2 x a #,";
        assert!(
            text.starts_with(prefix) && text.ends_with(", and 8 replies of 4 other kinds"),
            "{text}"
        );
    }
}
