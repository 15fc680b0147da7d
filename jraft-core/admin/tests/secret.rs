//! Creates a secret and credentials, and runs `jraft-admin` with each role.

use std::path::Path;

use jraft_cluster::Cluster;
use jraft_core::{RaftGroupService, block_on};
use jraft_test_support::process;
use jraft_tests::apps::Nothing;
use jraft_tests::world::World;

use crate::admin_command;
use crate::sql::Notes;

/// Runs a command line in `dir`, and returns its exit status and all its output.
fn run(dir: &Path, line: &str) -> (i32, String) {
    let output = process::run(admin_command().current_dir(dir).args(line.split(' ')));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Returns a directory with the file `secret`, and a credential for each role under its name.
fn with_credentials() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run(dir.path(), "new-secret secret").0, 0);
    for role in ["admin", "monitor", "backup", "client"] {
        let line = format!("new-credential {role} --role {role} --name x --secret secret");
        let (exit, text) = run(dir.path(), &line);
        assert!(exit == 0 && text.starts_with("created the credential "), "{text}");
    }
    dir
}

/// Checks that each command succeeds for its roles, and is denied for the others.
fn check_roles(dir: &Path, address: &str, commands: &[(&str, &[&str])]) {
    let secret = std::fs::read_to_string(dir.join("secret")).unwrap();
    let random = secret.split('.').nth(2).unwrap();
    for (command, allowed) in commands {
        for role in ["admin", "backup", "monitor", "client"] {
            let command = command.replace("ROLE", role);
            let (exit, text) = run(dir, &format!("{address} {command} --credential {role}"));
            let is_denied = exit == 1
                && (text.contains("may send")
                    || text.contains("denied")
                    || text.contains("does not allow"));
            assert!(
                if allowed.contains(&role) { exit == 0 } else { is_denied },
                "{role} {command}: {text}"
            );
            assert!(!text.contains(random), "{text}");
        }
    }
}

#[test]
fn files_are_private_and_never_replaced() {
    let dir = with_credentials();
    #[cfg(unix)]
    for name in ["secret", "admin"] {
        let permissions = dir.path().join(name).metadata().unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o777, 0o600);
    }
    let secret = std::fs::read_to_string(dir.path().join("secret")).unwrap();
    for (line, exit, expected) in [
        ("new-secret secret", 1, "exists, and is not replaced"),
        ("new-credential secret --role admin --secret secret", 1, "exists, and is not replaced"),
        ("new-credential c --role admin", 1, "add `--secret FILE`"),
        ("new-credential c --role admin --secret admin", 1, "this is a credential"),
        ("new-credential c --role client --secret secret", 2, "--name"),
        ("new-credential c --role client --name admin.jraft --secret secret", 1, "no valid name"),
        ("new-secret -", 2, "-"),
    ] {
        let (status, text) = run(dir.path(), line);
        assert!(status == exit && text.contains(expected), "{line}: {status} {text}");
    }
    assert_eq!(std::fs::read_to_string(dir.path().join("secret")).unwrap(), secret);
    assert!(!dir.path().join("c").exists());
}

#[test]
fn key_that_was_pasted_into_a_variable_is_not_printed() {
    let dir = with_credentials();
    for (variable, file) in
        [("JRAFT_CREDENTIAL", "admin"), ("JRAFT_KEY", "admin"), ("JRAFT_SECRET_FILE", "secret")]
    {
        let content = std::fs::read_to_string(dir.path().join(file)).unwrap();
        for line in ["--help", "127.0.0.1:1 status"] {
            let output =
                process::run(admin_command().env(variable, &content).args(line.split(' ')));
            let text = format!("{output:?}");
            assert!(content.lines().all(|line| !text.contains(line)), "{variable} {line}: {text}");
        }
    }
}

#[test]
fn flag_overrides_variable_of_another_identity() {
    let dir = with_credentials();
    let mut command = admin_command();
    command.current_dir(&dir).env("JRAFT_CREDENTIAL", "admin");
    let output =
        process::run(command.args("new-credential c --role admin --secret=secret".split(' ')));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn each_role_runs_only_its_commands_in_a_group() {
    let (world, dir) = (World::with_tcp(), with_credentials());
    let [me] = world.addresses();
    let runtime = world.runtime().secret(dir.path().join("secret")).build().unwrap();
    let builder = RaftGroupService::builder("notes", &*me).seeds(&*me).runtime(&runtime);
    let member = block_on(builder.data_dir(dir.path().join("data")).start_stored(Notes)).unwrap();
    assert_eq!(run(dir.path(), &format!("{me} init --secret secret")).0, 0);
    block_on(member.handle().propose(())).unwrap();

    let commands: [(&str, &[&str]); 5] = [
        ("status", &["admin", "backup", "monitor"]),
        ("backup copy-ROLE", &["admin", "backup"]),
        ("-g notes sql VALUES(1)", &["admin"]),
        ("-g notes sql --write CREATE/**/TABLE/**/t(a)", &["admin"]),
        ("check-hash", &["admin"]),
    ];
    check_roles(dir.path(), &me, &commands);
    block_on(member.shutdown()).unwrap();
}

#[test]
fn each_role_runs_only_its_commands_in_a_cluster() {
    let (world, dir) = (World::with_tcp(), with_credentials());
    let [me] = world.addresses();
    let runtime = world.runtime().secret(dir.path().join("secret")).build().unwrap();
    let builder = Cluster::builder("c", &me).runtime(&runtime).data_dir(dir.path().join("data"));
    let machine = block_on(builder.create_for_development(2).start::<Nothing>()).unwrap();

    let commands: [(&str, &[&str]); 3] = [
        ("groups", &["admin", "backup", "monitor"]),
        ("backup copy-ROLE", &["admin", "backup"]),
        ("cluster replace-after 1h", &["admin"]),
    ];
    check_roles(dir.path(), &me, &commands);
    let (_, status) = run(dir.path(), &format!("{me} status --credential monitor"));
    assert!(status.contains("MACHINE") && !status.contains("may send"), "{status}");
    block_on(machine.shutdown()).unwrap();
}
