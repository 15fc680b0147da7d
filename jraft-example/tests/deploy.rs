//! Tests the commands in `docs/deploy/compose.yml`. `tests/chart.py` tests the Helm chart.

use std::path::Path;

use clap::Parser;
use jraft_example::server::ServerArgs;
use serde_json::Value;

const COMPOSE_FILE: &str = include_str!("../../docs/deploy/compose.yml");
const DOCKERFILE: &str = include_str!("../../docs/deploy/Dockerfile");

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string, got {value}"))
}

fn read_compose_file() -> Value {
    let mut compose: serde_yaml_ng::Value = serde_yaml_ng::from_str(COMPOSE_FILE).unwrap();
    compose.apply_merge().unwrap();
    serde_json::to_value(compose).unwrap()
}

/// Returns the name and the mount point of the volume in which `service` finds the file `path`.
fn volume_with<'a>(service: &'a Value, path: &str) -> Option<(&'a str, &'a str)> {
    service["volumes"].as_array()?.iter().find_map(|volume| {
        let (name, mount_point) = text(volume).trim_end_matches(":ro").split_once(':')?;
        Path::new(path).starts_with(mount_point).then_some((name, mount_point))
    })
}

/// Asserts that the service `secrets` creates `path` with `command` before `service` starts.
fn assert_is_created_for(services: &Value, service: &str, command: &str, path: &str) {
    let condition = &services[service]["depends_on"]["secrets"]["condition"];
    assert_eq!(condition, "service_completed_successfully", "{service}");
    let script = text(&services["secrets"]["command"][2]);
    assert!(script.contains(&format!("jraft-admin {command} {path}")), "{script}");
    let volume = volume_with(&services["secrets"], path).unwrap();
    assert_eq!(volume_with(&services[service], path), Some(volume), "{service}");
    let mut owned = DOCKERFILE.lines().filter(|line| line.contains("install -d -o 10001"));
    let (_, mount_point) = volume;
    assert!(owned.any(|line| line.split(' ').any(|word| word == mount_point)), "{mount_point}");
}

#[test]
fn members_get_secret_and_prometheus_only_credential() {
    let compose = read_compose_file();
    let services = &compose["services"];
    for name in ["a", "b", "c"] {
        let secret = text(&services[name]["environment"]["JRAFT_SECRET_FILE"]);
        assert_is_created_for(services, name, "new-secret", secret);
        assert_eq!(volume_with(&services["prometheus"], secret), None);
    }
    let config = text(&compose["configs"]["prometheus"]["content"]);
    let config: Value = serde_yaml_ng::from_str(config).unwrap();
    let job = &config["scrape_configs"][0];
    assert_eq!(job["scheme"], "https");
    for file in ["ca_file", "cert_file", "key_file"] {
        let credential = text(&job["tls_config"][file]);
        assert_is_created_for(services, "prometheus", "new-credential", credential);
    }
}

#[test]
fn commands_in_compose_file_are_valid() {
    let compose = read_compose_file();
    let services = &compose["services"];
    for name in ["a", "b", "c"] {
        let command = text(&services[name]["command"]).split(' ');
        let args = ServerArgs::try_parse_from(command).unwrap();
        assert_eq!(args.me.to_string(), format!("{name}:8081"));
        let is_seed = args.seeds.as_ref().is_some_and(|seeds| seeds.contains(&args.me));
        assert!(is_seed && args.status.is_some() && !args.insecure, "{args:?}");
        // A volume name needs more than one letter, because Docker interprets `c:/data` as a
        // Windows path.
        let (volume, _) = text(&services[name]["volumes"][0]).split_once(':').unwrap();
        assert!(volume.len() > 1, "the name of the volume {volume:?} is too short");
    }
}
