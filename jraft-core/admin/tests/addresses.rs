//! Runs `jraft-admin` with addresses that are spelled differently from those of the members.

use jraft_core::block_on;
use jraft_test_support::process;
use jraft_tests::cluster;
use jraft_tests::world::World;

use crate::admin_command;

#[test]
fn members_keep_their_spelling_and_commands_accept_any() {
    let world = World::with_tcp();
    let dir = tempfile::tempdir().unwrap();
    let [first, second] =
        world.addresses().map(|address| address.replace("127.0.0.1", "LocalHost"));
    let start = |me: &str, peers: &str, name: &str| {
        let options = cluster::options(/* election_timeout_ms */ 300);
        cluster::start(&world, "unit", me, peers, &dir.path().join(name), &options).unwrap().0
    };
    let stopped = start(&first, &first, "first");
    world.until("it leads", || stopped.node().is_leader());
    block_on(stopped.shutdown()).unwrap();
    let members = [start(&first, &first, "first"), start(&second, "", "second")];

    let run = |command: &str| {
        let peers = format!(" {}, ", first.to_uppercase());
        let typed = format!("{} ", second.to_lowercase());
        let arguments = command.split(' ').map(|word| word.replace("SECOND", &typed));
        let mut admin = admin_command();
        let output = process::run(admin.env("JRAFT_PEERS", peers).arg("-gunit").args(arguments));
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(run("add-learner SECOND"), second);
    assert_eq!(run("leader"), first);
    assert!(run("groups --on SECOND").contains("unit"));
    run("can-restart SECOND --wait 60");
    assert_eq!(run("promote SECOND"), format!("{first} {second}"));
    assert_eq!(run("remove SECOND"), first);
    for member in members {
        block_on(member.shutdown()).unwrap();
    }
}

#[test]
fn lists_and_durations_are_parsed_alike_in_all_commands() {
    let dir = tempfile::tempdir().unwrap();
    for command in [
        "a:1,|cluster|drain|a:1, b:1,|c:1",
        "a:1|cluster|recover| a:1,",
        "cluster|readdress|data|a:1 = x:1, b:1=y:1,",
        "a:1|sql|--time-limit|60",
        "a:1|sql|--time-limit| 1.5",
        "a:1|why|--since|90",
        "a:1|cluster|replace-after|600",
        "a:1|status|--wait|2 min",
    ] {
        let mut admin = admin_command();
        // These arguments end the command after all values are parsed, and before it connects.
        admin.current_dir(&dir).args(["--group=g", "--cert=absent", "--key=absent", "--ca=absent"]);
        let output = process::run(admin.args(command.split('|')));
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!error.contains("invalid value"), "{command}: {error}");
        assert!(error.contains("absent") || error.contains("omit `--group`"), "{command}: {error}");
    }
}
