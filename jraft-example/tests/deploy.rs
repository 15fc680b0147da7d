//! Tests the commands in `docs/deploy/compose.yml`. `tests/chart.py` tests the Helm chart.

use clap::Parser;
use jraft_example::server::ServerArgs;
use serde_json::Value;

const COMPOSE_FILE: &str = include_str!("../../docs/deploy/compose.yml");

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string, got {value}"))
}

#[test]
fn commands_in_compose_file_are_valid() {
    let compose: Value = serde_yaml_ng::from_str(COMPOSE_FILE).unwrap();
    let services = &compose["services"];
    for name in ["a", "b", "c"] {
        let command = text(&services[name]["command"]).split(' ');
        let args = ServerArgs::try_parse_from(command).unwrap();
        assert_eq!(args.me.to_string(), format!("{name}:8081"));
        let is_seed = args.seeds.as_ref().is_some_and(|seeds| seeds.contains(&args.me));
        assert!(is_seed && args.status.is_some(), "{args:?}");
        // A volume name needs more than one letter, because Docker interprets `c:/data` as a
        // Windows path.
        let (volume, _) = text(&services[name]["volumes"][0]).split_once(':').unwrap();
        assert!(volume.len() > 1, "the name of the volume {volume:?} is too short");
    }
}
