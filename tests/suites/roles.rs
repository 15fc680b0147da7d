//! Sends every request that a port serves with every role, and compares the results with the table
//! in SECURITY.md. A request that the table lacks fails the test.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use jraft_cluster::admin::{Admin, InitOptions};
use jraft_cluster::{BoxError, Cluster, InMemory, Replica, Sharded};
use jraft_core::client::{Api, Request};
use jraft_core::env::BoxFuture;
use jraft_core::internal::{Role, RuntimeBuilderExt, Secrets};
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Access, Identity};
use jraft_core::{App, RaftError, RaftGroupService, TlsFiles};
use jraft_db::sqlite::Sqlite;
use jraft_example::ledger::Ledger;
use jraft_rpc::bolt::Class;
use jraft_rpc::internal::{BoltRpcFactory, TlsNet};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_test_support::certificates::{Authority, certificate_params, write_tls_files};
use jraft_tests::programs::root;
use jraft_tests::world::World;
use tempfile::TempDir;

const ADDRESS: &str = "n0.corp.test:1";
/// The columns of the table.
const ROLES: [&str; 5] = ["member", "admin", "backup job", "monitor", "client"];
const LEVELS: [Access; 7] = [
    Access::Authenticated,
    Access::Anyone,
    Access::Monitor,
    Access::Backup,
    Access::MemberOrAdmin,
    Access::Member,
    Access::Admin,
];

/// The roles that a sender should have, and its settings.
type Sender = (&'static [&'static str], TlsFiles);

#[test]
fn roles_of_a_secret_match_security_md() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name)
    };
    let [secret, other] = ["secret", "other"]
        .map(|name| write(name, Secrets::generate(SystemTime::UNIX_EPOCH).unwrap()));
    let credential = |role, name| {
        let text = Secrets::read(&secret).unwrap().credential(role, Some(name)).unwrap();
        TlsFiles::credential(write(name, text))
    };
    // It trusts the server, so that the server has to refuse it.
    let both = [&other, &secret].map(|path| std::fs::read_to_string(path).unwrap()).concat();
    let senders: [Sender; 7] = [
        (&["member", "admin"], TlsFiles::secret(&secret)),
        (&["admin"], credential(Role::Admin, "ann")),
        (&["backup job"], credential(Role::Backup, "nightly")),
        (&["monitor"], credential(Role::Monitor, "prometheus")),
        (&["client"], credential(Role::Client, "admin")),
        (&[], TlsFiles::secret(write("both", both))),
        (&[], TlsFiles::secret(&secret).connect_plain(true)),
    ];
    check(TlsFiles::secret(&secret), senders.into());
}

#[test]
fn roles_of_own_certificates_match_security_md() {
    let dir = tempfile::tempdir().unwrap();
    let new_dir = || tempfile::tempdir_in(&dir).unwrap().keep();
    let [ca, other_ca] = ["corp", "foreign"].map(Authority::new);
    let certificate =
        |names: &[&str]| ca.issue_certificate(&new_dir(), names).convert(TlsFiles::new);
    let foreign = other_ca.sign(&certificate_params(&["n0.corp.test", "admin.corp.test"]));
    let foreign = write_tls_files(&new_dir(), &foreign, &(other_ca.pem() + &ca.pem()));
    let senders: [Sender; 10] = [
        (&["member"], certificate(&["n0.corp.test"])),
        (&["admin"], certificate(&["admin.corp.test"])),
        (&["member", "admin"], certificate(&["n0.corp.test", "admin.corp.test"])),
        (&["backup job"], certificate(&["nightly.corp.test"])),
        (&["monitor"], certificate(&["spiffe://corp/monitors/1"])),
        (&["client"], certificate(&["client.corp.test"])),
        (&["client"], certificate(&["*.corp.test"])),
        (&["client"], certificate(&[])),
        (&[], foreign.convert(TlsFiles::new)),
        (&[], certificate(&["n0.corp.test"]).connect_plain(true)),
    ];
    let server = certificate(&["n0.corp.test"])
        .members(["n0.corp.test"])
        .admins(["admin.corp.test"])
        .backup_jobs(["nightly.corp.test"])
        .monitors(["spiffe://corp/monitors/*"]);
    check(server, senders.into());
}

#[test]
fn monitor_is_no_member_although_every_certificate_is_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let new_dir = || tempfile::tempdir_in(&dir).unwrap().keep();
    let ca = Authority::new("corp");
    let certificate = |name| ca.issue_certificate(&new_dir(), &[name]).convert(TlsFiles::new);
    let server = certificate("n0.corp.test").trust_every_certificate().monitors(["watcher"]);
    let senders: [Sender; 2] =
        [(&["member", "admin"], certificate("any")), (&["monitor"], certificate("watcher"))];
    check(server, senders.into());
}

fn check(server: TlsFiles, senders: Vec<Sender>) {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let server = Arc::new(Transport::new(&world, server));
    let (_, admin) = senders.iter().find(|(roles, _)| roles.contains(&"admin")).unwrap();
    let _running = start_all_kinds(&world, &server, admin.clone(), &dir);

    let classes = Class::ALL.iter().filter(|class| class.name().ends_with("Request"));
    let mut requests: BTreeMap<_, _> =
        classes.map(|class| (class.short_name().to_owned(), class.name().to_owned())).collect();
    for name in server.processors.get().unwrap().names() {
        // Some names end in "/<group>/<peer>". The shard lets every client in, so it represents
        // the clients' request, and not the placement group.
        if !name.contains("placement") {
            requests.insert(name.split('/').next().unwrap().to_owned(), name);
        }
    }
    let table = documented_access();
    assert_eq!(Vec::from_iter(requests.keys()), Vec::from_iter(table.keys()));

    for (roles, files) in senders {
        let client = Transport::new(&world, files).client();
        for (request, wire_name) in &requests {
            let expected = roles.iter().any(|role| table[request].contains(role));
            let is_allowed = world.block_on(is_allowed(&*client, wire_name));
            assert_eq!(is_allowed, expected, "{roles:?}: {request}");
        }
    }
}

/// Starts a machine of a cluster, a group on SQLite with seeds, and a handler for each level of
/// access, all on one port.
fn start_all_kinds(
    world: &World,
    server: &Arc<Transport>,
    admin: TlsFiles,
    dir: &TempDir,
) -> impl Sized + use<> {
    let data_dir = |name| dir.path().join(name);
    let runtime = world.runtime().rpc_factory(Arc::clone(server) as _).build().unwrap();
    for access in LEVELS {
        let respond = |_, _| ready(Ok(UserMessage::new("done", "")));
        runtime.on_request(format!("Access::{access:?}"), access, respond).unwrap();
    }
    let group = RaftGroupService::builder("g", ADDRESS).seeds(ADDRESS).runtime(&runtime);
    let group = group.data_dir(data_dir("group")).start_stored(Ledger::<Sqlite>::default());
    let group = world.block_on(group).unwrap();

    let machine = Cluster::builder("c", ADDRESS).runtime(&runtime).data_dir(data_dir("machine"));
    let machine = machine.start::<Open>();
    let admin = Admin::new(&world.runtime().tls(admin).build().unwrap(), ADDRESS).unwrap();
    let mut options = InitOptions::default();
    options.min_machines = Some(1);
    let (machine, created) =
        world.block_on(async { tokio::join!(machine, admin.init(1, options)) });
    created.unwrap();
    (group, machine.unwrap())
}

/// Returns the roles that the table allows for each request.
fn documented_access() -> BTreeMap<String, Vec<&'static str>> {
    let text = std::fs::read_to_string(root().join("SECURITY.md")).unwrap();
    let header = format!("| purpose | requests | {} |", ROLES.join(" | "));
    let lines = text.lines().skip_while(|line| *line != header);
    let mut table = BTreeMap::new();
    for row in lines.skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let allowed = ROLES.into_iter().zip(&cells[3..]).filter(|(_, cell)| **cell == "yes");
        let allowed: Vec<_> = allowed.map(|(role, _)| role).collect();
        for request in cells[2].split(", ") {
            assert_eq!(table.insert(request.trim_matches('`').to_owned(), allowed.clone()), None);
        }
    }
    table
}

/// Sends a request with an empty body, and returns whether it passes the access check. That check
/// precedes decoding, so any other error from the server means that access was granted.
async fn is_allowed(client: &dyn RaftClientService, name: &str) -> bool {
    let (to, timeout) = (ADDRESS.parse().unwrap(), Duration::from_secs(5));
    match client.invoke(&to, UserMessage::new(name, ""), timeout).await {
        Err(RpcError::Remote(status)) => !status.is(RaftError::EACCES),
        Err(
            RpcError::NotConnected { .. }
            | RpcError::ConnectionLost { .. }
            | RpcError::Certificate { .. },
        ) => false,
        // Like SOFAJRaft, the server does not respond to an AppendEntries request without a bolt
        // header. For that request, a timeout therefore means that access was granted.
        Err(RpcError::TimedOut { .. }) => name == Class::AppendEntriesRequest.name(),
        _ => true,
    }
}

/// An application whose access check allows everyone.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Open {}

impl App for Open {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

impl Api for Open {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
}

impl Sharded for Open {
    type State = InMemory;
    type Api = Self;

    async fn query(_: Replica<Self>, (): ()) -> Result<(), BoxError> {
        Ok(())
    }

    fn allow(_: Option<&Identity>, _: Request<'_, Self>) -> bool {
        true
    }
}

/// Bolt over TLS. Exposes the processors that its port serves.
struct Transport {
    bolt: BoltRpcFactory,
    processors: OnceLock<Arc<dyn UserProcessors>>,
}

impl Transport {
    fn new(world: &World, files: TlsFiles) -> Self {
        let tls = world.block_on(async { TlsNet::new(world.env(), world.net(), files) }).unwrap();
        let bolt = BoltRpcFactory::new(world.env().clone(), Arc::new(tls), Default::default());
        Self { bolt, processors: OnceLock::new() }
    }
}

impl RaftRpcFactory for Transport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        self.bolt.client()
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.processors.get_or_init(|| Arc::clone(&user));
        self.bolt.listen(endpoint, raft, user)
    }
}
