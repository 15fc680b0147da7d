//! `jraft-kv demo`.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use jraft_cluster::admin::Admin;
use jraft_core::{Runtime, block_on};
use jraft_test_support::process::{Process, Signal};
use rustix::process::{Pid, test_kill_process};

use crate::support::client::{check, info};
use crate::support::{EXCLUSIVE, TIMEOUT, connect, program, wait_for};

#[test]
fn demo_prints_working_commands_and_cleans_up_on_interrupt() {
    let _exclusive = EXCLUSIVE.lock();
    let (temp, log) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let (mut demo, port, text) = wait_for("free ports", || {
        let port = fastrand::u16(13_000..14_700);
        let mut command = program();
        command.args(["demo", "--port", &port.to_string()]).env("TMPDIR", temp.path());
        let mut demo = Process::start_with_log(&mut command, log.path());
        let text = wait_for("the instructions", || {
            let has_exited = demo.exit_status().is_some();
            let text = demo.stdout();
            if has_exited || text.contains("Ctrl-C stops") { Ok(text) } else { Err(text) }
        });
        if text.contains("ports are in use") { Err(text) } else { Ok((demo, port, text)) }
    });
    let lines_after =
        |prefix| text.lines().filter_map(move |line| Some(line.split_once(prefix)?.1));
    let after = |prefix| lines_after(prefix).next().unwrap_or_else(|| panic!("{text}"));
    let open = |port: u16| connect(&format!("127.0.0.1:{port}"), TIMEOUT).unwrap();

    assert_eq!(lines_after("redis-cli -p ").count(), 2, "{text}");
    for (line, reply) in lines_after("redis-cli -p ").zip(["OK", "hello"]) {
        let (port, command) = line.split_once(' ').unwrap();
        check(&mut open(port.parse().unwrap()), command, reply);
    }
    let (mut page, mut response) = (TcpStream::connect(after("http://")).unwrap(), [0; 12]);
    write!(page, "GET / HTTP/1.1\r\nHost: {}\r\n\r\n", after("http://")).unwrap();
    page.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"HTTP/1.1 200");
    let admin = Admin::new(&Runtime::new().unwrap(), after("--seeds ")).unwrap();
    assert_eq!(block_on(admin.status()).unwrap().machines.len(), 3);
    let pids = [0, 1, 2].map(|index| info(&mut open(port + index), "process_id"));
    assert_eq!(after("kill -9 "), pids[2].to_string());

    assert_eq!(fs::read_dir(&temp).unwrap().count(), 1);
    demo.signal(Signal::Interrupt);
    assert!(demo.wait().success());
    assert_eq!(fs::read_dir(&temp).unwrap().count(), 0);
    for pid in pids {
        test_kill_process(Pid::from_raw(pid as i32).unwrap()).unwrap_err();
    }
}
