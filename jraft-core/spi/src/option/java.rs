//! Option name handling: `camelCase`, `snake_case` and `kebab-case`, SOFAJRaft options without an
//! equivalent, and spelling suggestions.

/// SOFAJRaft options that are accepted and ignored, with the warning for each.
pub(super) const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("shared_timer_pool", TIMERS),
    ("timer_pool_size", TIMERS),
    ("shared_election_timer", TIMERS),
    ("shared_vote_timer", TIMERS),
    ("shared_step_down_timer", TIMERS),
    ("shared_snapshot_timer", TIMERS),
    ("cli_rpc_thread_pool_size", THREADS),
    ("raft_rpc_thread_pool_size", THREADS),
    ("rpc_processor_thread_pool_size", THREADS),
    ("file_check_hole", "has no effect: snapshot files are read in full, including holes"),
    ("open_statistics", "has no effect: it enables RocksDB statistics, and RocksDB is not used"),
    (
        "disruptor_publish_event_wait_timeout_secs",
        "has no effect: a full queue rejects tasks as busy instead of waiting",
    ),
    ("apply_batch", "has no effect: all queued tasks are processed in one batch"),
    ("max_append_buffer_size", "has no effect: each write takes all queued entries, up to 4 MiB"),
    ("sync_meta", "has no effect: the term and vote are always fsynced"),
    ("enable_metrics", "has no effect: metrics are always collected"),
    (
        "enable_rpc_checksum",
        "has no effect: outgoing frames use bolt version 1, which has no checksum",
    ),
    ("decay_priority_gap", "has no effect: the target priority drops to the next lower priority"),
    ("startup_old_storage", "has no effect: there is no older log format"),
    ("enable_bolt_reconnect", "has no effect: lost connections are always reopened on demand"),
];

/// SOFAJRaft options that are not supported because their values are Java objects or paths, each
/// with a message that names the replacement.
pub(super) const UNSUPPORTED: &[(&str, &str)] = &[
    ("fsm", "pass the state machine to the builder: `.start(fsm)`"),
    ("initial_conf", "pass the initial members to the builder: `.initial_conf(..)`"),
    ("log_uri", DATA_DIR),
    ("raft_meta_uri", DATA_DIR),
    ("snapshot_uri", DATA_DIR),
    ("snapshot_temp_uri", DATA_DIR),
    (
        "service_factory",
        "pass storages to the builder: `.log_engine(..)`, \
         `.snapshot_storage(..)`",
    ),
    ("snapshot_throttle", "use the option `snapshot_bytes_per_sec`"),
    ("metric_registry", "each node owns its metrics"),
    (
        "append_entries_executors",
        "threads belong to the runtime; pass one to the builder: `.runtime(..)`",
    ),
];

const TIMERS: &str = "has no effect: all nodes of a runtime share its timers";
const THREADS: &str = "has no effect: threads belong to the runtime, and none blocks on a request";
const DATA_DIR: &str =
    "pass the directory for the log, metadata and snapshots to the builder: `.data_dir(path)`";

/// The maximum length of an unknown option name for which a spelling is suggested. This bounds the
/// cost of computing edit distances.
const MAX_NAME_LEN: usize = 64;

/// Returns the `(name, message)` pair for `name`.
pub(super) fn find_message(
    list: &[(&'static str, &'static str)],
    name: &str,
) -> Option<(&'static str, &'static str)> {
    list.iter().find(|(option, _)| *option == name).copied()
}

/// Converts a name in any of the three styles to `snake_case`. Returns `None` for a mix of
/// `camelCase` and `snake_case`. Seata mixes the other two, as in `max-append-bufferSize`.
pub(super) fn snake_case(input: &str) -> Option<String> {
    // This is the only option that Seata has renamed.
    if input == "snapshot-interval" {
        return Some("snapshot_interval_secs".to_owned());
    }
    if !is_camel_case(input) {
        return Some(input.replace('-', "_"));
    }
    let is_pure_camel_case =
        !input.contains('_') && !input.starts_with(|letter: char| letter.is_ascii_uppercase());
    is_pure_camel_case.then(|| insert_underscores(input))
}

/// Returns the entry of `names` that is closest to `input`, if any is close enough.
pub(super) fn nearest_name(
    input: &str,
    names: impl IntoIterator<Item = &'static str>,
) -> Option<&'static str> {
    if input.len() > MAX_NAME_LEN {
        return None;
    }
    let normalized_input = insert_underscores(input);
    let max_distance = (normalized_input.len() / 3).max(1);
    let (distance, name) = names
        .into_iter()
        .map(|name| (strsim::osa_distance(&normalized_input, name), name))
        .min_by_key(|(distance, _)| *distance)?;
    (distance <= max_distance).then_some(name)
}

/// Converts `name` to the case style of `input`.
pub(super) fn match_case_style(input: &str, name: &str) -> String {
    if is_camel_case(input) { camel_case(name) } else { name.to_owned() }
}

fn is_camel_case(input: &str) -> bool {
    input.contains(|letter: char| letter.is_ascii_uppercase())
}

/// Lowercases `input`, and puts an underscore before each word that began with a capital letter,
/// and in place of each hyphen.
fn insert_underscores(input: &str) -> String {
    let mut name = String::with_capacity(input.len() + 8);
    for letter in input.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() && !name.ends_with('_') {
            name.push('_');
        }
        name.push(if letter == '-' { '_' } else { letter.to_ascii_lowercase() });
    }
    name
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut camel = words.next().unwrap_or_default().to_owned();
    for word in words {
        let (first, rest) = word.split_at(word.len().min(1));
        camel += &first.to_ascii_uppercase();
        camel += rest;
    }
    camel
}
