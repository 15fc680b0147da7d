//! Node options: defaults compared with SOFAJRaft's, accepted spellings, errors and warnings.

use std::collections::BTreeSet;

use jraft_spi::{
    ApplyTaskMode, NodeOptions, OptionError, OptionRow, OptionWarning, RaftOptions, ReadOnlyOption,
    RuntimeOptions,
};

/// One row per SOFAJRaft option, obtained by Java reflection. The columns are the options class,
/// the class that declares the field, and the field's name, type and default.
const JAVA_OPTIONS: &str = include_str!("vectors/options-1.4.1.tsv");

/// The options whose default deliberately differs from SOFAJRaft's, with our default.
const DIFFERENT_DEFAULTS: [(&str, &str); 3] = [
    ("enableLogEntryChecksum", "true"),
    ("maxElectionDelayMs", "200"),
    ("maxLogsInMemoryBytes", "268435456"),
];

/// Options that SOFAJRaft does not have.
const EXTENSIONS: [&str; 20] = [
    "database_cache_bytes",
    "disable_sql",
    "evaluation_timeout_ms",
    "hash_check_interval_secs",
    "log_dir_bytes",
    "log_elections",
    "log_retention_bytes",
    "log_retention_for_peer_bytes",
    "max_call_bytes",
    "max_connections",
    "max_frame_bytes",
    "max_open_requests_per_connection",
    "min_free_disk_bytes",
    "prefer_higher_priority",
    "request_timeout_ms",
    "rpc_protocol",
    "shutdown_timeout_ms",
    "snapshot_bytes_per_sec",
    "snapshot_log_bytes",
    "wal_segment_bytes",
];

/// SOFAJRaft options that are accepted with a warning, and have no field here.
const IGNORED_OPTIONS: [&str; 20] = [
    "applyBatch",
    "cliRpcThreadPoolSize",
    "decayPriorityGap",
    "disruptorPublishEventWaitTimeoutSecs",
    "enableBoltReconnect",
    "enableMetrics",
    "enableRpcChecksum",
    "fileCheckHole",
    "maxAppendBufferSize",
    "openStatistics",
    "raftRpcThreadPoolSize",
    "rpcProcessorThreadPoolSize",
    "sharedElectionTimer",
    "sharedSnapshotTimer",
    "sharedStepDownTimer",
    "sharedTimerPool",
    "sharedVoteTimer",
    "startupOldStorage",
    "syncMeta",
    "timerPoolSize",
];

/// SOFAJRaft options that are rejected.
const UNSUPPORTED: [&str; 10] = [
    "appendEntriesExecutors",
    "fsm",
    "initialConf",
    "logUri",
    "metricRegistry",
    "raftMetaUri",
    "serviceFactory",
    "snapshotTempUri",
    "snapshotThrottle",
    "snapshotUri",
];

/// Returns the name and default of each option of the SOFAJRaft classes that were ported.
fn java_options() -> Vec<(&'static str, &'static str)> {
    let mut options = BTreeSet::new();
    for line in JAVA_OPTIONS.lines().skip(1) {
        let [class, _, name, _, default] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("expected five columns in {line:?}")
        };
        let is_ported = ["NodeOptions", "RaftOptions", "RpcOptions"].contains(&class);
        // Skip the field that holds the nested `RaftOptions`, and the static constants.
        if is_ported && name != "raftOptions" && !name.ends_with("(constant)") {
            options.insert((name, default));
        }
    }
    options.into_iter().collect()
}

fn snake_case(java: &str) -> String {
    java.chars().fold(String::new(), |mut name, c| {
        if c.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(c.to_ascii_lowercase());
        name
    })
}

/// Returns the value, default and documentation of the option `name`, if it exists.
fn row(options: &NodeOptions, name: &str) -> Option<OptionRow> {
    options.rows().into_iter().find(|row| row.name == name)
}

fn value(options: &NodeOptions, name: &str) -> String {
    row(options, name).expect(name).value
}

fn warned_options(warnings: &[OptionWarning]) -> Vec<&'static str> {
    let mut names: Vec<_> = warnings.iter().map(|warning| warning.name).collect();
    names.sort_unstable();
    names
}

/// Returns options in which every value differs from its default.
fn all_non_default_options() -> NodeOptions {
    let mut options = NodeOptions::default();
    for row in options.rows() {
        let new_value = match row.name {
            "read_only_options" => "lease_based".to_owned(),
            "apply_task_mode" => "blocking".to_owned(),
            "rpc_protocol" => "grpc".to_owned(),
            "max_frame_bytes" => "8000000".to_owned(),
            _ => match row.value.as_str() {
                "true" => "false".to_owned(),
                "false" => "true".to_owned(),
                number => (number.parse::<i64>().expect(row.name) + 1).to_string(),
            },
        };
        options.set(row.name, &new_value).expect(row.name);
        assert_eq!(value(&options, row.name), new_value);
    }
    options
}

#[test]
fn defaults_match_sofajraft_except_where_listed() {
    let default = NodeOptions::default();
    let (mut different, mut ignored, mut unsupported) = (vec![], vec![], vec![]);
    let mut java_names = BTreeSet::new();
    for (name, java_default) in java_options() {
        let snake = snake_case(name);
        if let Some(row) = row(&default, &snake) {
            let (_, documented) = row.doc.split_once("SOFAJRaft: ").expect(row.doc);
            let documented = documented.split([',', ')']).next();
            assert_eq!(
                documented,
                Some(java_default),
                "the doc of {snake} must state SOFAJRaft's default"
            );
            let mut options = NodeOptions::default();
            let java_default = match options.set(name, java_default) {
                Ok(_) => value(&options, &snake),
                Err(_) => java_default.to_owned(),
            };
            if row.default != java_default {
                different.push((name, row.default));
            }
            assert_eq!(row.value, value(&default, &snake));
            assert!(java_names.insert(snake));
            continue;
        }
        match NodeOptions::default().set(name, java_default) {
            Ok(warnings) => {
                assert_eq!(warned_options(&warnings), [snake]);
                ignored.push(name);
            }
            Err(OptionError::Unsupported { .. }) => unsupported.push(name),
            Err(other) => panic!("{other}"),
        }
    }
    let different: Vec<_> =
        different.iter().map(|(name, default)| (*name, default.as_str())).collect();
    assert_eq!(different, DIFFERENT_DEFAULTS);
    assert_eq!(ignored, IGNORED_OPTIONS);
    assert_eq!(unsupported, UNSUPPORTED);

    let rows = default.rows();
    let mut extensions: Vec<_> = rows.iter().filter(|row| !java_names.contains(row.name)).collect();
    extensions.sort_unstable_by_key(|row| row.name);
    assert_eq!(extensions.iter().map(|row| row.name).collect::<Vec<_>>(), EXTENSIONS);
    assert!(extensions.iter().all(|row| row.doc.ends_with("not in SOFAJRaft).")), "{extensions:?}");
}

#[test]
fn defaults_are_valid_without_warnings() {
    let options = NodeOptions::default();
    options.validate().unwrap();
    assert_eq!(options.warnings(), []);
    assert_eq!(options.runtime.wal_segment_bytes, 64 * 1024 * 1024);
    assert_eq!(options.runtime.frame_limit(), 64 * 1024 * 1024);
    assert_eq!(options.runtime.max_connections, 1024);
    assert_eq!(options.runtime.max_open_requests_per_connection, 4096);
}

#[test]
fn rows_have_unique_names_and_single_line_docs() {
    let rows = NodeOptions::default().rows();
    assert_eq!(rows[0].name, "election_timeout_ms");
    assert_eq!(rows.iter().map(|row| row.name).collect::<BTreeSet<_>>().len(), rows.len());
    for row in &rows {
        assert!(row.doc.ends_with(").") && !row.doc.contains('\n') && !row.doc.contains("  "));
        assert_eq!(row.value, row.default);
    }
}

#[test]
fn set_accepts_every_name_style() {
    for name in [
        "max_entries_size",
        "maxEntriesSize",
        "raft.max_entries_size",
        "raft.maxEntriesSize",
        "raft_options.max_entries_size",
        "raftOptions.maxEntriesSize",
    ] {
        let mut options = NodeOptions::default();
        assert_eq!(options.set(name, "7").unwrap(), [], "{name}");
        let mut expected = NodeOptions::default();
        expected.raft.max_entries_size = 7;
        assert_eq!(options, expected, "{name}");
    }
    let mut options = NodeOptions::default();
    options.set_pair(" rpcDefaultTimeout = 9 ").unwrap();
    options.set_pair("electionTimeoutMs=77").unwrap();
    assert_eq!((options.rpc_default_timeout, options.election_timeout_ms), (9, 77));
}

#[test]
fn enum_options_accept_sofajraft_spellings() {
    let mut options = NodeOptions::default();
    for (text, expected) in [
        ("ReadOnlyLeaseBased", ReadOnlyOption::LeaseBased),
        ("ReadOnlySafe", ReadOnlyOption::Safe),
        ("lease_based", ReadOnlyOption::LeaseBased),
        ("safe", ReadOnlyOption::Safe),
    ] {
        options.set("readOnlyOptions", text).unwrap();
        assert_eq!(options.raft.read_only_options, expected);
    }
    options.set("applyTaskMode", "Blocking").unwrap();
    assert_eq!(options.apply_task_mode, ApplyTaskMode::Blocking);
    let error = options.set("apply_task_mode", "sometimes").unwrap_err().to_string();
    assert_eq!(
        error,
        "option `apply_task_mode` cannot be `sometimes`: expected `non_blocking` or `blocking`"
    );
}

#[test]
fn merges_nested_and_flat_toml_and_json() {
    let mut expected = NodeOptions::default();
    expected.election_timeout_ms = 300;
    expected.apply_task_mode = ApplyTaskMode::Blocking;
    expected.raft.step_down_when_vote_timedout = false;
    expected.raft.max_logs_in_memory_bytes = -1;
    expected.runtime.max_connections = 700;
    for file in [
        "election_timeout_ms = 300\napply_task_mode = 'blocking'\n\
         [raft]\nstep_down_when_vote_timedout = false\nmax_logs_in_memory_bytes = -1\n\
         [runtime]\nmax_connections = 700",
        "electionTimeoutMs = 300\napplyTaskMode = 'Blocking'\n\
         raftOptions = { stepDownWhenVoteTimedout = false, maxLogsInMemoryBytes = -1 }\n\
         runtime = { maxConnections = 700 }",
        "election_timeout_ms = '300'\napplyTaskMode = 'Blocking'\nmax_connections = 700\n\
         step_down_when_vote_timedout = 'false'\nmaxLogsInMemoryBytes = -1",
        "election_timeout_ms = 300\napplyTaskMode = 'Blocking'\nruntime.maxConnections = 700\n\
         raft.stepDownWhenVoteTimedout = false\nraft_options.maxLogsInMemoryBytes = -1",
    ] {
        let mut options = NodeOptions::default();
        assert_eq!(options.merge(toml::Deserializer::parse(file).unwrap()).unwrap(), []);
        assert_eq!(options, expected, "{file}");
        assert_eq!(toml::from_str::<NodeOptions>(file).unwrap(), expected, "{file}");

        let json = toml::from_str::<toml::Table>(file).unwrap();
        let json = serde_json::to_string(&json).unwrap();
        let mut options = NodeOptions::default();
        options.merge(&mut serde_json::Deserializer::from_str(&json)).unwrap();
        assert_eq!(options, expected, "{json}");
    }
}

#[test]
fn merge_keeps_options_that_it_does_not_set() {
    let mut options = NodeOptions::default();
    options.raft.max_replicator_inflight_msgs = 5;
    options.merge(toml::Deserializer::parse("raft.max_body_size = 6").unwrap()).unwrap();
    options.set("maxEntriesSize", "7").unwrap();
    let raft = &options.raft;
    assert_eq!(
        (raft.max_replicator_inflight_msgs, raft.max_body_size, raft.max_entries_size),
        (5, 6, 7)
    );
}

#[test]
fn raft_and_rpc_sections_accept_only_their_own_options() {
    let raft: RaftOptions =
        toml::from_str("maxReplicatorInflightMsgs = 3\nmax_body_size = 4").unwrap();
    assert_eq!(
        (raft.max_replicator_inflight_msgs, raft.max_body_size, raft.max_entries_size),
        (3, 4, 1024)
    );
    let runtime: RuntimeOptions = serde_json::from_str(r#"{"rpcConnectTimeoutMs": 8}"#).unwrap();
    assert_eq!(runtime.rpc_connect_timeout_ms, 8);
    let error =
        serde_json::from_str::<RuntimeOptions>(r#"{"maxReplicatorInflightMsgs": 8}"#).unwrap_err();
    let expected = "unknown option `runtime.maxReplicatorInflightMsgs`; did you mean `raft.maxReplicatorInflightMsgs`?";
    assert!(error.to_string().starts_with(expected), "{error}");
}

#[test]
fn options_round_trip() {
    let options = all_non_default_options();
    for row in options.rows() {
        assert_ne!(row.value, row.default, "{}", row.name);
    }
    let text = toml::to_string(&options).unwrap();
    let mut parsed_options = NodeOptions::default();
    let warnings = parsed_options.merge(toml::Deserializer::parse(&text).unwrap()).unwrap();
    assert_eq!(parsed_options, options);
    assert!(warnings.is_empty(), "{warnings:?}");
    let json = serde_json::to_string(&options).unwrap();
    assert_eq!(serde_json::from_str::<NodeOptions>(&json).unwrap(), options);

    let mut options_from_rows = NodeOptions::default();
    for row in options.rows() {
        options_from_rows.set(row.name, &row.value).unwrap();
    }
    assert_eq!(options_from_rows, options);
}

#[test]
fn accepts_names_as_seata_spells_them() {
    let text = "election-timeout-ms = 500\nsnapshot-interval = 600\napply-batch = 32\n\
                max-append-bufferSize = 262144\n[raft-options]\ndisruptor-buffer-size = 4096";
    let mut options = NodeOptions::default();
    let warnings = options.merge(toml::Deserializer::parse(text).unwrap()).unwrap();
    assert_eq!(warned_options(&warnings), ["apply_batch", "max_append_buffer_size"]);
    assert_eq!(options.election_timeout_ms, 500);
    assert_eq!(options.snapshot_interval_secs, 600);
    assert_eq!(options.raft.disruptor_buffer_size, 4096);

    let twice = toml::Deserializer::parse("apply-batch = 1\napplyBatch = 2").unwrap();
    assert!(matches!(options.merge(twice), Err(OptionError::Duplicate { .. })));
}

#[test]
fn suggests_nearest_name_in_same_case_style() {
    for (name, nearest) in [
        ("electoin_timeout_ms", Some("election_timeout_ms")),
        ("electionTimoutMs", Some("electionTimeoutMs")),
        ("ElectionTimeoutMs", Some("electionTimeoutMs")),
        ("election-timout-ms", Some("election_timeout_ms")),
        ("election_timeout", Some("election_timeout_ms")),
        ("election_timeoutMs", Some("electionTimeoutMs")),
        ("sycn", Some("sync")),
        ("raft.maxReplicatorInflihgtMsgs", Some("raft.maxReplicatorInflightMsgs")),
        ("raft.max_connections", Some("runtime.max_connections")),
        ("runtime.election_timeout_ms", Some("election_timeout_ms")),
        ("timerPoolsize", Some("timerPoolSize")),
        ("colour", None),
        ("", None),
        ("log.sync", None),
    ] {
        let error = NodeOptions::default().set(name, "1").unwrap_err();
        let nearest = nearest.map(str::to_owned);
        assert_eq!(error, OptionError::Unknown { name: name.to_owned(), nearest });
    }
    let error = NodeOptions::default().set("sycn", "true").unwrap_err();
    assert_eq!(error.to_string(), "unknown option `sycn`; did you mean `sync`?");
    let error = NodeOptions::default().set("colour", "red").unwrap_err();
    assert_eq!(error.to_string(), "unknown option `colour`");
    let long_name = "election_timeout_ms".repeat(1000);
    let error = NodeOptions::default().set(&long_name, "1").unwrap_err();
    assert_eq!(error, OptionError::Unknown { name: long_name, nearest: None });
}

#[test]
fn invalid_file_leaves_options_unchanged() {
    for (file, part_of_error) in [
        ("sync = false\nsycn = true", "did you mean `sync`?"),
        (
            "sync = false\nraft.maxReplicatorInflihgtMsgs = 3",
            "unknown option `raft.maxReplicatorInflihgtMsgs`; did you mean `raft.maxReplicatorInflightMsgs`?",
        ),
        ("sync = false\nrft = { sync = true }", "did you mean `raft`?"),
        ("sync = false\nraft = 5", "`raft` cannot be `5`: expected a table of options"),
        (
            "sync = false\nmax_replicator_inflight_msgs = 0",
            "`max_replicator_inflight_msgs` cannot be `0`: expected an integer from 1 to",
        ),
        (
            "sync = false\nmax_replicator_inflight_msgs = 1.5",
            "`max_replicator_inflight_msgs` cannot be `1.5`",
        ),
        (
            "sync = false\nmax_replicator_inflight_msgs = [1]",
            "`max_replicator_inflight_msgs` cannot be `a list`",
        ),
        (
            "sync = false\nmax_replicator_inflight_msgs = { x = 1 }",
            "`max_replicator_inflight_msgs` cannot be `a table`",
        ),
        ("sync = false\nraft.sync = false", "`sync` is given twice"),
        (
            "max_replicator_inflight_msgs = 3\nraftOptions.maxReplicatorInflightMsgs = 3",
            "is given twice",
        ),
        ("timer_pool_size = 3\ntimerPoolSize = 3", "is given twice"),
        ("sync = false\nfsm = 'com.example.Fsm'", "`.start(fsm)`"),
    ] {
        let mut options = NodeOptions::default();
        let error = options.merge(toml::Deserializer::parse(file).unwrap()).unwrap_err();
        assert!(error.to_string().contains(part_of_error), "{file}: {error}");
        assert_eq!(options, NodeOptions::default(), "{file}");
        let error = toml::from_str::<NodeOptions>(file).unwrap_err();
        assert!(error.to_string().contains(part_of_error), "{file}: {error}");
    }
    for (json, part_of_error) in [
        ("[1]", "cannot read `a list`: expected a table of options"),
        ("7", "cannot read `7`: expected a table of options"),
        ("null", "cannot read `null`"),
        (
            r#"{"maxReplicatorInflightMsgs": null}"#,
            "`max_replicator_inflight_msgs` cannot be `null`",
        ),
        (
            r#"{"sync": false, "maxReplicatorInflightMsgs": }"#,
            "cannot read options: expected value at line 1",
        ),
    ] {
        let mut options = NodeOptions::default();
        let file = &mut serde_json::Deserializer::from_str(json);
        let error = options.merge(file).unwrap_err();
        assert!(error.to_string().contains(part_of_error), "{json}: {error}");
        assert_eq!(options, NodeOptions::default(), "{json}");
    }
}

#[test]
fn set_rejects_out_of_range_values() {
    for (name, invalid_value, valid_value) in [
        ("election_timeout_ms", "9", "10"),
        ("election_timeout_ms", "2147483648", "2147483647"),
        ("election_timeout_ms", "-1", "1000"),
        ("election_timeout_ms", "1s", "1000"),
        ("election_priority", "-2", "-1"),
        ("leader_lease_time_ratio", "0", "1"),
        ("leader_lease_time_ratio", "101", "100"),
        ("election_heartbeat_factor", "0", "1"),
        ("max_election_delay_ms", "0", "1"),
        ("max_logs_in_memory_bytes", "-2", "-1"),
        ("max_logs_in_memory_bytes", "0", "1"),
        ("max_logs_in_memory_bytes", "9223372036854775808", "9223372036854775807"),
        ("max_read_index_lag", "-2", "0"),
        ("snapshot_interval_secs", "2147483648", "-1"),
        ("wal_segment_bytes", "8191", "8192"),
        ("max_connections", "0", "1"),
        ("sync", "yes", "true"),
    ] {
        let mut options = NodeOptions::default();
        let error = options.set(name, invalid_value).unwrap_err();
        assert!(
            matches!(&error, OptionError::BadValue { name: n, value, .. } if n == name && value == invalid_value),
            "{error}"
        );
        assert_eq!(options, NodeOptions::default());
        options.set(name, valid_value).expect(name);
        assert_eq!(value(&options, name), valid_value);
        options.validate().expect(name);
    }
}

#[test]
fn validate_checks_assigned_fields() {
    type Change = fn(&mut NodeOptions);
    let invalid: [(Change, &str); 5] = [
        (
            |o| o.election_timeout_ms = 9,
            "option `election_timeout_ms` cannot be `9`: expected an integer from 10 to 2147483647: \
             heartbeats are at least 10 ms apart, so a shorter timeout would depose healthy leaders",
        ),
        (
            |o| o.runtime.max_connections = 0,
            "option `max_connections` cannot be `0`: expected an integer from 1 to 2147483647",
        ),
        (
            |o| o.raft.max_logs_in_memory_bytes = 0,
            "option `max_logs_in_memory_bytes` cannot be `0`: \
             expected -1 or an integer from 1 to 9223372036854775807",
        ),
        (
            |o| o.runtime.max_frame_bytes = 524_288,
            "option `max_frame_bytes` cannot be `524288`: \
             expected more than `max_body_size` (524288), so that a full request fits in a frame",
        ),
        (
            |o| o.raft.max_byte_count_per_rpc = 64 << 20,
            "option `max_frame_bytes` cannot be `67108864`: expected more than \
             `max_byte_count_per_rpc` (67108864), so that a full request fits in a frame",
        ),
    ];
    for (change, expected) in invalid {
        let mut options = NodeOptions::default();
        change(&mut options);
        assert_eq!(options.validate().unwrap_err().to_string(), expected);
    }
}

#[test]
fn set_pair_splits_at_first_equals_sign() {
    let mut options = NodeOptions::default();
    let error = options.set_pair("sync").unwrap_err();
    assert_eq!(error.to_string(), "cannot read `sync`: expected name=value");
    let error = options.set_pair("sync=a=b").unwrap_err();
    assert_eq!(error.to_string(), "option `sync` cannot be `a=b`: expected `true` or `false`");
    assert_eq!(options, NodeOptions::default());
}

#[test]
fn warns_about_ineffective_or_risky_options() {
    let mut options = NodeOptions::default();
    let warnings = options.set("timerPoolSize", "6").unwrap();
    assert_eq!(
        warnings[0].to_string(),
        "option `timer_pool_size`: has no effect: all nodes of a runtime share its timers"
    );
    assert_eq!(options, NodeOptions::default());
    assert!(options.set("readOnlyOptions", "ReadOnlyLeaseBased").unwrap().is_empty());
    assert_eq!(options.raft.read_only_options, ReadOnlyOption::LeaseBased);

    type Change = fn(&mut NodeOptions);
    let cases: [(Change, &[&str]); 10] = [
        (|o| o.raft.election_heartbeat_factor = 3, &[]),
        (|o| o.raft.election_heartbeat_factor = 2, &["election_heartbeat_factor"]),
        // Heartbeats are at least 10 ms apart, and three must fit in the election timeout.
        (|o| o.election_timeout_ms = 30, &[]),
        (|o| o.election_timeout_ms = 29, &["election_heartbeat_factor"]),
        (|o| o.raft.sync = false, &["sync"]),
        (|o| o.raft.enable_log_entry_checksum = false, &["enable_log_entry_checksum"]),
        (|o| o.raft.max_logs_in_memory_bytes = -1, &["max_logs_in_memory_bytes"]),
        // 524,288 is the default `max_body_size`.
        (|o| o.raft.max_logs_in_memory_bytes = 524_288, &[]),
        (|o| o.raft.max_logs_in_memory_bytes = 524_287, &["max_logs_in_memory_bytes"]),
        (|o| o.raft.max_read_index_lag = 60, &[]),
    ];
    for (change, expected) in cases {
        let mut options = NodeOptions::default();
        change(&mut options);
        assert_eq!(warned_options(&options.warnings()), expected);
    }

    let mut options = NodeOptions::default();
    options.raft.read_only_options = ReadOnlyOption::LeaseBased;
    options.leader_lease_time_ratio = 100;
    assert_eq!(warned_options(&options.warnings()), ["leader_lease_time_ratio"]);
}

#[test]
fn default_request_timeout_follows_the_election_and_evaluation_timeouts() {
    let seconds = |election_secs, evaluation_timeout_ms, request_timeout_ms| {
        let mut options = NodeOptions::default();
        options.evaluation_timeout_ms = evaluation_timeout_ms;
        options.request_timeout_ms = request_timeout_ms;
        options.request_timeout(std::time::Duration::from_secs(election_secs)).as_secs()
    };
    assert_eq!(seconds(1, 2000, 0), 5);
    assert_eq!(seconds(20, 2000, 0), 100);
    assert_eq!(seconds(1, 20_000, 0), 50);
    assert_eq!(seconds(1, 3_600_000, 0), 60);
    assert_eq!(seconds(20, 20_000, 3000), 3);
}
