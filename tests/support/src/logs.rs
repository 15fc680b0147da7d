//! Collects what a node logs.

use std::sync::{Arc, Mutex};

use crate::polling::wait_until;

/// The messages of the lines that were logged so far. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Messages(Arc<Mutex<Vec<Line>>>);

#[derive(Debug)]
struct Line {
    message: String,
    /// Each field as ` key=value`.
    fields: String,
}

impl Messages {
    /// Returns a logger that adds to these messages.
    pub fn logger(&self) -> slog::Logger {
        slog::Logger::root(self.clone(), slog::o!())
    }

    /// Returns the messages that contain `part`.
    pub fn containing(&self, part: &str) -> Vec<String> {
        self.find(part, |line| line.message.clone())
    }

    /// Like [`containing`](Self::containing), but appends each field as ` key=value`.
    pub fn with_fields(&self, part: &str) -> Vec<String> {
        self.find(part, |line| [&*line.message, &line.fields].concat())
    }

    /// Waits in real time for a message that contains `part`, and returns the first one with its
    /// fields. A runtime logs on a thread of its own, so a line may arrive after the call that
    /// caused it has returned. All earlier lines of that runtime have arrived by then.
    pub fn wait_for(&self, part: &str) -> String {
        wait_until(part, || !self.containing(part).is_empty());
        self.with_fields(part).remove(0)
    }

    fn find(&self, part: &str, format: fn(&Line) -> String) -> Vec<String> {
        let lines = self.0.lock().unwrap();
        lines.iter().filter(|line| line.message.contains(part)).map(format).collect()
    }
}

impl slog::Drain for Messages {
    type Ok = ();
    type Err = slog::Never;

    fn log(
        &self,
        record: &slog::Record<'_>,
        values: &slog::OwnedKVList,
    ) -> Result<(), slog::Never> {
        let mut line = Line { message: record.msg().to_string(), fields: String::new() };
        slog::KV::serialize(&(record.kv(), values), record, &mut line).unwrap();
        self.0.lock().unwrap().push(line);
        Ok(())
    }
}

impl slog::Serializer for Line {
    fn emit_arguments(&mut self, key: slog::Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        self.fields += &format!(" {key}={value}");
        Ok(())
    }
}
