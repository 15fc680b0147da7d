//! Tests the commands in `docs/deploy` by running them as local processes, without containers.
#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::Parser;
use jraft_core::Runtime;
use jraft_core::admin::CliService;
use jraft_example::cluster::reserve_ports;
use jraft_example::real_time;
use jraft_example::server::ServerArgs;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Child;

use crate::support::processes::{self, CLIENT, SERVER, run, stderr};

/// Parses the YAML documents of a file.
fn read_yaml(file: &str) -> Vec<Value> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/deploy");
    let text = fs::read_to_string(dir.join(file)).unwrap();
    let documents = serde_yaml_ng::Deserializer::from_str(&text);
    documents.map(|document| Value::deserialize(document).unwrap()).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string, got {value}"))
}

/// A local process that stands in for a pod of the Kubernetes manifest, with local addresses in
/// place of host names.
struct Pod {
    /// The address of the Raft port.
    me: String,
    /// The address of the HTTP status port.
    status_address: String,
    _process: Child,
}

impl Pod {
    fn start(container: &Value, me: &str, initial_conf: &str, data: &Path) -> Self {
        let status_address = format!("127.0.0.1:{}", reserve_ports(1).unwrap()[0]);
        let mut script = text(&container["args"][0]).to_owned();
        for (name, local_value) in [
            ("$HOSTNAME.orders:8081", me),
            ("0.0.0.0:8081", me),
            ("0.0.0.0:9090", &status_address),
            ("counter-server /data", &format!("{SERVER} {}", data.display())),
        ] {
            assert!(script.contains(name), "{name} is not in {script}");
            script = script.replace(name, local_value);
        }
        let shell = text(&container["command"][0]);
        let script = format!("INITIAL_CONF={initial_conf}\n{script}");
        let process = processes::start(shell, &[text(&container["command"][1]), &script]);
        Self { me: me.to_owned(), status_address, _process: process }
    }

    /// Returns the HTTP status of a probe, or `None` if the request fails.
    async fn probe(&self, probe: &Value) -> Option<u16> {
        let mut stream = TcpStream::connect(&self.status_address).await.ok()?;
        let path = text(&probe["httpGet"]["path"]);
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.status_address);
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        response.split(' ').nth(1)?.parse().ok()
    }

    async fn wait_for_status(&self, probe: &Value, status: u16) {
        for _ in 0..1200 {
            if self.probe(probe).await == Some(status) {
                return;
            }
            real_time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{} did not respond to {probe} with {status} within a minute", self.me);
    }
}

#[tokio::test]
#[ignore = "takes several seconds"]
async fn three_pods_bootstrap_and_fourth_waits_to_be_added() {
    let manifest = read_yaml("kubernetes.yaml");
    let stateful_set = manifest.iter().find(|item| item["kind"] == "StatefulSet").unwrap();
    let container = &stateful_set["spec"]["template"]["spec"]["containers"][0];
    let [live, ready] = [&container["livenessProbe"], &container["readinessProbe"]];
    let addresses: Vec<String> =
        reserve_ports(4).unwrap().iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut initial_conf = text(&container["env"][0]["value"]).to_owned();
    for (number, address) in addresses[..3].iter().enumerate() {
        initial_conf = initial_conf.replace(&format!("orders-{number}.orders:8081"), address);
    }
    assert_eq!(initial_conf, addresses[..3].join(","));

    let dir = tempfile::tempdir().unwrap();
    let start = |number: usize| {
        let data = dir.path().join(number.to_string());
        Pod::start(container, &addresses[number], &initial_conf, &data)
    };
    let pods = [0, 1, 2].map(start);
    for pod in &pods {
        pod.wait_for_status(ready, 200).await;
        assert_eq!(pod.probe(live).await, Some(200));
    }
    let output = run(CLIENT, &["orders", &initial_conf, "add", "5"]).await;
    assert!(output.status.success(), "{}", stderr(&output));

    let fourth = start(3);
    fourth.wait_for_status(live, 200).await;
    fourth.wait_for_status(ready, 503).await;
    let runtime = Runtime::new().unwrap();
    let [conf, me] = [&initial_conf, &fourth.me];
    let group = "orders".parse().unwrap();
    let cli = CliService::new(&runtime);
    cli.add_peer(&group, &conf.parse().unwrap(), &me.parse().unwrap()).await.unwrap();
    fourth.wait_for_status(ready, 200).await;
}

/// TLS is enabled in three rolling restarts (rounds). They differ only in the variable `PLAIN`,
/// which holds the flags that permit plaintext connections. The patch `kubernetes-tls.yaml` sets
/// `PLAIN` for the first round. The values for the other two rounds are copied from
/// `docs/deploy/README.md`.
#[tokio::test]
#[ignore = "takes several seconds"]
async fn pods_enable_tls_in_three_rounds() {
    let manifest = read_yaml("kubernetes.yaml");
    let stateful_set = manifest.iter().find(|item| item["kind"] == "StatefulSet").unwrap();
    let script = text(&stateful_set["spec"]["template"]["spec"]["containers"][0]["args"][0]);
    let script = script.replace("exec counter-server", "exec echo counter-server");
    let patch = &read_yaml("kubernetes-tls.yaml")[0];
    let env = patch["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap();
    let value = |name: &str| text(&env.iter().find(|item| item["name"] == name).unwrap()["value"]);
    // For each round: the value of `PLAIN`, and the expected `[accept_plain, connect_plain]` flags.
    let rounds =
        [(value("PLAIN"), [true, true]), ("--accept-plain", [true, false]), ("", [false; 2])];
    for (plain, expected) in rounds {
        let tls = value("TLS");
        let script =
            format!("HOSTNAME=orders-0 INITIAL_CONF=- TLS='{tls}' PLAIN='{plain}'\n{script}");
        let line = run("sh", &["-c", &script]).await.stdout;
        let line = String::from_utf8(line).unwrap();
        let args = ServerArgs::try_parse_from(line.split_whitespace()).unwrap();
        assert!(args.certificates.cert.is_some(), "{line}");
        assert_eq!([args.access.accept_plain, args.access.connect_plain], expected, "{line}");
    }
}

#[test]
fn commands_in_compose_file_are_valid() {
    let services = &read_yaml("compose.yml")[0]["services"];
    for name in ["a", "b", "c"] {
        let command = text(&services[name]["command"]).split(' ');
        let args = ServerArgs::try_parse_from(command).unwrap();
        assert_eq!(args.me.to_string(), format!("{name}:8081"));
        assert!(args.peers.contains(&args.me) && args.status.is_some(), "{args:?}");
        // A volume name needs more than one letter, because Docker interprets `c:/data` as a
        // Windows path.
        let (volume, _) = text(&services[name]["volumes"][0]).split_once(':').unwrap();
        assert!(volume.len() > 1, "the name of the volume {volume:?} is too short");
    }
}
