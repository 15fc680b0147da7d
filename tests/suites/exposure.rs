//! Ports on other than loopback addresses, and the port of the application's own server.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, SystemTime};

use jraft_cluster::Cluster;
use jraft_core::internal::RuntimeExt;
use jraft_core::internal::{Role, Secrets};
use jraft_core::option::{PlaintextPolicy, RpcProtocol};
use jraft_core::rpc::{Access, Net, TcpNet, UserMessage};
use jraft_core::{AppHandle, RaftError, RaftGroupBuilder, RaftGroupService};
use jraft_core::{Runtime, StartError, TlsFiles, block_on};
use jraft_rpc::internal::TlsNet;
use jraft_test_support::certificates::Authority;
use jraft_tests::apps::Nothing;
use jraft_tests::programs::free_addresses;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Returns a free loopback address, and the wildcard address with its port.
fn addresses() -> (String, String) {
    let [me] = free_addresses();
    (me.clone(), me.replace("127.0.0.1", "0.0.0.0"))
}

fn on_all_interfaces() -> RaftGroupBuilder {
    let (me, wildcard) = addresses();
    RaftGroupService::builder("g", &*me).initial_conf(&*me).listen(&*wildcard).in_memory()
}

fn start(builder: RaftGroupBuilder) -> Result<RaftGroupService<AppHandle<Nothing>>, StartError> {
    block_on(builder.start_app(Nothing {}))
}

/// Returns what `status` says about the access to the member of `runtime`.
fn warnings(runtime: &Runtime) -> String {
    let mut report = runtime.process_report();
    report.slow_fsync = None;
    report.warnings().collect()
}

fn new_secret(dir: &TempDir) -> std::path::PathBuf {
    let path = dir.path().join("secret");
    std::fs::write(&path, Secrets::generate(SystemTime::UNIX_EPOCH).unwrap()).unwrap();
    path
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, advice: &str) {
    let error = result.err().expect("the port must stay closed").to_string();
    assert!(error.contains(advice), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_kind_of_port_opens_to_other_hosts_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let (me, wildcard) = addresses();
    let runtime = Runtime::new().unwrap();
    let grpc =
        on_all_interfaces().configure(|options| options.runtime.rpc_protocol = RpcProtocol::Grpc);
    let machine = Cluster::builder("c", &me).listen(&wildcard).data_dir(dir.path());

    assert_refused(on_all_interfaces().start_app(Nothing {}).await, "jraft-admin new-secret");
    assert_refused(grpc.start_app(Nothing {}).await, ".insecure()");
    assert_refused(machine.create_for_development(1).start::<Nothing>().await, "--secret");
    assert_refused(runtime.listen(&*wildcard).await, "--secret");
    assert_refused(runtime.serve_status(&wildcard).await, "--secret");
    assert_refused(runtime.bind(&wildcard).await, "--secret");
    runtime.bind("localhost:0").await.unwrap();

    let with_tls = Runtime::builder().secret(new_secret(&dir)).build().unwrap();
    assert_refused(with_tls.serve_status(&wildcard).await, "serve_status_with_tls");
    drop(with_tls.serve_status_with_tls(&wildcard).await.unwrap());
}

#[test]
fn refused_member_leaves_its_data_directory_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let (me, wildcard) = addresses();
    for listen in [wildcard.clone(), wildcard.replace("0.0.0.0", "[::]")] {
        let member = RaftGroupService::builder("g", &*me).initial_conf(&*me).listen(&*listen);
        assert_refused(start(member.data_dir(dir.path())), "jraft-admin new-secret");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}

#[test]
fn secret_or_explicit_choice_opens_the_port_and_status_shows_the_choice() {
    let dir = tempfile::tempdir().unwrap();
    let secret = new_secret(&dir);
    drop(start(on_all_interfaces().secret(&secret)).unwrap());
    drop(start(on_all_interfaces().insecure()).unwrap());
    let shared = on_all_interfaces().secret(&secret).runtime(&Runtime::new().unwrap());
    assert_refused(start(shared), "call them on `Runtime::builder()`");

    let rotating = dir.path().join("rotating");
    let next = Secrets::generate(SystemTime::UNIX_EPOCH).unwrap();
    std::fs::write(&rotating, std::fs::read_to_string(&secret).unwrap() + &next).unwrap();
    let runtime = Runtime::builder().secret(rotating).build().unwrap();
    let _member = start(on_all_interfaces().runtime(&runtime)).unwrap();
    assert!(warnings(&runtime).starts_with("has not completed the rotation of the secret"));

    let migrating = TlsFiles::secret(&secret).plain(PlaintextPolicy::Accept);
    for (runtime, expected) in [
        (Runtime::builder().secret(&secret).insecure(), ""),
        (
            Runtime::builder().insecure(),
            "runs with `insecure`, so a port without TLS is open to anyone",
        ),
        (Runtime::builder().tls(migrating), "still accepts plaintext, so anyone has full access"),
    ] {
        let runtime = runtime.build().unwrap();
        let _member = start(on_all_interfaces().runtime(&runtime)).unwrap();
        assert_eq!(warnings(&runtime), expected);
    }
}

#[test]
fn own_certificates_need_a_list_of_members_or_an_explicit_choice() {
    let dir = tempfile::tempdir().unwrap();
    let files = Authority::new("ca").issue_certificate(dir.path(), &["m", "127.0.0.1"]);
    let files = files.convert(TlsFiles::new);
    let runtime = Runtime::builder().tls(files.clone()).insecure().build().unwrap();
    assert_refused(start(on_all_interfaces().runtime(&runtime)), "`--member NAME`");

    runtime.change_tls(files.clone().members(["m"])).unwrap();
    let _member = start(on_all_interfaces().runtime(&runtime)).unwrap();
    assert_eq!(warnings(&runtime), "");
    assert_refused(runtime.change_tls(files.clone()), "`--member NAME`");
    runtime.change_tls(files.trust_every_certificate()).unwrap();
    assert_eq!(warnings(&runtime), "gives every certificate of its CA full access");
}

#[tokio::test(flavor = "multi_thread")]
async fn port_of_application_names_its_clients_and_refuses_lesser_roles() {
    let dir = tempfile::tempdir().unwrap();
    let secret = new_secret(&dir);
    let runtime = Runtime::builder().secret(&secret).build().unwrap();
    let mut listener = runtime.bind("127.0.0.1:0").await.unwrap();
    let address = listener.address().clone();
    let greet = async {
        loop {
            let (mut stream, caller) = listener.accept().await;
            let name = caller.identity.map_or_else(|| "plain".to_owned(), |peer| peer.to_string());
            stream.write_all(name.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    };
    let greeting = async |files: TlsFiles| {
        let net = TlsNet::new(&runtime.env(), Arc::new(TcpNet), files).unwrap();
        let stream = net.connect(&address).await.unwrap();
        let mut stream = net.client_handshake(stream, &address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let mut text = Vec::new();
        drop(stream.read_to_end(&mut text).await);
        String::from_utf8_lossy(&text).into_owned()
    };
    let credential = |role| {
        let text = Secrets::read(&secret).unwrap().credential(role, Some("billing")).unwrap();
        std::fs::write(dir.path().join("credential"), text).unwrap();
        TlsFiles::credential(dir.path().join("credential"))
    };

    let clients = async {
        // A connection that never completes its handshake must not hold up the others.
        let _silent = TcpNet.connect(&address).await.unwrap();
        assert_eq!(greeting(credential(Role::Client)).await, "billing");
        assert_eq!(greeting(credential(Role::Admin)).await, "billing, admin.jraft");
        assert_eq!(greeting(credential(Role::Monitor)).await, "");
        assert_eq!(greeting(credential(Role::Backup)).await, "");
        let plain = || credential(Role::Client).connect_plain(true);
        assert_ne!(greeting(plain()).await, "plain");
        runtime.change_tls(TlsFiles::secret(&secret).plain(PlaintextPolicy::Accept)).unwrap();
        assert_eq!(greeting(plain()).await, "plain");
    };
    tokio::select! {
        biased;
        () = clients => {}
        () = greet => {}
    }
}

#[test]
#[ignore = "takes half a minute"]
fn shutdown_ends_although_event_loop_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let [me, machine_address] = free_addresses();
    let runtime = Runtime::new().unwrap();
    let member = RaftGroupService::builder("g", &*me).initial_conf(&*me).in_memory();
    let member = start(member.runtime(&runtime)).unwrap();
    let machine = Cluster::builder("c", &machine_address).data_dir(dir.path()).runtime(&runtime);
    let machine = block_on(machine.create_for_development(1).start::<Nothing>()).unwrap();

    let (_unblock, blocked) = mpsc::channel::<()>();
    let blocked = Mutex::new(blocked);
    let block = move |_, _| {
        blocked.lock().unwrap().recv().unwrap_err();
        async { Ok(UserMessage::new("", "")) }
    };
    runtime.on_request("block", Access::Anyone, block).unwrap();
    let client = Runtime::new().unwrap().user_client();
    let request = UserMessage::new("block", "");
    block_on(client.invoke(&me.parse().unwrap(), request, Duration::from_secs(1))).unwrap_err();

    assert!(block_on(member.shutdown()).unwrap_err().is(RaftError::ETIMEDOUT));
    assert_refused(block_on(machine.shutdown()), "the event loop has been blocked");
    assert_refused(block_on(runtime.shutdown()), "the event loop has been blocked");
}
