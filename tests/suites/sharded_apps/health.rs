//! Puts clusters into bad states. The command, its exit status, its JSON, the page, the metrics and
//! the probes must agree on each.
#![allow(clippy::disallowed_methods, reason = "`jraft-admin` runs in real time")]

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use futures_util::future::try_join_all;
use jraft_cluster::admin::{Admin, InitOptions, ProblemKind, Verdict};
use jraft_cluster::placement::Group;
use jraft_cluster::{Cluster, Sharded};
use jraft_core::admin::CliService;
use jraft_core::env::{BoxFuture, SeededRng, SpawnTarget, Spawner, ready};
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{Inventory, assess};
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Accept, Access, Net, Stream};
use jraft_core::status::StatusPort;
use jraft_core::{Runtime, TlsFiles};
use jraft_example::real_time;
use jraft_test_support::certificates::{Authority, certificate_params, write_tls_files};
use jraft_test_support::process;
use jraft_tests::cluster::runtime_options;
use jraft_tests::programs::program;
use jraft_tests::world::World;
use serde_json::Value;
use tempfile::TempDir;

use super::{DIVERGE, Database, HALT, Keys, Memory, OBSTACLE, Starting};

const TIMEOUT: Duration = Duration::from_secs(180);

/// A bad state, and what every signal must say about it.
struct Case {
    name: &'static str,
    cause: fn(&mut Site),
    verdict: Verdict,
    problems: &'static [ProblemKind],
    /// The start of the summary.
    summary: &'static str,
    /// Whether the first machine passes `/readyz`.
    is_ready: bool,
    can_restart: bool,
}

const AT_RISK: Case = Case {
    name: "",
    cause: |_| {},
    verdict: Verdict::AtRisk,
    problems: &[],
    summary: "All 2 shards serve, but 2 are at risk.",
    is_ready: true,
    can_restart: false,
};
const UNAVAILABLE: Case =
    Case { verdict: Verdict::Unavailable, summary: "2 of 2 shards are unavailable.", ..AT_RISK };

const CASES: &[Case] = &[
    Case {
        name: "healthy",
        cause: |site| site.create::<Memory<1>>(3, 2),
        verdict: Verdict::Healthy,
        summary: "All 2 shards serve. 3 of 3 machines respond.",
        can_restart: true,
        ..AT_RISK
    },
    Case {
        name: "before init",
        cause: |site| {
            let mut starting = site.starting::<Memory<1>>(0);
            while site.admin("status").1.contains("No process responds") {
                assert!(site.world.timeout(Duration::from_millis(200), &mut starting).is_none());
            }
            site.waiting = Some(starting);
        },
        problems: &[ProblemKind::NotCreated],
        summary: "The cluster has not been created.",
        is_ready: false,
        can_restart: true,
        ..UNAVAILABLE
    },
    Case {
        name: "one machine, as with --dev",
        cause: |site| site.create::<Memory<1>>(1, 2),
        problems: &[ProblemKind::TooFewReplicas],
        ..AT_RISK
    },
    Case {
        name: "machine down",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.stop(2);
        },
        problems: &[ProblemKind::Down],
        ..AT_RISK
    },
    Case {
        name: "two of five machines down",
        cause: |site| {
            site.create::<Memory<1>>(5, 5);
            site.stop(1);
            site.stop(2);
        },
        problems: &[ProblemKind::NoLeader, ProblemKind::Down],
        summary: "2 of 5 shards are unavailable, and 2 are at risk. 3 of 5 machines respond.",
        ..UNAVAILABLE
    },
    Case {
        name: "two disks lost",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.stop(1);
            site.stop(2);
            for machine in [1, 2] {
                fs::remove_dir_all(site.dir.path().join(machine.to_string())).unwrap();
                site.restart::<Memory<1>>(machine);
            }
        },
        problems: &[ProblemKind::NoLeader, ProblemKind::NoData],
        is_ready: false,
        can_restart: true,
        ..UNAVAILABLE
    },
    Case {
        name: "no replica of one shard can start",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            let placement = site.machines[0].cluster.as_ref().unwrap().topology().placement;
            let shard = placement.group_name(Group::Shard(1));
            for machine in 0..3 {
                site.machines[machine].faults.obstructed_shard = Some(shard.to_string());
                site.restart::<Memory<1>>(machine);
            }
        },
        problems: &[ProblemKind::NoLeader, ProblemKind::Blocked],
        summary: "1 of 2 shards is unavailable.",
        can_restart: true,
        ..UNAVAILABLE
    },
    Case {
        name: "halted shard",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.propose(HALT).unwrap_err();
        },
        problems: &[ProblemKind::Halted],
        summary: "1 of 2 shards is unavailable.",
        can_restart: true,
        ..UNAVAILABLE
    },
    Case {
        name: "diverged replicas",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.propose(DIVERGE).unwrap();
            site.checks_hashes = true;
        },
        verdict: Verdict::Inconsistent,
        problems: &[ProblemKind::Diverged],
        summary: "1 of 2 shards is inconsistent.",
        can_restart: true,
        ..AT_RISK
    },
    Case {
        name: "failed migration",
        cause: |site| {
            site.create::<Database<1>>(3, 2);
            site.propose(OBSTACLE).unwrap();
            for machine in 0..3 {
                site.restart::<Database<2>>(machine);
            }
        },
        problems: &[ProblemKind::MigrationFailed],
        summary: "All 2 shards serve, but 1 is at risk.",
        can_restart: true,
        ..AT_RISK
    },
    Case {
        name: "one disk low on space",
        cause: |site| site.create_with_low_space(1),
        problems: &[ProblemKind::LowOnSpace],
        ..AT_RISK
    },
    Case {
        name: "all disks low on space",
        cause: |site| site.create_with_low_space(3),
        problems: &[ProblemKind::NoProgress, ProblemKind::LowOnSpace],
        can_restart: true,
        ..UNAVAILABLE
    },
    Case {
        name: "hung disk",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.machines[2].faults.is_disk_hung.store(true, Relaxed);
        },
        problems: &[ProblemKind::DiskStalled],
        ..AT_RISK
    },
    Case {
        name: "broken link",
        cause: |site| {
            site.create::<Memory<1>>(3, 2);
            site.machines[2].faults.cannot_reach = Some(site.machines[1].address.clone());
            site.restart::<Memory<1>>(2);
        },
        problems: &[ProblemKind::BrokenLink],
        ..AT_RISK
    },
    Case {
        name: "two zones",
        cause: |site| {
            site.zones = ["a", "a", "b", "", ""];
            site.create::<Memory<1>>(3, 2);
        },
        problems: &[ProblemKind::QuorumInZone],
        can_restart: true,
        ..AT_RISK
    },
    Case {
        name: "certificates expire",
        cause: |site| {
            site.use_certificate(Duration::from_secs(1800));
            site.create::<Memory<1>>(3, 2);
        },
        problems: &[ProblemKind::CertificateExpires],
        can_restart: true,
        ..AT_RISK
    },
];

#[test]
fn all_signals_agree_on_each_bad_state() {
    // The cases mostly wait for timeouts.
    thread::scope(|scope| {
        for case in CASES {
            thread::Builder::new()
                .name(case.name.into())
                .spawn_scoped(scope, || case.run())
                .unwrap();
        }
    });
}

#[test]
fn group_many_groups_and_cluster_have_the_same_json() {
    let mut site = Site::new();
    site.create::<Memory<1>>(3, 2);
    site.stop(2);
    let runtime = site.runtime(&Faults::default());
    let seeds = [site.machines[0].address.parse().unwrap()];
    let cli = CliService::new(&runtime);
    let inventory = site.world.block_on(cli.discover(Inventory::default(), &seeds, TIMEOUT));
    let many_groups = serde_json::json!(assess(&inventory, /* previous */ None));

    let parse = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let fields = |json: &Value| {
        let objects = [json, &json["problems"][0], &json["groups"][0], &json["processes"][0]];
        objects.map(|object| Vec::from_iter(object.as_object().unwrap().keys().cloned()))
    };
    for (mut json, is_cluster) in [
        (parse(site.admin("-g 0 status --json").1), false),
        (site.json(), true),
        (parse(site.get("/status.json").1), true),
    ] {
        assert_eq!(json.as_object_mut().unwrap().remove("cluster").is_some(), is_cluster);
        assert_eq!(fields(&json), fields(&many_groups));
        for problem in json["problems"].as_array().unwrap() {
            assert!(problem["advice"].as_str().unwrap().ends_with('.'), "{problem}");
        }
    }
    let error = parse(site.admin("cluster init --shards 2 --json").1);
    assert_eq!(error["code"], "EEXISTS", "{error}");
}

#[test]
fn tool_selects_shard_by_number_and_leaves_its_members_to_cluster() {
    let mut site = Site::new();
    site.create::<Memory<1>>(3, 2);
    assert!(site.admin("-g 1 status").1.contains("-001: "));
    assert!(site.admin("-g placement status").1.contains("-placement-0: "));
    assert!(site.admin("-g 2 status").1.contains("there is no shard 2"));

    let name = site.json()["cluster"]["groups"][1]["name"].as_str().unwrap().to_owned();
    let member = &site.machines[1].address;
    for command in [
        format!("-g 0 remove {member}"),
        format!("-g {name} remove {member}"),
        format!("--all reset-peers {member} --yes"),
    ] {
        let (code, text) = site.admin(&command);
        assert!(code == 1 && text.contains("cluster drain"), "{command}: {text}");
    }
    assert!(site.admin("can-restart a:1").1.contains("is not a machine of this cluster"));
    assert!(site.admin("-g 0 can-restart").1.contains("omit `--group`"));
    assert!(site.admin("stauts").1.contains("'status'"));
    assert!(site.admin("drain a:1").1.contains("`cluster drain`"));

    let script = site.dir.path().join("completions");
    fs::write(&script, site.admin("completions bash").1).unwrap();
    let press_tab = "source $0; COMP_WORDS=(jraft-admin cluster dr); COMP_CWORD=2
        $(complete -p jraft-admin | grep -o '_jraft[^ ]*') jraft-admin dr cluster; echo $COMPREPLY";
    assert_eq!(
        process::run(Command::new("bash").args(["-c", press_tab]).arg(script)).stdout,
        b"drain\n"
    );
}

impl Case {
    fn run(&self) {
        let mut site = Site::new();
        (self.cause)(&mut site);
        let deadline = Instant::now() + TIMEOUT;
        while let Err(mismatch) = self.check(&site) {
            assert!(Instant::now() < deadline, "{}: {mismatch}", self.name);
            thread::sleep(Duration::from_secs(1));
        }
    }

    fn check(&self, site: &Site) -> Result<(), String> {
        if site.checks_hashes {
            site.admin("check-hash");
        }
        let kinds: Vec<String> = self.problems.iter().map(|kind| kind.name()).collect();
        let is_expected = |json: &Value| {
            let listed = json["problems"].as_array().into_iter().flatten();
            json["verdict"] == self.verdict.name()
                && listed.map(|problem| &problem["kind"]).eq(&kinds)
        };
        let served = site.get("/status.json").1;
        require(is_expected(&serde_json::from_str(&served).unwrap_or_default()), &served)?;
        let json = site.json();
        require(is_expected(&json), &json.to_string())?;

        let (code, text) = site.admin("status");
        require(code == i32::from(self.verdict != Verdict::Healthy), &text)?;
        require(text.starts_with(&format!("{}. {}", self.verdict, self.summary)), &text)?;
        let page = site.get("/").1;
        require(
            page.contains(&format!("<strong>{}.</strong> {}", self.verdict, self.summary)),
            &page,
        )?;
        require(quoted_after("data-kind=", &page) == kinds, &page)?;
        for problem in json["problems"].as_array().unwrap() {
            let summary = problem["summary"].as_str().unwrap();
            require(text.matches(summary).count() == 1 && page.contains(summary), &text)?;
        }

        let metrics = site.get("/metrics").1;
        let metrics: String = metrics
            .split_inclusive('\n')
            .filter(|line| line.starts_with("jraft_cluster"))
            .collect();
        let has_sample = |name: &str, value: u8| {
            let (start, end) = (format!("jraft_cluster_{name}{{"), format!("}} {value}"));
            metrics.lines().any(|line| line.starts_with(&start) && line.ends_with(&end))
        };
        require(has_sample("verdict", self.verdict as u8), &metrics)?;
        require(has_sample("can_restart", self.can_restart.into()), &metrics)?;
        require(quoted_after("problem{kind=", &metrics) == kinds, &metrics)?;

        for (path, should_pass) in [("/readyz", self.is_ready), ("/restartz", self.can_restart)] {
            let (has_passed, body) = site.get(path);
            require(has_passed == should_pass, &format!("{path}: {body}"))?;
        }
        let (code, text) = site.admin("can-restart");
        require((code == 0) == self.can_restart, &text)
    }
}

#[track_caller]
fn require(condition: bool, output: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(format!("{}: {output}", std::panic::Location::caller())) }
}

/// Returns the quoted word after each occurrence of `prefix`.
fn quoted_after<'a>(prefix: &str, text: &'a str) -> Vec<&'a str> {
    text.split(prefix).skip(1).filter_map(|rest| rest.split('"').nth(1)).collect()
}

/// The machines of one cluster, in this process, with real ports.
struct Site {
    machines: Vec<Machine>,
    /// A machine that waits for `init`.
    waiting: Option<Starting>,
    zones: [&'static str; 5],
    /// The certificate, the key and the CA.
    tls: Option<[PathBuf; 3]>,
    /// Whether to compare the replicas before each check. Only the leader keeps the result.
    checks_hashes: bool,
    admin_program: PathBuf,
    world: World,
    dir: TempDir,
}

struct Machine {
    address: String,
    faults: Faults,
    cluster: Option<Cluster<Keys>>,
    port: Option<StatusPort>,
}

/// These take effect at the next start, except for the hung disk.
#[derive(Clone, Default)]
struct Faults {
    is_low_on_space: bool,
    cannot_reach: Option<String>,
    /// A shard that cannot start, because the name of its requests is taken.
    obstructed_shard: Option<String>,
    is_disk_hung: Arc<AtomicBool>,
}

impl Site {
    fn new() -> Self {
        // Running machines would take the CPU from the build of this program.
        let admin_program = program("jraft-admin");
        let world = World::with_tcp();
        let mut addresses = world.addresses::<5>();
        addresses.sort_by_key(|address| address.parse::<Endpoint>().unwrap());
        let new_machine =
            |address| Machine { address, faults: Faults::default(), cluster: None, port: None };
        Self {
            machines: addresses.map(new_machine).into(),
            waiting: None,
            zones: [""; 5],
            tls: None,
            checks_hashes: false,
            admin_program,
            world,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn use_certificate(&mut self, valid_for: Duration) {
        let authority = Authority::new("ca");
        let mut params = certificate_params(&["127.0.0.1"]);
        params.not_after = (SystemTime::now() + valid_for).into();
        let files = write_tls_files(self.dir.path(), &authority.sign(&params), &authority.pem());
        self.tls = Some(files.convert(|cert, key, ca| [cert, key, ca]));
    }

    fn runtime(&self, faults: &Faults) -> Runtime {
        let mut env = self.world.env().clone();
        let faulty = Arc::new(FaultyHost {
            faults: faults.clone(),
            net: self.world.net(),
            spawner: env.spawn,
        });
        env.spawn = Arc::<FaultyHost>::clone(&faulty);
        env.rng = Arc::new(SeededRng::new(real_time::random()));
        let mut options = runtime_options();
        options.min_free_disk_bytes = if faults.is_low_on_space { 1 << 60 } else { 0 };
        let mut builder = Runtime::builder().env(env).transport(faulty).options(options);
        if let Some([cert, key, ca]) = &self.tls {
            builder = builder.tls(TlsFiles::new(cert, key, ca));
        }
        let runtime = builder.build().unwrap();
        if let Some(shard) = &faults.obstructed_shard {
            let name = format!("jraft.Client/{shard}");
            runtime.on_request(name, Access::Anyone, |_, _| std::future::pending()).unwrap();
        }
        runtime
    }

    fn starting<S: Sharded<Api = Keys>>(&mut self, index: usize) -> Starting {
        let runtime = self.runtime(&self.machines[index].faults);
        let builder = Cluster::builder("keys", &self.machines[index].address)
            .seeds(&self.machines[0].address)
            .zone(self.zones[index])
            .runtime(&runtime)
            .data_dir(self.dir.path().join(index.to_string()));
        self.machines[index].port =
            Some(self.world.block_on(runtime.serve_status("127.0.0.1:0")).unwrap());
        Box::pin(builder.start::<S>())
    }

    fn create<S: Sharded<Api = Keys>>(&mut self, machines: usize, shards: usize) {
        let starts: Vec<_> = (0..machines).map(|index| self.starting::<S>(index)).collect();
        let admin =
            Admin::new(&self.runtime(&Faults::default()), &self.machines[0].address).unwrap();
        let mut options = InitOptions::default();
        options.min_machines = Some(machines);
        let both = async { tokio::try_join!(try_join_all(starts), admin.init(shards, options)) };
        for (machine, cluster) in self.machines.iter_mut().zip(self.world.block_on(both).unwrap().0)
        {
            machine.cluster = Some(cluster);
        }
    }

    fn create_with_low_space(&mut self, machines: usize) {
        self.create::<Database<1>>(3, 2);
        for index in 0..machines {
            self.machines[index].faults.is_low_on_space = true;
            self.restart::<Database<1>>(index);
        }
    }

    fn stop(&mut self, index: usize) {
        self.machines[index].port = None;
        if let Some(cluster) = self.machines[index].cluster.take() {
            self.world.block_on(cluster.shutdown()).unwrap();
        }
    }

    fn restart<S: Sharded<Api = Keys>>(&mut self, index: usize) {
        self.stop(index);
        let starting = self.starting::<S>(index);
        self.machines[index].cluster = Some(self.world.block_on(starting).unwrap());
    }

    fn propose(&self, key: &str) -> Result<(), jraft_core::Error> {
        self.world.block_on(self.machines[0].cluster.as_ref().unwrap().shard(0).propose(key.into()))
    }

    /// Runs `jraft-admin` with the address and the certificate in its environment.
    fn admin(&self, line: &str) -> (i32, String) {
        let mut command = Command::new(&self.admin_program);
        command.args(line.split(' ')).env("JRAFT_PEERS", &self.machines[0].address);
        command.envs(
            ["JRAFT_CERT", "JRAFT_KEY", "JRAFT_CA"].into_iter().zip(self.tls.iter().flatten()),
        );
        let output = process::run(&mut command);
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.admin("status --json").1).unwrap()
    }

    /// Returns whether the first machine responds with 200, and the body.
    fn get(&self, path: &str) -> (bool, String) {
        let address = self.machines[0].port.as_ref().unwrap().address().to_string();
        let mut stream = TcpStream::connect(address).unwrap();
        let mut response = String::new();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        (head.contains(" 200 "), body.to_owned())
    }
}

/// The network and the spawner of one machine.
struct FaultyHost {
    faults: Faults,
    net: Arc<dyn Net>,
    spawner: Arc<dyn Spawner>,
}

impl Net for FaultyHost {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        if self.faults.cannot_reach == Some(to.to_string()) {
            return ready(Err(io::ErrorKind::HostUnreachable.into()));
        }
        self.net.connect(to)
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.net.listen(endpoint)
    }
}

impl Spawner for FaultyHost {
    fn spawn(&self, name: &'static str, target: &SpawnTarget, task: BoxFuture<'static, ()>) {
        let is_hung = name == "file" && self.faults.is_disk_hung.load(Relaxed);
        let task = async move {
            if is_hung {
                std::future::pending::<()>().await;
            }
            task.await;
        };
        self.spawner.spawn(name, target, Box::pin(task));
    }
}
