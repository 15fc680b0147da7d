//! Tests how the server writes its output.
#![cfg(unix)] // The test needs a Unix socket.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use jraft_example::cluster::reserve_ports;
use jraft_test_support::process::Process;

use crate::support::processes::SERVER;

/// Reads the server's output until all `phrases` have appeared, in any order. The output goes to a
/// datagram socket, so each write arrives separately. Asserts that each write ends with a newline.
fn read_lines_until(phrases: &[&str], receiver: &UnixDatagram) {
    let mut missing = phrases.to_vec();
    let mut buf = vec![0; 1 << 16];
    while !missing.is_empty() {
        let length = match receiver.recv(&mut buf) {
            // A `recv` with a timeout is interrupted by any signal, such as the SIGCHLD when
            // another test's child process exits.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            length => length.expect("the server must write another line"),
        };
        let text = str::from_utf8(&buf[..length]).unwrap();
        assert!(text.ends_with('\n'), "partial line: {text:?}");
        missing.retain(|phrase| !text.contains(phrase));
    }
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "macOS drops datagrams if their reader is slow")]
fn writes_each_line_atomically() {
    let (receiver, sender) = UnixDatagram::pair().unwrap();
    receiver.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let me = format!("127.0.0.1:{}", reserve_ports(1).unwrap()[0]);
    let start = || {
        let mut server = Command::new(SERVER);
        server.arg(dir.path()).args(["counter", &me, &me]);
        Process::start_with_socket(&mut server, sender.try_clone().unwrap())
    };
    let _first = start();
    read_lines_until(&["ready", "to leader (term"], &receiver);
    // A second server fails because the data directory is in use. Its error must also be written as
    // a whole line.
    let _second = start();
    read_lines_until(&["is in use"], &receiver);
}
