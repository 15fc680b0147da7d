//! Script commands that cut links, and that hold, drop and release messages.

use jraft_sim::net::links::{MessageFilter, MessageHeader, MessageKind, RuleAction};
use jraft_sim::net::message::HeldMessage;
use jraft_sim::plan::Action;

use super::interpreter::{CommandResult, Scenario};
use super::words::{Words, parse_kinds};

const NO_OUTPUT: CommandResult = Ok(String::new());

impl Scenario {
    /// `cut a b from c d`: cuts the links between two lists of nodes. If `both_ways` is false (the
    /// `cut-one-way` command), cuts only the direction from the second list to the first.
    pub(super) fn cut(&mut self, words: &mut Words<'_>, both_ways: bool) -> CommandResult {
        let receivers = self.parse_nodes(words)?;
        words.expect("from")?;
        let senders = self.parse_nodes(words)?;
        for &node in &receivers {
            for &other in senders.iter().filter(|&&other| other != node) {
                self.world.inject(&Action::Cut(other, node));
                if both_ways {
                    self.world.inject(&Action::Cut(node, other));
                }
            }
        }
        NO_OUTPUT
    }

    /// `isolate a b`: cuts all links of each node.
    pub(super) fn isolate(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        nodes.iter().for_each(|&node| self.world.inject(&Action::Isolate(node)));
        NO_OUTPUT
    }

    /// `heal`: restores all links and removes all `hold`, `drop` and `pass` rules. Messages that
    /// are already held stay held.
    pub(super) fn heal(&mut self) -> CommandResult {
        self.world.inject(&Action::Heal);
        NO_OUTPUT
    }

    /// Parses a filter such as `vote,prevote from a b to c term 3 index 7`. The parts are optional
    /// and can be in any order.
    fn parse_filter(&self, words: &mut Words<'_>) -> Result<MessageFilter, String> {
        let mut filter = MessageFilter::default();
        while let Some(word) = words.next_word() {
            match word {
                "from" => filter.from = self.parse_nodes(words)?,
                "to" => filter.to = self.parse_nodes(words)?,
                "term" => filter.term = Some(words.value()?),
                "index" => filter.index = Some(words.value()?),
                names => filter.kinds = parse_kinds(names)?,
            }
        }
        Ok(filter)
    }

    /// `hold vote from a`, `drop append to c`, `pass vote from a to b`: adds a rule that holds,
    /// drops or delivers the matching messages that are sent from now on.
    pub(super) fn add_message_rule(&mut self, name: &str, words: &mut Words<'_>) -> CommandResult {
        let action = match name {
            "hold" => RuleAction::Hold,
            "drop" => RuleAction::Drop,
            _ => RuleAction::Pass,
        };
        let filter = self.parse_filter(words)?;
        self.world.net.links.lock().rules.push((filter, action));
        NO_OUTPUT
    }

    /// `release 1 vote to b`: delivers the given number of matching held messages, or all of them
    /// if there is no number. With the word `reverse`, the newest is delivered first. With `copy`,
    /// the messages also stay held, so that they can be delivered again.
    pub(super) fn release(&mut self, words: &mut Words<'_>) -> CommandResult {
        let requested_count = words.number();
        let (reverse, copy) = (words.take_keyword("reverse"), words.take_keyword("copy"));
        let filter = self.parse_filter(words)?;
        let count = requested_count.map_or(usize::MAX, |count| count as usize);
        let messages = self.take_held(&filter, count, reverse);
        if messages.len() < requested_count.unwrap_or(1) as usize {
            return Err(format!("only {} matching messages are held", messages.len()));
        }
        messages.iter().for_each(HeldMessage::deliver);
        if copy {
            self.world.net.held_messages.lock().extend(messages);
        }
        NO_OUTPUT
    }

    /// `discard vote to b`: drops held messages.
    pub(super) fn discard(&mut self, words: &mut Words<'_>) -> CommandResult {
        let filter = self.parse_filter(words)?;
        let (count, reverse) = (usize::MAX, false);
        self.take_held(&filter, count, reverse);
        NO_OUTPUT
    }

    /// Removes and returns up to `count` matching held messages. Starts with the oldest, or with
    /// the newest if `reverse` is true.
    fn take_held(&self, filter: &MessageFilter, count: usize, reverse: bool) -> Vec<HeldMessage> {
        let mut held = self.world.net.held_messages.lock();
        let positions = (0..held.len()).filter(|&position| filter.matches(&held[position].header));
        let mut positions: Vec<usize> = positions.collect();
        if reverse {
            positions.reverse();
        }
        positions.truncate(count);
        let mut slots: Vec<Option<_>> = held.drain(..).map(Some).collect();
        let messages =
            positions.into_iter().filter_map(|position| slots[position].take()).collect();
        held.extend(slots.into_iter().flatten());
        messages
    }

    /// Counts the held messages that match.
    pub(super) fn count_held(&self, filter: &MessageFilter) -> usize {
        let held = self.world.net.held_messages.lock();
        held.iter().filter(|message| filter.matches(&message.header)).count()
    }

    /// `held`, `held vote`: prints one line per held message.
    pub(super) fn held(&mut self, words: &mut Words<'_>) -> CommandResult {
        let filter = self.parse_filter(words)?;
        let held = self.world.net.held_messages.lock();
        let matching = held.iter().filter(|message| filter.matches(&message.header));
        let lines: Vec<String> = matching.map(|message| self.format_message(message)).collect();
        Ok(if lines.is_empty() { "nothing is held".to_owned() } else { lines.join("\n") })
    }

    fn format_message(&self, message: &HeldMessage) -> String {
        let MessageHeader { from, to, kind, term, index } = message.header;
        let kind = MessageKind::NAMES
            .iter()
            .find(|(other, _)| *other == kind)
            .map_or("?", |(_, name)| name);
        let (from, to) = (self.node_name(from), self.node_name(to));
        let separator = if message.summary.is_empty() { "" } else { ": " };
        format!(
            "{kind} from {from} to {to} term {term} index {index}{separator}{}",
            message.summary
        )
    }

    /// `until-held 2 vote from a`: waits until that many matching messages are held.
    pub(super) fn until_held(&mut self, words: &mut Words<'_>) -> CommandResult {
        let count = words.number().unwrap_or(1) as usize;
        let filter = self.parse_filter(words)?;
        if self
            .wait(super::waits::DEFAULT_TIMEOUT, |scenario| scenario.count_held(&filter) >= count)
        {
            return NO_OUTPUT;
        }
        Err(format!(
            "only {} matching messages are held, expected {count}",
            self.count_held(&filter)
        ))
    }
}
