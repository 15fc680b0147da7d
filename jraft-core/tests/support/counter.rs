//! A minimal application.

use jraft_core::App;

/// Adds numbers and replies with the total.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(pub(crate) i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }
}
