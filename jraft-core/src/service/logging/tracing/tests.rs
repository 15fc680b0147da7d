//! Tests of the events that a `tracing` subscriber receives.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use slog::{Logger, debug, info, warn};
use tracing::field::{Field, Visit};
use tracing::{Event, Metadata, Subscriber, span};

use super::*;
use crate::sync::Mutex;

/// The fields of each recorded event.
type RecordedEvents = Arc<Mutex<Vec<BTreeMap<&'static str, String>>>>;

/// Records events at level INFO and above.
struct Collector(RecordedEvents);

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "jraft::node" && *metadata.level() <= tracing::Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut line =
            FieldVisitor(BTreeMap::from([("level", event.metadata().level().to_string())]));
        event.record(&mut line);
        self.0.lock().push(line.0);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        panic!("the library must not create spans")
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct FieldVisitor(BTreeMap<&'static str, String>);

impl Visit for FieldVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name(), format!("number {value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

/// Calls `emit` with a logger, and returns the `tracing` events that its log calls produce.
fn capture_events(emit: impl FnOnce(&Logger)) -> Vec<BTreeMap<&'static str, String>> {
    let events = RecordedEvents::default();
    tracing::subscriber::with_default(Collector(Arc::clone(&events)), || {
        emit(&tracing_logger().new(o!("node" => "<orders/a:1>")));
    });
    events.lock().clone()
}

#[test]
fn line_becomes_event_with_fields() {
    let lines = capture_events(|log| {
        info!(log, "leader of term {}", 3; "reason" => "timeout", "term" => 3_u64, "tries" => 2);
        warn!(log, "cannot connect"; "error" => %"refused");
    });
    let node = ("node", "<orders/a:1>");
    let expected: [&[(&str, &str)]; 2] = [
        &[
            ("level", "INFO"),
            // An unknown key has no field of its own.
            ("message", "leader of term 3, tries: 2"),
            node,
            ("reason", "timeout"),
            ("term", "number 3"),
        ],
        &[("level", "WARN"), ("message", "cannot connect"), node, ("error", "refused")],
    ];
    let expected = expected.map(|line| line.iter().map(|(key, value)| (*key, (*value).to_owned())));
    assert_eq!(lines, expected.map(Iterator::collect));
}

#[test]
fn disabled_events_are_not_formatted() {
    struct PanicOnFormat;
    impl fmt::Display for PanicOnFormat {
        fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
            panic!("a disabled event must not be formatted")
        }
    }
    assert!(
        capture_events(|log| debug!(log, "{}", PanicOnFormat; "reason" => %PanicOnFormat))
            .is_empty()
    );
}
