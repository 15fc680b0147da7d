//! The password for clients, and TLS.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::{Runtime, TlsFiles, block_on};
use jraft_test_support::certificates::{Authority, certificate_params, write_tls_files};
use jraft_test_support::files::{UTF8_BOM, utf16_with_bom};
use jraft_test_support::ports::ReservedPort;
use jraft_test_support::process::run;
use redis::cluster::ClusterClient;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::client::{check, check_all, info, read_until_closed, send_raw};
use crate::support::{Cluster, program};

fn password_file(dir: &Path, text: &str) -> String {
    let path = dir.join(format!("password{}", text.len()));
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Returns the arguments for a certificate that `issuer` has signed, and for the `trusted` CAs.
fn tls_args(dir: &Path, issuer: &Authority, trusted: &str) -> Vec<String> {
    fs::create_dir(dir).unwrap();
    write_tls_files(dir, &issuer.sign(&certificate_params(&["127.0.0.1"])), trusted);
    let files = [("cert", "own.pem"), ("key", "own.key"), ("ca", "ca.pem")];
    files.map(|(option, name)| format!("--{option}={}", dir.join(name).display())).into()
}

fn tls_runtime(dir: &Path, issuer: &Authority, trusted: &str) -> Runtime {
    fs::create_dir(dir).unwrap();
    let files = write_tls_files(dir, &issuer.sign(&certificate_params(&["127.0.0.1"])), trusted)
        .convert(TlsFiles::new);
    Runtime::builder().tls(files).build().unwrap()
}

#[test]
fn client_can_do_nothing_until_it_authenticates() {
    let mut cluster = Cluster::new(1, 1, &[]);
    let file = password_file(cluster.dir.path(), "\u{feff}secret \r\n  \r\n");
    cluster[0].add_args(&["--password-file", &file]);
    cluster.start_all();
    for (login, reply) in [
        ("AUTH secret", "OK"),
        ("AUTH default secret", "OK"),
        ("HELLO 3 AUTH default secret", "{server=redis ..."),
    ] {
        let connection = &mut cluster[0].connect();
        for line in ["AUTH secre", "AUTH ``", "AUTH admin secret", "HELLO 3 AUTH default wrong"] {
            check(connection, line, "-WRONGPASS...");
        }
        for line in
            "SET k v,GET k,FLUSHALL,INFO,CLUSTER NODES,MULTI,EVAL a 0,PING,HELLO 3,CLIENT ID"
                .split(',')
        {
            check(connection, line, "-NOAUTH...");
        }
        check(connection, login, reply);
        check_all(connection, "GET k => nil\nINCR n => :?");
    }

    let replies = read_until_closed(send_raw(
        &cluster[0],
        "*60000\r\n".to_owned() + &"$1\r\nx\r\n".repeat(5000),
    ));
    assert!(replies.contains("unauthenticated request too large"), "{replies}");

    // The errors for a client that reads nothing must not accumulate. It sends until the server
    // stops reading, or 40 MB of errors are due.
    let mut socket = send_raw(&cluster[0], "");
    socket.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    drop(socket.write_all("GET k\n".repeat(1_200_000).as_bytes()));
    let connection = &mut cluster[0].connect();
    check(connection, "AUTH secret", "OK");
    for _ in 0..100 {
        let used = info(connection, "client_memory_bytes");
        assert!(used < 1 << 20, "{used} bytes");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn serve_rejects_unprotected_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let [password, empty] = ["secret", "\n"].map(|text| password_file(dir.path(), text));
    // No machine has this address, so a start that is allowed fails later.
    let (remote, local) = ("192.0.2.1:1", "127.0.0.1:1");
    for (listen, raft, args, expected) in [
        ("0.0.0.0:1", local, &[][..], "add --password-file"),
        ("[::]:1", local, &[], "add --password-file"),
        (remote, local, &[], "add --password-file"),
        (remote, local, &["--password-file", &empty], "must have 1 to 512 bytes"),
        (remote, local, &["--password-file", &password], "cannot listen on 192.0.2.1:1"),
        (remote, remote, &["--insecure"], "cannot listen on 192.0.2.1:1"),
    ] {
        let mut command = program();
        command.args(["serve", "--exit-on-eof", "--listen", listen, "--raft", raft]);
        let output = run(command.args(args).arg("--data").arg(dir.path().join("data")));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(expected), "{listen} {raft}: {stderr}");
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn password_does_not_open_raft_port() {
    let dir = tempfile::tempdir().unwrap();
    let password = password_file(dir.path(), "secret");
    let ports = [ReservedPort::new(), ReservedPort::new()];
    let [listen, raft] = ports.each_ref().map(ReservedPort::address);
    let mut command = program();
    command.args(["serve", "--listen", &listen, "--raft", &raft, "--password-file", &password]);
    command.args(["--raft-listen", &raft.replace("127.0.0.1", "0.0.0.0")]);
    let output = run(command.arg("--data").arg(dir.path().join("data")));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("jraft-admin new-secret"), "{stderr}");
}

#[test]
fn serve_names_the_cause_if_it_cannot_use_a_file() {
    let dir = tempfile::tempdir().unwrap();
    drop(tls_args(&dir.path().join("tls"), &Authority::new("ours"), ""));
    let certificate = fs::read(dir.path().join("tls/own.pem")).unwrap();
    let der = CertificateDer::from_pem_slice(&certificate).unwrap();
    let encrypted = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let password = "--password-file=file";
    let chain = "--listen-cert=file --listen-key=tls/own.key";
    let key = "--listen-cert=tls/own.pem --listen-key=file";
    for (args, bytes, expected) in [
        (password, &b"# Production\nsecret\n"[..], "file must have one line"),
        (password, b"s\0e\0", "control character"),
        (password, b"s\xe9cret", "file is not valid UTF-8"),
        (password, &utf16_with_bom(" \r\n"), "must have 1 to 512 bytes"),
        (chain, &der, "openssl x509 -inform DER"),
        (key, encrypted, "is encrypted"),
        (key, &certificate, "file has no private key"),
    ] {
        fs::write(dir.path().join("file"), bytes).unwrap();
        let mut command = program();
        command.current_dir(&dir).args(["serve", "--exit-on-eof", "--data=data"]);
        command.args(["--listen=127.0.0.1:1", "--raft=127.0.0.1:0"]);
        let stderr = String::from_utf8(run(command.args(args.split(' '))).stderr).unwrap();
        assert!(stderr.contains(expected), "{expected}: {stderr}");
    }
}

#[test]
fn cluster_with_tls_accepts_only_certificates_of_its_ca() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let mut cluster = Cluster::new(3, 2, &[]);
    let dir = cluster.dir.path().to_owned();
    let password = password_file(&dir, "secret");
    for (index, machine) in cluster.machines.iter_mut().enumerate() {
        machine.args.extend(tls_args(&dir.join(format!("tls{index}")), &ours, &ours.pem()));
        machine.add_args(&["--password-file", &password]);
    }
    cluster.admin_runtime = tls_runtime(&dir.join("admin"), &ours, &ours.pem());
    cluster.start_all();
    cluster.wait_until_balanced();
    let client = ClusterClient::new([format!("redis://:secret@{}", cluster[0].address)]).unwrap();
    check_all(&mut client.get_connection().unwrap(), "SET a 1 => OK\nSET b 2 => OK\nGET a => 1");

    let (saved, stolen) = (dir.join("saved"), dir.join("stolen"));
    block_on(cluster.admin().backup(saved)).unwrap();
    for runtime in [
        Runtime::new().unwrap(),
        tls_runtime(&dir.join("foreign certificate"), &theirs, &(ours.pem() + &theirs.pem())),
        tls_runtime(&dir.join("foreign ca"), &theirs, &theirs.pem()),
    ] {
        cluster.admin_runtime = runtime;
        let error = block_on(cluster.admin().backup(&stolen)).unwrap_err().to_string();
        assert!(error.contains("cannot connect to a cluster") && error.contains("TLS"), "{error}");
    }
    assert!(!stolen.exists());
}

#[test]
#[ignore = "slow"]
fn rolling_restarts_enable_tls_with_roles() {
    let (mut cluster, ca) = (Cluster::start(3, &[]), Authority::new("ours"));
    let dir = cluster.dir.path().to_owned();
    let runtime = |name: &str| {
        let files = ca
            .issue_certificate(&tempfile::tempdir_in(&dir).unwrap().keep(), &[name])
            .convert(TlsFiles::new);
        Runtime::builder().tls(files).build().unwrap()
    };
    let tls = tls_args(&dir.join("machine"), &ca, &ca.pem());
    for machine in &mut cluster.machines {
        machine.args.extend(tls.clone());
        machine.add_args(&["--member=127.0.0.1", "--admin=operator"]);
        machine.add_args(&["--accept-plain", "--connect-plain"]);
    }
    for restarts in 1..=9 {
        let index = restarts % 3;
        cluster[index].kill();
        check(&mut cluster[(index + 1) % 3].connect(), "INCR n", &format!(":{restarts}"));
        cluster[index].start();
        cluster[index].args.pop();
        if restarts == 3 {
            cluster.admin_runtime = runtime("operator");
        }
        cluster.wait_until_replicated();
    }
    block_on(cluster.admin().backup(dir.join("saved"))).unwrap();
    for (runtime, expected) in [(Runtime::new().unwrap(), "TLS"), (runtime("guest"), "denied")] {
        cluster.admin_runtime = runtime;
        let error = block_on(cluster.admin().backup(dir.join("stolen"))).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn port_for_clients_serves_tls_only() {
    let (mut cluster, ca) = (Cluster::new(1, 1, &[]), Authority::new("ours"));
    let args = tls_args(&cluster.dir.path().join("tls"), &ca, "");
    cluster[0].args.extend(args[..2].iter().map(|it| it.replacen("--", "--listen-", 1)));
    // Windows tools have saved both files, and `cat` has appended the certificate to a comment.
    let [certificate, key] =
        ["tls/own.pem", "tls/own.key"].map(|name| cluster.dir.path().join(name));
    let chain = [b"# Clients\n", UTF8_BOM, &fs::read(&certificate).unwrap()].concat();
    fs::write(&certificate, chain).unwrap();
    let key_text = fs::read_to_string(&key).unwrap();
    fs::write(&key, utf16_with_bom(&key_text.replace('\n', "\r\n"))).unwrap();
    cluster.start_all();
    assert!(!read_until_closed(send_raw(&cluster[0], "PING\r\nQUIT\r\n")).contains("PONG"));

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(rustls_graviola::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let tls = ClientConnection::new(config, "127.0.0.1".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(tls, send_raw(&cluster[0], ""));
    stream.write_all(b"SETRANGE k 3999999 x\nGET k\nGET k\n").unwrap();
    let mut replies = vec![0; 10 + 2 * 4_000_012];
    stream.read_exact(&mut replies).unwrap();
    assert!(replies.starts_with(b":4000000\r\n") && replies.ends_with(b"x\r\n"));
}
