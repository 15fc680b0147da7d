//! The samples of `docs/reference/options.md`.

use super::*;

#[test]
fn options_are_set_in_three_ways() -> TestResult {
    use jraft_core::{NodeOptions, RaftGroupService};

    let mut options = NodeOptions::default(); // mostly SOFAJRaft's defaults
    options.merge(toml::Deserializer::parse("election_timeout_ms = 500")?)?; // any serde format
    options.set_pair("step_down_when_vote_timedout=false")?; // a command-line argument
    options.raft.max_read_index_lag = 1000; // the last assignment wins
    assert!(
        options
            .set_pair("electoin_timeout_ms=300")
            .unwrap_err()
            .to_string()
            .contains("election_timeout_ms")
    );

    let changed = options.rows().into_iter().filter(|row| row.value != row.default);
    for row in changed {
        println!("{} = {} ({})", row.name, row.value, row.doc);
    }
    let builder = RaftGroupService::builder("demo", "127.0.0.1:8081").options(options);
    drop(builder);
    Ok(())
}
