//! Collects what a node logs.

use std::sync::{Arc, Mutex};

/// The messages of the lines that were logged so far. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Messages(Arc<Mutex<Vec<String>>>);

impl Messages {
    /// Returns a logger that adds to these messages.
    pub fn logger(&self) -> slog::Logger {
        slog::Logger::root(self.clone(), slog::o!())
    }

    /// Returns the messages that contain `part`.
    pub fn containing(&self, part: &str) -> Vec<String> {
        self.0.lock().unwrap().iter().filter(|message| message.contains(part)).cloned().collect()
    }
}

impl slog::Drain for Messages {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        self.0.lock().unwrap().push(record.msg().to_string());
        Ok(())
    }
}
