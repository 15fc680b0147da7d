//! Runs `jraft-admin` against a group that uses TLS.

use jraft_test_support::process;
use jraft_tests::tls::{Certificates, start_group_in};
use jraft_tests::world::World;

use crate::admin_command;

#[test]
fn admin_tool_supports_tls() {
    let (world, certificates) = (World::with_tcp(), Certificates::default());
    let (mut cluster, _runtimes) =
        start_group_in(&world, "tool", |index| certificates.issue(&format!("m{index}")));
    cluster.commit_value(1);
    let run = |arguments: &[&str]| {
        let mut command = admin_command();
        command.args([cluster.address(0), "--group", "tool", "leader"]);
        process::run(command.args(arguments))
    };
    let path = certificates.path("m0");
    let file = |name| path.join(name).display().to_string();
    let [cert, key, ca] = ["own.pem", "own.key", "ca.pem"].map(file);
    let output = run(&["--cert", &cert, "--key", &key, "--ca", &ca]);
    let leader = cluster.address(cluster.await_leader());
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), leader);
    let output = run(&[]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("requires TLS, but this process has no certificate"), "{stderr}");
    assert_eq!(
        run(&["--cert", &cert]).status.code(),
        Some(2),
        "`--cert` without `--key` must be a usage error"
    );
    cluster.shutdown();
}

#[test]
fn missing_or_foreign_certificate_is_named_without_waiting_for_a_leader() {
    let (world, certificates) = (World::with_tcp(), Certificates::default());
    let (mut cluster, _runtimes) =
        start_group_in(&world, "named", |index| certificates.issue(&format!("m{index}")));
    cluster.commit_value(1);
    let foreign = Certificates::default();
    drop(foreign.issue("m0"));
    let path = |certificates: &Certificates, file| certificates.path("m0").join(file);
    let both_cas = path(&foreign, "both.pem");
    let read_ca = |issuer| std::fs::read(path(issuer, "ca.pem")).unwrap();
    let cas = [&certificates, &foreign].map(read_ca);
    std::fs::write(&both_cas, cas.concat()).unwrap();
    let trusting = |ca| {
        let files = [path(&foreign, "own.pem"), path(&foreign, "own.key"), ca];
        ["JRAFT_CERT", "JRAFT_KEY", "JRAFT_CA"].into_iter().zip(files).collect::<Vec<_>>()
    };
    // The tool has no certificate, it rejects that of the member, or the member rejects its one.
    for files in [Vec::new(), trusting(path(&foreign, "ca.pem")), trusting(both_cas)] {
        let run = |arguments: &[&str]| {
            let mut command = admin_command();
            command.arg(cluster.address(0)).args(["-g", "named", "--json"]).envs(files.clone());
            let output = process::run(command.args(arguments));
            serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
        };
        let status = run(&["status"]);
        assert_eq!(status["problems"][0]["kind"], "access_denied", "{files:?}: {status}");
        for arguments in [&["sql", "SELECT 1"][..], &["init"], &["leader"]] {
            let error = run(arguments);
            assert_eq!(error["code"], "EACCES", "{arguments:?} with {files:?}: {error}");
        }
    }
    cluster.shutdown();
}

#[test]
fn admin_tool_reports_access_errors() {
    let (world, certificates) = (World::with_tcp(), Certificates::default());
    let files = |index| certificates.issue(&format!("m{index}")).members(["m0", "m1", "m2"]);
    let (mut cluster, _runtimes) = start_group_in(&world, "denied", files);
    cluster.commit_value(1);
    drop(certificates.issue("client"));
    for (name, arguments, expected) in [
        ("client", &["status"][..], "only monitors, backup jobs, members and admins may"),
        ("client", &["status", "-g", "denied"], "only monitors, backup jobs, members and admins"),
        ("client", &["transfer", "best", "-g", "denied"], "only admins may send this request"),
        // With `--member other`, the tool connects only to nodes whose certificate names "other".
        ("m0", &["leader", "-g", "denied", "--member", "other"], "is not listed in `members`"),
    ] {
        let mut command = admin_command();
        command.current_dir(certificates.path(name)).arg(cluster.address(0));
        command.args(arguments).args(["--cert", "own.pem", "--key", "own.key", "--ca", "ca.pem"]);
        let output = process::run(&mut command);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{arguments:?}: {text}");
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
    }
    cluster.shutdown();
}
