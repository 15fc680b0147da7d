//! Tests the status port as browsers, Prometheus and Kubernetes use it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use jraft_core::memory::Network;
use jraft_core::status::{MetricsLevel, StatusPort};
use jraft_core::{App, RaftGroupService, Runtime, block_on};
use jraft_test_support::files::member_dir;
use jraft_test_support::process;
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::programs::free_addresses;
use jraft_tests::world::World;
use jraft_tests::{print_uncaptured, until, until_some};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request and returns the whole response.
fn send(port: &StatusPort, request: &str) -> String {
    let mut stream = TcpStream::connect(port.address().to_string()).unwrap();
    // The server may respond and close before it has read the whole request.
    let _ = stream.write_all(request.as_bytes());
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

/// Sends a GET request and returns the status and body.
fn get(port: &StatusPort, path: &str) -> (u16, String) {
    let response = send(port, &format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", port.address()));
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    (status(head), body.to_owned())
}

fn status(response: &str) -> u16 {
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0)
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, delta: i64) -> i64 {
        self.0 += delta;
        self.0
    }
}

/// Returns the name and value of each Prometheus counter.
fn counters(metrics: &str) -> Vec<(&str, f64)> {
    let lines = metrics.lines().filter(|line| !line.starts_with('#'));
    let pairs =
        lines.map(|line| line.rsplit_once(' ').expect("a sample must have a name and a value"));
    let parsed = pairs
        .map(|(name, value)| (name, value.parse().expect("a sample's value must be a number")));
    parsed.filter(|(name, _)| name.contains("_total") || name.contains("_count")).collect()
}

#[test]
fn readiness_requires_leader_but_liveness_does_not() {
    let world = World::with_tcp();
    let runtime = world.runtime().in_memory(&Network::new()).build().unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    assert_eq!(get(&port, "/readyz").0, 503, "a process without nodes must not be ready");
    assert_eq!(get(&port, "/livez").0, 200);
    let mut services: Vec<_> = ["a:1", "b:1", "c:1"]
        .into_iter()
        .map(|me| {
            let builder = RaftGroupService::builder("unit", me).initial_conf("a:1,b:1,c:1");
            let builder = builder.runtime(&runtime).in_memory();
            block_on(builder.start_app(Counter::default())).unwrap()
        })
        .collect();
    until("the process is ready", TIMEOUT, || get(&port, "/readyz?group=unit").0 == 200);
    for _ in 0..10 {
        block_on(services[0].handle().propose(1)).unwrap();
    }
    let (_, first_scrape) = get(&port, "/metrics");
    assert!(
        first_scrape.contains("jraft_committed_index{group=\"unit\",node=\"a:1\"}"),
        "{first_scrape}"
    );
    block_on(services[1].handle().propose(1)).unwrap();
    // The port caches its response for 100 ms, so poll until the metrics change.
    let second_scrape = until_some("the metrics change", TIMEOUT, || {
        Some(get(&port, "/metrics").1).filter(|second_scrape| *second_scrape != first_scrape)
    });
    let [first_scrape, second_scrape] = [&first_scrape, &second_scrape].map(|text| counters(text));
    assert!(first_scrape.len() > 50);
    for (name, before) in first_scrape {
        let found = second_scrape.iter().find(|(other, _)| *other == name);
        assert!(
            found.is_some_and(|(_, after)| *after >= before),
            "counter {name} must not decrease from {before}"
        );
    }
    let (status, page) = get(&port, "/");
    assert!(status == 200 && page.contains("Leader is"), "{page}");
    for _ in 0..2 {
        block_on(services.remove(0).shutdown()).unwrap();
    }
    until("the process is no longer ready", TIMEOUT, || {
        let (status, checks) = get(&port, "/readyz");
        // `[-]` marks a failed check, here the `leader` check of node c:1 in group `unit`.
        status == 503 && checks.contains("[-]unit c:1 leader")
    });
    assert_eq!(get(&port, "/livez").0, 200, "a process without a leader must stay live");
    block_on(runtime.shutdown()).unwrap();
}

/// Returns the value of the Prometheus series `series`.
fn sample(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Returns the names and labels of the series of the given metrics.
fn series(runtime: &Runtime, names: &[&str]) -> Vec<String> {
    let metrics = runtime.prometheus_text();
    let lines = metrics.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
    lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect()
}

#[test]
fn series_keep_their_labels_when_groups_are_added() {
    let (world, dir) = (World::with_virtual_time(), tempfile::tempdir().unwrap());
    let ([me, down], runtime) = (world.addresses(), world.runtime().build().unwrap());
    let (peers, options) = (format!("{me},{down}"), cluster::options(1000));
    let start = |number: usize| {
        let group = format!("g{number}");
        cluster::start_on(&world, &runtime, &group, (&me, &peers), dir.path(), &options).unwrap()
    };
    let _first = start(0);
    world.wait(Duration::from_secs(3));
    let names = ["jraft_is_leader", "jraft_log_entries_total", "jraft_rpc_failures_total"];
    let mut expected = series(&runtime, &names);
    assert!(expected.len() > names.len(), "{expected:?}");
    let _others: Vec<_> = (1..20).map(start).collect();
    let current = series(&runtime, &names);
    expected.retain(|series| !current.contains(series));
    assert_eq!(expected, [""; 0], "these series have disappeared");
    world.block_on(runtime.shutdown()).unwrap();
}

#[test]
fn process_is_not_ready_while_stored_group_is_not_running() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let ([me], options) = (world.addresses(), cluster::options(1000));
    let start = |runtime: &Runtime, group: &str| {
        cluster::start_on(&world, runtime, group, (&me, &me), dir.path(), &options).unwrap().0
    };
    let runtime = world.runtime().build().unwrap();
    let _services = ["a", "b", "c"].map(|group| start(&runtime, group));
    block_on(runtime.shutdown()).unwrap();

    let runtime = world.runtime().build().unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let _a = start(&runtime, "a");
    world.until("the group is ready", || get(&port, "/readyz?group=a").0 == 200);
    let (status, checks) = get(&port, "/readyz");
    assert!(status == 503 && checks.contains("are not running: b, c."), "{checks}");
    assert!(checks.contains("destroy_stored_group"), "{checks}");
    let b = start(&runtime, "b");
    block_on(runtime.destroy_stored_group(dir.path(), &"c".parse().unwrap())).unwrap();
    world.until("the process is ready", || get(&port, "/readyz").0 == 200);
    block_on(b.shutdown()).unwrap();
    assert!(get(&port, "/readyz").1.contains("are not running: b."));
    block_on(runtime.shutdown()).unwrap();
}

#[test]
fn removed_members_do_not_affect_readiness_of_process() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let ([me, other], options) = (world.addresses(), cluster::options(1000));
    let start = |runtime: &Runtime, group: &str, address: &str, peers: &str| {
        let path = member_dir(dir.path(), address);
        cluster::start_on(&world, runtime, group, (address, peers), &path, &options).unwrap().0
    };
    let [runtime, other_runtime] = [(); 2].map(|()| world.runtime().build().unwrap());
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let moved = start(&other_runtime, "moved", &other, &other);
    block_on(moved.node().wait_for_leader(TIMEOUT)).unwrap();
    let _services = [start(&runtime, "kept", &me, &me), start(&runtime, "moved", &me, "")];
    world.wait(Duration::from_millis(1500));
    assert!(get(&port, "/readyz").1.contains("waiting to be added"));
    block_on(moved.node().add_peer(me.parse().unwrap())).unwrap();
    world.until("the process is ready", || get(&port, "/readyz").0 == 200);

    block_on(moved.node().remove_peer(me.parse().unwrap())).unwrap();
    world.until("the removal has arrived", || get(&port, "/readyz?group=moved").0 == 503);
    let (status, checks) = get(&port, "/readyz");
    assert!(status == 200 && checks.contains("removed"), "{checks}");
    block_on(runtime.shutdown()).unwrap();

    let runtime = world.runtime().build().unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let kept = start(&runtime, "kept", &me, "");
    let _moved = start(&runtime, "moved", &me, "");
    world.until("the restarted process is ready", || get(&port, "/readyz").0 == 200);
    block_on(kept.destroy()).unwrap();
    assert_eq!(get(&port, "/readyz").0, 503, "the process is not a member of any group");
    [runtime, other_runtime].iter().for_each(|runtime| block_on(runtime.shutdown()).unwrap());
}

#[test]
fn collector_exports_the_same_samples_except_those_of_the_process() {
    let (world, dir) = (World::with_virtual_time(), tempfile::tempdir().unwrap());
    let ([me], runtime) = (world.addresses(), world.runtime().build().unwrap());
    let options = cluster::options(1000);
    let started = cluster::start_on(&world, &runtime, "g", (&me, &me), dir.path(), &options);
    let service = started.unwrap().0;
    world.until("there is a leader", || service.node().leader().is_some());
    let mut registry = prometheus_client::registry::Registry::default();
    registry.register_collector(Box::new(runtime.clone()));

    // The two formats write the numbers of bucket bounds differently.
    let samples = |text: String| -> BTreeMap<String, Vec<f64>> {
        let mut samples = BTreeMap::<_, Vec<_>>::new();
        for line in text.lines().filter(|line| line.starts_with("jraft_")) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let series = match series.split_once("le=\"").filter(|_| series.contains("_bucket{")) {
                Some((before, after)) => format!("{before}{}", after.split_once('"').unwrap().1),
                None => series.to_owned(),
            };
            samples.entry(series.replace(',', "")).or_default().push(value.parse().unwrap());
        }
        samples
    };
    // The node keeps running, so two scrapes can differ.
    world.until("both exports are equal", || {
        let mut collected = String::new();
        prometheus_client::encoding::text::encode(&mut collected, &registry).unwrap();
        assert!(collected.contains("jraft_is_leader{") && !collected.contains("process_"));
        samples(collected) == samples(runtime.prometheus_text())
    });
    world.block_on(runtime.shutdown()).unwrap();
}

#[test]
fn totals_replace_series_of_groups() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let [me] = world.addresses();
    let runtime = world.runtime().metrics(MetricsLevel::Totals).build().unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let start = |number: usize| {
        let (group, options) = (format!("g{number}"), cluster::options(1000));
        let started = cluster::start_on(&world, &runtime, &group, (&me, &me), dir.path(), &options);
        let service = started.unwrap().0;
        block_on(service.node().wait_for_leader(TIMEOUT)).unwrap();
        service
    };
    let mut services = vec![start(0)];
    assert!(!runtime.prometheus_text().contains("group=\""));

    services.extend((1..20).map(start));
    let metrics = runtime.prometheus_text();
    let shared_log =
        format!("jraft_log_entries_total{{node=\"{me}\",dir=\"{}\"}}", dir.path().display());
    assert!(sample(&metrics, &shared_log).is_some(), "{metrics}");
    assert_eq!(metrics.matches("\njraft_log_entries_total{").count(), 1);

    block_on(services.remove(0).shutdown()).unwrap();
    let metrics = get(&port, "/metrics").1;
    assert!(!metrics.contains("group=\""), "{metrics}");
    let count =
        |state| sample(&metrics, &format!("jraft_groups{{node=\"{me}\",state=\"{state}\"}}"));
    assert_eq!(["all", "leader", "no_leader"].map(count), [19.0, 19.0, 0.0].map(Some));
    let elections =
        sample(&metrics, &format!("jraft_elections_total{{node=\"{me}\",result=\"won\"}}"));
    assert_eq!(elections, Some(20.0), "a total must not decrease when a group stops");
    let one_group = get(&port, "/metrics?group=g7").1;
    let history = services[6].node().status().history_id.current;
    let labels = format!("group=\"g7\",node=\"{me}\",history=\"{history:016x}\"");
    assert_eq!(sample(&one_group, &format!("jraft_is_leader{{{labels}}}")), Some(1.0));
    let address = format!("jraft_group_address{{{labels},address=\"{me}\"}}");
    assert_eq!(sample(&one_group, &address), Some(1.0));
    assert_eq!(one_group.matches("\njraft_is_leader{").count(), 1);
    for path in ["/", "/metrics", "/readyz", "/status.json"] {
        assert_eq!(get(&port, &format!("{path}?group=g0")).0, 404, "{path}");
    }
    block_on(runtime.shutdown()).unwrap();
}

/// If the groups were queried one by one, the hung member would make the requests time out.
#[test]
fn page_summarizes_many_groups_despite_hung_member() {
    let (world, dir) = (World::with_tcp(), tempfile::tempdir().unwrap());
    let ([me, hung], runtime) = (world.addresses(), world.runtime().build().unwrap());
    // The operating system accepts connections, and nothing ever responds.
    let _hung_listener = TcpListener::bind(&hung).unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let start = |group: &str, peers: &str| {
        let options = cluster::options(1000);
        cluster::start_on(&world, &runtime, group, (&me, peers), dir.path(), &options).unwrap().0
    };
    let mut services = vec![start("alone", &me)];
    services.extend((0..60).map(|number| start(&format!("g{number}"), &format!("{me},{hung}"))));
    until("the group is ready", TIMEOUT, || get(&port, "/readyz?group=alone").0 == 200);

    let (status, checks) = get(&port, "/readyz");
    assert!(status == 503 && checks.ends_with("[-]61 nodes: 60 are not ready\n"), "{checks}");
    assert!(!checks.contains("[+]") && checks.lines().count() == 51, "{checks}");
    let page = get(&port, "/").1;
    for part in [
        "60 of 61 groups are unhealthy, 60 unavailable. 1 of 2 processes reachable.",
        &format!("{hung} is down"),
        "no leader in 60 groups, such as g0",
        "The 50 worst or busiest of 61 groups",
        &format!("✕ no leader; {hung} down"),
    ] {
        assert!(page.contains(part), "{part} is not in:\n{page}");
    }
    assert_eq!(page.matches("<tr").count(), 54, "the number of rows is limited:\n{page}");
    assert!(get(&port, "/?q=g").1.contains("The 50 worst or busiest of 60 groups"));
    assert!(get(&port, "/?q=lon").1.contains("?group=alone"));
    assert!(!get(&port, "/?q=%22%3E%3Cb%3E").1.contains("<b>"));
    assert!(get(&port, "/?group=alone").1.contains(&format!("Leader is {me}")));
    let json: serde_json::Value = serde_json::from_str(&get(&port, "/status.json").1).unwrap();
    assert_eq!(json["total_groups"], 61);
    assert_eq!(json["groups"].as_array().unwrap().len(), 50);
    block_on(runtime.shutdown()).unwrap();
}

#[test]
fn status_port_rejects_invalid_requests() {
    let runtime = Runtime::new().unwrap();
    // The test ends by checking that the port is closed. Use a reserved port number, because
    // another process could reuse an ephemeral one and make that check fail.
    let [address] = free_addresses();
    let port = block_on(runtime.serve_status(&address)).unwrap();
    let port = port.allow_host("status.example");
    let invalid_requests = [
        ("GET / HTTP/1.1\r\nHost: evil.example\r\n\r\n", 421),
        ("POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000000\r\n\r\n", 405),
        ("GET //../../etc/passwd HTTP/1.1\r\nHost: localhost\r\n\r\n", 404),
        ("SSH-2.0-OpenSSH\r\n\r\n", 400),
    ];
    for (request, expected) in invalid_requests {
        let response = send(&port, request);
        assert_eq!(status(&response), expected, "{request}: {response}");
    }
    let oversized =
        format!("GET / HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "x".repeat(1 << 20));
    assert_ne!(status(&send(&port, &oversized)), 200);
    let allowed = send(&port, "GET / HTTP/1.1\r\nHost: status.example:80\r\n\r\n");
    assert_eq!(status(&allowed), 200);
    drop(port);
    until("the port is closed", TIMEOUT, || TcpStream::connect(&address).is_err());
}

/// Loads a page in a browser and returns the DOM after its scripts have run.
fn browse(url: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut browser = Command::new("chromium");
    let offline_flags = ["--disable-quic", "--no-first-run", "--disable-background-networking"];
    browser.args(["--headless", "--disable-gpu", "--disable-component-update", "--disable-sync"]);
    browser.args(offline_flags).arg(format!("--user-data-dir={}", dir.path().display()));
    if process::run(Command::new("id").arg("-u")).stdout == b"0\n" {
        // Chromium refuses to run as root otherwise.
        browser.arg("--no-sandbox");
    }
    let command = browser.args(["--virtual-time-budget=6000", "--dump-dom", url]);
    let output = process::run(command);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Proxies the browser's requests to the status port. Signals `loaded` once the page and its
/// scripts have been served. After that, the script's requests for the updated page are blocked
/// until `release` is signalled or dropped.
fn relay(listener: &TcpListener, address: &str, loaded: &Sender<()>, release: &Receiver<()>) {
    let mut has_scripts = false;
    for stream in listener.incoming() {
        let mut browser = stream.unwrap();
        let mut request = [0; 8192];
        let length = browser.read(&mut request).unwrap_or(0);
        if has_scripts && request.starts_with(b"GET / ") {
            // An error means that the test has dropped the sender, after which no request is
            // blocked.
            let _ = release.recv();
        }
        let mut port = TcpStream::connect(address).unwrap();
        port.write_all(&request[..length]).unwrap();
        // The browser may have disconnected.
        let _ = std::io::copy(&mut port, &mut browser);
        if request.starts_with(b"GET /page.js") {
            has_scripts = true;
            let _ = loaded.send(());
        }
    }
}

/// The status port reports on a group whose nodes all run in other runtimes. The leader changes
/// after the browser has loaded the page, so only the page's script can show the new leader.
#[test]
#[ignore = "takes several seconds"]
#[expect(clippy::disallowed_methods, reason = "the browser and the proxy use real time")]
fn page_shows_new_leader_without_reloading() {
    if !process::run(Command::new("sh").args(["-c", "command -v chromium"])).status.success() {
        return print_uncaptured(
            "NOT TESTED: the scripts of the status page, because `chromium` is not installed",
        );
    }
    let mut cluster = TestCluster::start("unit", &cluster::options(/* election_timeout_ms */ 300));
    let runtime = cluster.world().runtime().build().unwrap();
    let port = block_on(runtime.serve_status("127.0.0.1:0")).unwrap();
    let members = [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",");
    // Make the page show this group, whose members the port queries over RPC.
    let port = port.watch("unit".parse().unwrap(), members.parse().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let address = port.address().to_string();
    let (loaded, loaded_rx) = channel();
    let (release, release_rx) = channel();
    thread::spawn(move || relay(&listener, &address, &loaded, &release_rx));
    let browser = thread::spawn(move || browse(&url));
    loaded_rx.recv_timeout(TIMEOUT).unwrap();
    cluster.stop(cluster.await_leader());
    let next = cluster.address(cluster.await_leader()).to_owned();
    let shows_new_leader = || get(&port, "/").1.contains(&format!("Leader is {next}"));
    until("the status port reports the new leader", TIMEOUT, shows_new_leader);
    drop(release);
    let page = browser.join().unwrap();
    assert!(
        page.contains(&format!("Leader is {next}")),
        "the page must show leader {next}: {page}"
    );
    cluster.shutdown();
}
