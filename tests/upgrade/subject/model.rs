//! The commands and the data that every kind of state machine in this program has in common.

use std::collections::BTreeMap;

use jraft_core::client::Api;
use serde::{Deserialize, Serialize};

/// A value with each kind of field that serde encodes differently.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Item {
    pub(crate) count: i64,
    pub(crate) ratio: f64,
    pub(crate) note: Option<String>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) tags: BTreeMap<String, u64>,
    pub(crate) shape: Shape,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Shape {
    Point,
    Circle(u32),
    Line(i8, bool),
    Rectangle { width: u16, height: u16 },
}

impl Item {
    /// Returns an item that depends only on `number`.
    pub(crate) fn numbered(number: u16) -> Self {
        let shape = match number % 4 {
            0 => Shape::Point,
            1 => Shape::Circle(u32::MAX - u32::from(number)),
            2 => Shape::Line(i8::MIN, true),
            _ => Shape::Rectangle { width: number, height: 300 },
        };
        Self {
            count: (i64::from(number) - 5) << (number % 40),
            ratio: f64::from(number) / 4.0,
            note: (!number.is_multiple_of(3)).then(|| format!("buy tea 茶 \"{number}\"")),
            bytes: (0..number % 7 * 3).map(|position| (position * 193) as u8).collect(),
            tags: (0..number % 3).map(|tag| (format!("tag {tag}"), u64::MAX >> tag)).collect(),
            shape,
        }
    }
}

/// What the group has chosen for an item. Its caller cannot predict it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stamp {
    pub(crate) time_ms: i64,
    /// A random number in SQLite, and otherwise the index of a log entry.
    pub(crate) token: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Put {
        key: String,
        item: Item,
    },
    Delete(String),
    /// Deletes the keys from the first to just before the second, or to the end.
    DeleteRange(String, Option<String>),
    Increment(String),
    /// Has no effect except in SQLite.
    Sql(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Stamp(Stamp),
    Total(i64),
}

/// All data of one group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contents {
    pub(crate) items: BTreeMap<String, (Item, Stamp)>,
    pub(crate) counters: BTreeMap<String, i64>,
    /// In SQLite, the rows of every table, and the results of searches.
    pub(crate) tables: BTreeMap<String, Vec<String>>,
}

impl Contents {
    /// Applies `command`, and gives `stamp` to a new item. Does not change the tables.
    pub(crate) fn apply(&mut self, command: Command, stamp: Stamp) -> Reply {
        match command {
            Command::Put { key, item } => {
                self.items.insert(key, (item, stamp));
                return Reply::Stamp(stamp);
            }
            Command::Increment(key) => {
                let total = self.counters.entry(key).or_default();
                *total += 1;
                return Reply::Total(*total);
            }
            Command::Delete(key) => drop(self.items.remove(&key)),
            Command::DeleteRange(start, end) => {
                self.items
                    .retain(|key, _| *key < start || end.as_ref().is_some_and(|end| key >= end));
            }
            Command::Sql(_) => {}
        }
        Reply::Done
    }
}

/// The calls of a client. The only query returns all data.
pub(crate) struct Calls;

impl Api for Calls {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = Contents;
}
