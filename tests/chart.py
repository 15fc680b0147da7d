#!/usr/bin/env python3
"""Installs the Helm chart on a real control plane, and runs its pods as local processes.

This script replaces the kubelet and DNS. It needs Linux and root, and runs in its own network and
mount namespaces. Each pod has a further network namespace, to which the script is a neighbour.
"""
import argparse, base64, json, os, re, shutil, socket, subprocess, sys, tempfile, time
import contextlib, functools, itertools, signal, threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent / "support"))
from processes import Processes

ROOT = Path(__file__).resolve().parent.parent
# Its chart runs without TLS by default.
OLD_COMMIT = "00c3e06d"
GROUP = "--set=kind=group,clientPort=9081 --set=command={kv,--http=$(LISTEN_HOST):9081}"
# The pods of these releases have only an IPv6 address, and the others only an IPv4 address.
IPV6_RELEASES = {"cluster6", "group6"}
# The labels by which Prometheus distinguishes the releases that were checked so far.
IDENTITIES = set()
# Longer than a command of jraft-kv waits for a quorum, so that a client would notice its loss.
RESTART_SECONDS = 8


def attempt(command):
    words = command.split() if isinstance(command, str) else command
    return subprocess.run(words, capture_output=True, text=True, timeout=120)

def run(command, check=True):
    result = attempt(command)
    assert not check or result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout

def assert_fails(command, message):
    result = attempt(command)
    assert result.returncode != 0, f"{command} has succeeded"
    assert message in result.stderr, f"{command}: {result.stderr}"

def until(description, condition, seconds=90):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.3)
    return result

def get(query):
    return json.loads(run(f"kubectl get {query} --ignore-not-found -o json") or "null")

def create(kind, name, **fields):
    manifest = json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields})
    subprocess.run("kubectl create -f -".split(), input=manifest, text=True, check=True,
                   stdout=subprocess.DEVNULL)

def read_secret(name):
    data = get(f"secret {name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}

def create_network():
    """Creates a bridge without a route to anywhere else, and takes over the resolution of names."""
    Path("hosts").write_text("127.0.0.1 localhost\n")
    Path("nsswitch.conf").write_text("hosts: files\n")
    os.makedirs("/run/netns", exist_ok=True)
    for command in [
        "mount --bind hosts /etc/hosts",
        "mount --bind nsswitch.conf /etc/nsswitch.conf",
        "mount -t tmpfs netns /run/netns",
        "ip link set lo up",
        "ip link add pods address 02:00:00:00:24:01 up type bridge",
        "ip address add 10.24.0.1/16 dev pods",
        "ip address add fd24::1/64 dev pods nodad",
    ]:
        run(command)

def start_control_plane(processes):
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    run(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt")
    for file, name in ("api", "IP:127.0.0.1"), ("tls", "DNS:own-ca"):
        run(f"""{new} -subj /CN={file}/O=system:masters -keyout {file}.key -out {file}.crt
            -CA ca.crt -CAkey ca.key -addext subjectAltName={name}
            -addext basicConstraints=CA:FALSE""")
    etcd = "http://127.0.0.1:24001"
    processes.start("etcd", f"""etcd --listen-client-urls={etcd} --advertise-client-urls={etcd}
        --listen-peer-urls=http://127.0.0.1:24002""".split())
    processes.start("api", f"""kube-apiserver --etcd-servers={etcd} --secure-port=24000
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
        --tls-cert-file=api.crt --tls-private-key-file=api.key --client-ca-file=ca.crt
        --service-account-key-file=api.crt --service-account-signing-key-file=api.key
        --service-account-issuer=test --allow-privileged""".split())
    os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")
    run("""kubectl config set-cluster test --server=https://127.0.0.1:24000
        --certificate-authority=ca.crt""")
    run("kubectl config set-credentials test --client-certificate=api.crt --client-key=api.key")
    run("kubectl config set-context test --cluster=test --user=test --namespace=test")
    run("kubectl config use-context test")
    until("the API server is ready", lambda: run("kubectl get --raw /readyz", False) == "ok")
    processes.start("controllers", """kube-controller-manager --kubeconfig=kubeconfig --secure-port=0
        --leader-elect=false --controllers=statefulset,job,serviceaccount,endpointslice
        --controllers=deployment,replicaset""".split())
    create("Node", "node")
    run("kubectl create namespace test")
    run("kubectl label namespace test pod-security.kubernetes.io/enforce=restricted")
    run("kubectl create secret generic tls --from-file=tls.crt,tls.key,ca.crt")
    run("kubectl create secret generic password --from-literal=password=chosen")
    run("jraft-admin new-secret other.secret")
    run("kubectl create secret generic other --from-file=secret=other.secret")
    until("the controllers run", lambda: get("serviceaccount default"))

def release_of(pod):
    return pod["metadata"]["labels"]["app.kubernetes.io/instance"]

def address_of(pod):
    return connect_pod(pod["metadata"]["name"], release_of(pod))

def host(pod):
    """Returns the address of a pod as it is written before a port."""
    return f"[{address_of(pod)}]" if release_of(pod) in IPV6_RELEASES else address_of(pod)

@functools.cache
def connect_pod(name, release):
    """Creates the network namespace and the DNS name of a pod, and returns its address."""
    number = connect_pod.cache_info().currsize + 2
    is_ipv6 = release in IPV6_RELEASES
    address = f"fd24::{number}" if is_ipv6 else f"10.24.0.{number}"
    run(f"ip netns add {name}")
    run(f"ip link add pod{number} master pods up type veth peer name eth0 netns {name}")
    run(f"ip -n {name} address add {address}/{'64 nodad' if is_ipv6 else 16} dev eth0")
    run(f"ip -n {name} link set eth0 up")
    run(f"ip -n {name} link set lo up")
    service = get(f"statefulset {release}")["spec"]["serviceName"]
    assert get(f"service {service}")["spec"]["publishNotReadyAddresses"]
    with open("hosts", "a") as hosts:
        print(address, f"{name}.{service}.test.svc", file=hosts)
    return address

def start_pod(processes, pod):
    [container] = pod["spec"]["containers"]
    mount_volumes(pod)
    variables = environment(pod)
    words = [expand(word, variables) for word in container["command"] + container["args"]]
    return processes.start(pod["metadata"]["name"], in_pod(pod, words))

def start_stop_hook(processes, pod):
    [container] = pod["spec"]["containers"]
    # Kubernetes expands no variables in a hook.
    words = container["lifecycle"]["preStop"]["exec"]["command"]
    return processes.start(pod["metadata"]["name"] + "-hook", in_pod(pod, words))

def admin(pod, arguments):
    """Does what `kubectl exec POD -- jraft-admin ARGUMENTS` does."""
    return run(in_pod(pod, ["jraft-admin", *arguments.split()]))

def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)

def environment(pod):
    name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
    fields = {"metadata.name": name, "metadata.labels['topology.kubernetes.io/zone']": ""}
    variables = {}
    for variable in container.get("env", []):
        match variable:
            case {"valueFrom": {"fieldRef": field}}:
                value = fields[field["fieldPath"]]
            case {"valueFrom": {"configMapKeyRef": source}}:
                value = get(f"configmap {source['name']}")["data"][source["key"]]
            case _:
                value = expand(variable["value"], variables)
        variables[variable["name"]] = value
    return variables

def mount_volumes(pod):
    """Creates the volumes of a pod, in a directory with its name."""
    name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
    secrets = {volume["name"]: volume.get("secret") for volume in pod["spec"].get("volumes", [])}
    for mount in container.get("volumeMounts", []):
        directory = Path(name + mount["mountPath"])
        directory.mkdir(parents=True, exist_ok=True)
        if secret := secrets[mount["name"]]:
            for key, value in read_secret(secret["secretName"]).items():
                (directory / key).write_text(value)

def in_pod(pod, words):
    """Returns a command that runs with the network, the environment and the volumes of a pod."""
    name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
    address_of(pod)
    words = [f"{key}={value}" for key, value in environment(pod).items()] + words
    for mount in container.get("volumeMounts", []):
        path = mount["mountPath"]
        words = [word.replace(f"={path}/", f"={name}{path}/") for word in words]
    assert not any("=/" in word for word in words), f"a path is outside the volumes: {words}"
    return ["nsenter", f"--net=/run/netns/{name}", "env", *words]

def set_ready(pod, is_ready):
    address = address_of(pod)
    status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
              "conditions": [{"type": "Ready", "status": str(is_ready)}]}
    patch = json.dumps({"status": status}, separators=",:")
    run(f"kubectl patch pod {pod['metadata']['name']} --subresource=status -p {patch}")

def await_probe(pod, kind, status):
    until(f"the {kind} probe returns {status}", lambda: run_probe(pod, kind) == status)

def run_probe(pod, kind):
    [container] = pod["spec"]["containers"]
    probe = container[f"{kind}Probe"]["httpGet"]
    [port] = [it["containerPort"] for it in container["ports"] if it["name"] == probe["port"]]
    # Like the kubelet, this neither presents nor verifies a certificate.
    return http_status(f"{probe['scheme']}://{host(pod)}:{port}{probe['path']}")

def http_status(arguments):
    """Returns 0 if there is no response."""
    curl = f"curl --insecure --noproxy * -m 15 -o /dev/null -w %{{http_code}} {arguments}"
    return int(run(curl, False))

def call_redis(pod, requests):
    """Returns the first line of the reply to each request."""
    with socket.create_connection((address_of(pod), 6379), 60) as client:
        replies = client.makefile()
        client.sendall("".join(f"{request}\r\n" for request in requests).encode())
        return [replies.readline() for _ in requests]

def call_redis_with_password(pod, requests):
    if not any(volume["name"] == "password" for volume in pod["spec"]["volumes"]):
        return call_redis(pod, requests)
    password = Path(pod["metadata"]["name"], "password/password").read_text()
    login, *replies = call_redis(pod, [f"AUTH {password}", *requests])
    assert not login.startswith("-"), login
    return replies

def new_credential(pod, role):
    file = f"{release_of(pod)}-{role}.pem"
    if not os.path.exists(file):
        admin(pod, f"new-credential {file} --role={role} --name=neighbour")
    return file

def increment(pod, expected):
    """Raises a counter to `expected`, as an authorized client of the pod's program."""
    release, [container] = release_of(pod), pod["spec"]["containers"]
    port = get(f"service {release}")["spec"]["ports"][0]["targetPort"]
    match container["command"][0]:
        case "jraft-kv":
            assert call_redis_with_password(pod, ["INCR n"]) == [f":{expected}\n"]
        case "sharded_bank":
            bank = f"{host(pod)}:{port} --credential={new_credential(pod, 'admin')}"
            run(f"sharded_bank transfer {bank} cash ann 1")
            query = f"sharded_bank balance {bank} ann"
            until("the transfer completes", lambda: run(query).strip() == str(expected))
        case "kv":
            # A client verifies the name of the Service.
            file = new_credential(pod, "client")
            curl = f"""curl --fail --noproxy * --cert {file} --cacert {file}
                --connect-to ::{host(pod)}: https://{release}.test.svc:{port}/kv/n"""
            assert expected == 1 or run(curl) == str(expected - 1)
            run(f"{curl} -X PUT -d {expected}")

def install(processes, release, values):
    """Returns the pods of a new release, once they are ready, and the pod of its job."""
    run(f"helm lint --strict chart {values}")
    helm = processes.start("helm", f"helm install {release} chart {values} --wait".split())
    pods = [until("a pod is admitted", lambda: get(f"pod {release}-{i}")) for i in range(3)]
    job = await_job(release)
    for pod in pods:
        start_pod(processes, pod)
        await_probe(pod, "liveness", 200)
        await_probe(pod, "startup", 503)
        await_probe(pod, "readiness", 503)
    for _ in range(2):  # Kubernetes may run a job twice.
        assert start_pod(processes, job).wait(90) == 0, "the job failed"
    for pod in pods:
        await_probe(pod, "liveness", 200)
        await_probe(pod, "readiness", 200)
        await_probe(pod, "startup", 200)
        set_ready(pod, True)
    assert helm.wait(90) == 0, "helm install --wait failed"
    return pods, job

def await_job(release):
    pods = until("the job's pod is admitted", lambda: get(f"pods -l job-name={release}-init"))
    return pods["items"][0]

def check_release(processes, release, values="", checks=()):
    pods, job = install(processes, release, values)
    increment(pods[0], 1)
    for check in checks:
        check(processes, pods)
    assert start_stop_hook(processes, pods[0]).wait(90) == 0, "the preStop hook failed"
    template = get(f"statefulset {release}")["spec"]["template"]
    run(f"helm upgrade {release} chart --reuse-values --set=replicas=4")
    assert get(f"statefulset {release}")["spec"]["template"] == template, "scaling restarts pods"
    assert "kind: Job" not in run(f"helm get manifest {release}"), "an upgrade renders the job"
    fourth = until("the fourth pod is admitted", lambda: get(f"pod {release}-3"))
    start_pod(processes, fourth)
    await_probe(fourth, "readiness", 200)
    increment(fourth, 2)
    if is_group(fourth):
        until("the fourth pod votes", lambda: raft_address(fourth) in admin(pods[0], "-g kv peers"))
        admin(pods[0], f"-g kv remove {raft_address(fourth)}")
        # It must not wait. Kubernetes ignores its exit status.
        start_stop_hook(processes, fourth).wait(90)
    check_rollback_after_lost_volumes(processes, pods, job)

def check_rollback_after_lost_volumes(processes, pods, job):
    release = release_of(job)
    processes.stop(*processes)
    for directory in Path().glob(f"{release}-[0-9]"):
        shutil.rmtree(directory)
    run(f"helm rollback {release} 1")
    for pod in pods:
        start_pod(processes, pod)
        await_probe(pod, "liveness", 200)
    [container] = get(f"job {release}-init")["spec"]["template"]["spec"]["containers"]
    assert container["args"] == job["spec"]["containers"][0]["args"]
    assert start_pod(processes, job).wait(90) == 0, "the job of a rollback failed"
    # Long enough for an election.
    time.sleep(4)
    assert all(run_probe(pod, "readiness") == 503 for pod in pods), "a rollback has run `init`"

def is_group(pod):
    return pod["spec"]["containers"][0]["command"][0] == "kv"

def raft_address(pod):
    return environment(pod)["JRAFT_MACHINE"]

def permitted_actions(pod, name, credential):
    """Returns the actions that succeed with the file `credential`, which may be `None`."""
    tool = f"jraft-admin {raft_address(pod)}" + (f" --credential={credential}" if credential else "")
    certificate = f"--cert {credential}" if credential else ""
    group = "kv" if is_group(pod) else "0"
    # The only action that disturbs the others comes last.
    commands = {
        "status": f"{tool} status --wait=3",
        "backup": f"{tool} backup {release_of(pod)}-backup-of-{name}",
        "transfer": f"{tool} -g {group} transfer best",
    }
    urls = {path: f"https://{host(pod)}:9090{path}" for path in ["/", "/metrics", "/status.json"]}
    urls["plaintext"] = f"http://{host(pod)}:9090/metrics"
    if is_group(pod):
        urls["read"] = f"https://{host(pod)}:9081/kv/n"
        urls["write"] = f"https://{host(pod)}:9081/kv/other -X PUT -d value"
        urls["plaintext read"] = f"http://{host(pod)}:9081/kv/n"
    permitted = {key for key, url in urls.items() if http_status(f"{certificate} {url}") == 200}
    return permitted | {key for key, line in commands.items() if attempt(line).returncode == 0}

def check_roles(_processes, pods):
    pod = pods[0]
    foreign = f"{release_of(pod)}-foreign.pem"
    run(f"jraft-admin new-credential {foreign} --role=admin --secret=other.secret")
    # It must trust the pods, or else it would be the one that refuses the connection.
    trusted = re.findall(r"-+BEGIN CERT[^-]*-+[^-]+-+END[^-]*-+\n",
                         Path(new_credential(pod, "client")).read_text())[-1]
    Path(foreign).write_text(Path(foreign).read_text() + trusted)

    monitor = {"status", "/", "/metrics", "/status.json"}
    client = {"read", "write"} if is_group(pod) else set()
    lesser_roles = {
        "nobody": (None, set()),
        "foreign": (foreign, set()),
        "client": (new_credential(pod, "client"), client),
        "monitor": (new_credential(pod, "monitor"), monitor),
        "backup": (new_credential(pod, "backup"), monitor | {"backup"}),
    }
    def check(name, credential, expected):
        permitted = permitted_actions(pod, name, credential)
        assert permitted == expected, f"{name} can do {permitted}, instead of {expected}"
    # A refused command retries for some time.
    with ThreadPoolExecutor(len(lesser_roles)) as pool:
        for result in [pool.submit(check, name, *role) for name, role in lesser_roles.items()]:
            result.result()
    check("admin", new_credential(pod, "admin"), monitor | client | {"backup", "transfer"})

def check_password(_processes, pods):
    requests = ["FLUSHALL", "GET n", "SCAN 0", "INFO", "CLUSTER SLOTS", "EVAL 'return 1' 0", "MULTI",
                'AUTH ""', "AUTH chosen", "AUTH default chosen", "HELLO 3", "FLUSHALL"]
    for pod, request in itertools.product(pods, requests):
        for reply in call_redis(pod, [request, "FLUSHALL"]):
            assert reply.startswith(("-NOAUTH", "-WRONGPASS")), f"{request}: {reply}"

def check_outsiders_cannot_join(processes, pods):
    """Starts the same program with the seeds of the release, but with another secret or none."""
    [container] = pods[0]["spec"]["containers"]
    [seeds] = [word for word in container["args"] if word.startswith("--seeds=")]
    program = "kv --http" if is_group(pods[0]) else "jraft-kv serve --listen"
    outsiders = {1: "--secret=other.secret", 2: "--insecure"}
    for number, access in outsiders.items():
        processes.start(f"outsider-{number}", f"""{program}=127.0.0.1:700{number} {seeds} {access}
            --data={release_of(pods[0])}-outsider-{number} --raft=10.24.0.1:800{number}""".split())
    # A process with the secret joins within a second.
    time.sleep(6)
    assert "10.24.0.1:" not in admin(pods[0], "status --json --wait=30")
    for number in outsiders:
        assert processes[f"outsider-{number}"].poll() is None, "an outsider has exited"
        processes.stop(f"outsider-{number}")

def check_secrets_are_not_shown(processes, pods):
    release = release_of(pods[0])
    secrets = [read_secret(f"{release}-raft")["secret"].split(".")[2]]
    if not is_group(pods[0]):
        secrets.append(read_secret(f"{release}-password")["password"])
    texts = {name: processes.log(name) for name in processes}
    for command in "kubectl get all,configmaps,events -o json", f"helm get manifest {release}":
        texts[command] = run(command)
    for pod, file in itertools.product(pods, ["cmdline", "environ"]):
        path = Path(f"/proc/{processes[pod['metadata']['name']].pid}/{file}")
        texts[path] = path.read_text()
    for (source, text), secret in itertools.product(texts.items(), secrets):
        assert len(secret) == 64 and secret not in text, f"{source} shows a secret"

def check_hook_waits_for_quorum(processes, pods):
    processes.stop(pods[1]["metadata"]["name"])
    hook = start_stop_hook(processes, pods[0])
    time.sleep(5)
    assert hook.poll() is None, "the hook has ended while another pod is down"
    start_pod(processes, pods[1])
    assert hook.wait(90) == 0, "the preStop hook failed"

def check_identity_in_metrics(_processes, pods):
    """Scrapes the pods as the README tells Prometheus to."""
    file = new_credential(pods[0], "monitor")
    series = "has_leader{.*history" if is_group(pods[0]) else "cluster_verdict{cluster_id"
    identities = set()
    for pod in pods:
        metrics = run(f"""curl --fail --noproxy * --cert {file} --cacert {file}
            --connect-to ::{host(pod)}: -H Host:{host(pod)} https://member.jraft:9090/metrics""")
        identities.add(re.search(f'^jraft_{series}="([^"]+)"', metrics, re.MULTILINE)[1])
    [identity] = identities
    assert identity not in IDENTITIES, f"two releases are {identity}"
    IDENTITIES.add(identity)

class Kubelet:
    """Runs one pod of a StatefulSet, and each pod that replaces it: its probes, its hook, its end."""

    def __init__(self, processes, release, index):
        self.processes, self.name = processes, f"{release}-{index}"
        self.is_powered = True
        self.pod = None
        self.start_at = 0
        self.has_started = self.is_ready = False

    def step(self, pod):
        if not pod:
            return
        if "nodeName" not in pod["spec"]:
            # A pod without a node would be deleted without its grace period.
            create("Binding", self.name, target={"kind": "Node", "name": "node"})
        self.pod = pod
        if "deletionTimestamp" in pod["metadata"]:
            return self.terminate()

        if not self.is_powered and self.name in self.processes:
            self.processes.stop(self.name)
            self.has_started = False
        if self.is_powered and self.name not in self.processes and time.monotonic() > self.start_at:
            start_pod(self.processes, pod)
        self.has_started = self.has_started or run_probe(pod, "startup") == 200
        is_ready = self.has_started and run_probe(pod, "readiness") == 200
        if is_ready != self.is_ready:
            set_ready(pod, is_ready)
            self.is_ready = is_ready

    def terminate(self):
        hook = f"{self.name}-hook"
        self.has_started = self.is_ready = False
        if hook not in self.processes:
            start_stop_hook(self.processes, self.pod)
        # Kubernetes ignores the exit status of the hook.
        if self.processes[hook].poll() is not None:
            self.processes.stop(hook, self.name, how=signal.SIGTERM)
            run(f"kubectl delete pod {self.name} --grace-period=0 --force --wait=false")
            self.start_at = time.monotonic() + RESTART_SECONDS

def write_all_shards(pod):
    """Returns the reply to an increment of each of 64 keys."""
    return call_redis_with_password(pod, [f"INCR key{number}" for number in range(64)])

def apply_load(kubelets, stop):
    """Writes through the ready pods until `stop` is set. Returns the number of writes."""
    count = 0
    for kubelet in itertools.cycle(kubelets):
        if stop.wait(0.02):
            return count
        # A pod that is being deleted may close its connections.
        with contextlib.suppress(ConnectionError):
            replies = write_all_shards(kubelet.pod) if kubelet.is_ready else []
            errors = [reply for reply in replies if reply.startswith("-")]
            assert not errors, f"{kubelet.name}: {errors[0]}"
            count += sum(reply.startswith(":") for reply in replies)

class Release:
    """Pods of jraft-kv, with their kubelets."""

    def __init__(self, processes, name, count, chart_and_values):
        self.name = name
        self.kubelets = [Kubelet(processes, name, index) for index in range(count)]
        run(f"helm install {name} {chart_and_values} --set=replicas={count}")
        self.until("the pods run", lambda: len(processes) == count)
        assert start_pod(processes, await_job(name)).wait(90) == 0, "the job failed"
        self.await_endpoints(count)

    def is_updated(self):
        stateful_set = get(f"statefulset {self.name}")
        status = stateful_set["status"]
        ready = [kubelet.pod for kubelet in self.kubelets if kubelet.is_ready]
        revisions = [pod["metadata"]["labels"]["controller-revision-hash"] for pod in ready]
        return (status["observedGeneration"] == stateful_set["metadata"]["generation"]
                and revisions == [status["updateRevision"]] * len(self.kubelets))

    @contextlib.contextmanager
    def under_load(self):
        """Yields a future of the number of writes, which is done early if one fails."""
        stop = threading.Event()
        with ThreadPoolExecutor() as pool, contextlib.ExitStack() as cleanup:
            cleanup.callback(stop.set)
            yield pool.submit(apply_load, self.kubelets, stop)

    def await_update(self, load):
        self.until("all pods are updated", lambda: load.done() or self.is_updated(), seconds=300)

    def until(self, description, condition, seconds=90):
        def step():
            pods = {pod["metadata"]["name"]: pod for pod in get("pods")["items"]}
            for kubelet in self.kubelets:
                kubelet.step(pods.get(kubelet.name))
            return condition()
        until(description, step, seconds)

    def assert_lasts(self, description, condition, seconds=15):
        end = time.monotonic() + seconds
        self.until(description, lambda: not condition() or time.monotonic() > end)
        assert condition(), description

    def count_endpoints(self):
        slices = get(f"endpointslices -l kubernetes.io/service-name={self.name}")["items"]
        return sum(endpoint["conditions"]["ready"]
                   for part in slices for endpoint in part["endpoints"] or [])

    def await_endpoints(self, count):
        self.until(f"the Service has {count} endpoints", lambda: self.count_endpoints() == count)

    def set_power(self, indexes, is_powered):
        for index in indexes:
            self.kubelets[index].is_powered = is_powered
        self.await_endpoints(sum(kubelet.is_powered for kubelet in self.kubelets))

def check_dead_shard(release):
    release.set_power([0, 1], False)
    release.assert_lasts("the survivors stay endpoints", lambda: release.count_endpoints() == 3)
    # A survivor must also become ready again after a restart.
    release.set_power([4], False)
    release.set_power([4], True)
    kinds = {reply[0] for reply in write_all_shards(release.kubelets[4].pod)}
    assert kinds == {":", "-"}, f"some shards must serve, and some be dead: {kinds}"
    release.set_power([0, 1], True)
    print("the Service keeps its endpoints while a shard is dead", file=sys.stderr)

def check_rolling_update(processes, release):
    # Kubernetes deletes the last pod although the first is down.
    admin(release.kubelets[0].pod, "status --wait=60")
    release.set_power([0], False)
    last = processes[release.kubelets[4].name]
    with release.under_load() as load:
        run(f"helm upgrade {release.name} chart --reuse-values --set=logLevel=warn")
        release.assert_lasts("the last pod waits for the first", lambda: last.poll() is None)
        release.kubelets[0].is_powered = True
        release.await_update(load)
    assert load.result() > 1000
    print(f"a rolling update failed none of {load.result()} writes", file=sys.stderr)

def check_faults(processes, name):
    release = Release(processes, name, 5, "chart --set=init.shards=8")
    check_dead_shard(release)
    check_rolling_update(processes, release)

def check_enabling_tls(processes, name):
    # The repository may belong to the user who has run sudo.
    run(f"git -c safe.directory={ROOT} -C {ROOT} archive --prefix=old-chart/ -o {os.getcwd()}/old.tar"
        f" {OLD_COMMIT}:docs/deploy/chart")
    run("tar -xf old.tar")
    release = Release(processes, name, 3, "old-chart")
    upgrade = f"helm upgrade {name} chart"
    for values in "", "--reuse-values", "--set=plaintext=accept":
        assert_fails(f"{upgrade} {values}", "could not communicate")
    assert not get(f"secret {name}-raft")

    steps = ["insecure=true", "insecure=false,plaintext=connect", "plaintext=accept",
             "plaintext=reject"]
    with release.under_load() as load:
        for step, next_step in itertools.zip_longest(steps, steps[1:]):
            run(f"{upgrade} --reuse-values --set={step}")
            if next_step and step != steps[0]:
                # The pods of the previous step still run.
                assert_fails(f"{upgrade} --reuse-values --set={next_step}", "the pod ")
            release.await_update(load)
            assert not load.done(), load.result()
    assert load.result() > 1000
    pods = [kubelet.pod for kubelet in release.kubelets]
    check_password(processes, pods)
    assert permitted_actions(pods[0], "nobody", None) == set()
    print(f"enabling TLS failed none of {load.result()} writes", file=sys.stderr)

def check_rendering_without_kubernetes(_processes, name):
    template = f"helm template {name} chart"
    assert_fails(template, "set raftSecret")
    assert_fails(f"{template} --set=raftSecret=other", "set passwordSecret")
    assert_fails(f"{template} --set=raftSecret=other,command={{/bin/jraft-kv,serve}}", "set password")
    assert_fails(f"{template} --set-string=insecure=false", "want boolean")
    assert_fails(f"{template} --set=insecure=true,raftSecret=other", "need insecure=false")
    manifest = run(f"{template} --set=raftSecret=other,passwordSecret=password")
    for text in "kind: Secret", "kind: Job", "--insecure", "-plain":
        assert text not in manifest, text

def check_secrets_are_kept(_processes, name):
    run(f"helm install {name} chart")
    password = read_secret(f"{name}-password")
    # As in the first step of a rotation.
    secret = read_secret(f"{name}-raft")["secret"] + Path("other.secret").read_text()
    run(["kubectl", "patch", "secret", f"{name}-raft", "-p",
         json.dumps({"stringData": {"secret": secret}})])
    for command in f"rollback {name} 1", f"upgrade {name} chart", f"uninstall {name}":
        run(f"helm {command}")
        assert get(f"configmap {name}-init")["data"] == {"target": "--version"}, command
    run(f"helm install {name} chart")
    assert read_secret(f"{name}-raft") == {"secret": secret}
    assert read_secret(f"{name}-password") == password
    run(f"kubectl delete secret {name}-raft")
    assert_fails(f"helm upgrade {name} chart", f"uses the Secret {name}-raft")

def check_upgrade_keeps_access(_processes, name):
    """Without --reuse-values, an upgrade that sets one value resets all others."""
    run(f"helm install {name} chart --set=raftSecret=other,passwordSecret=password")
    run("jraft-admin new-secret third.secret")
    run("kubectl create secret generic third --from-file=secret=third.secret")
    for values, message in [
        ("passwordSecret=password", "raftSecret=other"),
        ("raftSecret=other", "passwordSecret=password"),
        ("raftSecret=third,passwordSecret=password", "raftSecret=other"),
        ("tlsSecret=tls,passwordSecret=password", "could not communicate"),
        ("insecure=true,passwordSecret=password", "could not communicate"),
    ]:
        assert_fails(f"helm upgrade {name} chart --set={values}", message)
    run(f"helm upgrade {name} chart --reuse-values --set=logLevel=warn")

def check_privileged_pods_are_refused(_processes, _name):
    file = Path(shutil.copytree("chart", "privileged"), "templates/_helpers.tpl")
    file.write_text(file.read_text().replace("allowPrivilegeEscalation: false", "privileged: true"))
    run("helm install refused privileged")
    for name in "refused", "refused-init":
        events = f"kubectl get events --field-selector=involvedObject.name={name}"
        until(f"{name} is refused", lambda: 'PodSecurity "restricted:latest": priv' in run(events))
    assert not get("pods -l app.kubernetes.io/instance=refused")

def check_archiver(processes, pods):
    release = release_of(pods[0])
    assert_fails(f"helm upgrade {release} chart --reuse-values --set=archive.url=/data", "pattern")
    run(f"helm upgrade {release} chart --reuse-values --set=archive.url=s3://bucket/kv")
    selector = f"app.kubernetes.io/instance={release},app.kubernetes.io/component=archiver"
    [pod] = until("the archiver is admitted", lambda: get(f"pods -l {selector}"))["items"]
    arguments = pod["spec"]["containers"][0]["args"]
    arguments[arguments.index("s3://bucket/kv")] = f"{release}-archive"
    start_pod(processes, pod)
    status = f"jraft-admin archive status {release}-archive"
    until("the archive is up to date", lambda: "Up to date" in run(status, check=False))
    processes.stop(pod["metadata"]["name"])
    run(f"helm upgrade {release} chart --reuse-values --set=archive.url=")

def release_with(values, *checks):
    return functools.partial(check_release, values=values, checks=checks)

ACCESS_CHECKS = [check_roles, check_outsiders_cannot_join, check_secrets_are_not_shown]
# Each scenario takes its processes, and its name, which is also that of its release.
SCENARIOS = {
    "refused": check_privileged_pods_are_refused,
    "template": check_rendering_without_kubernetes,
    "kept": check_secrets_are_kept,
    "forgotten": check_upgrade_keeps_access,
    "cluster": release_with("", check_password, *ACCESS_CHECKS, check_identity_in_metrics),
    "group": release_with(GROUP, *ACCESS_CHECKS, check_identity_in_metrics),
    "cluster6": release_with("", check_identity_in_metrics),
    "group6": release_with(GROUP, check_hook_waits_for_quorum, check_identity_in_metrics),
    "insecure": release_with("--set=insecure=true,listenHost=0.0.0.0"),
    "own-ca": release_with("--set=tlsSecret=tls,passwordSecret=password"),
    "bank": release_with("--set=command={sharded_bank,serve} --set=clientPort=8081"),
    "archived": release_with("", check_archiver),
    "archived-group": release_with(GROUP, check_archiver),
    "enable-tls": check_enabling_tls,
    "faults": check_faults,
}

def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", metavar="DIR", type=os.path.abspath, required=True,
                        help="contains jraft-kv, jraft-admin, and [examples/]sharded_bank and kv")
    parser.add_argument("--chart", metavar="DIR", type=os.path.abspath,
                        default=ROOT / "docs/deploy/chart", help="another chart to test")
    parser.add_argument("--unshared", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("scenarios", nargs="*", choices=SCENARIOS, help="default: all")
    arguments = parser.parse_args()
    if not arguments.unshared:
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv, "--unshared"])

    os.environ["PATH"] = f"{arguments.programs}:{arguments.programs}/examples:{os.environ['PATH']}"
    os.chdir(tempfile.mkdtemp(prefix="jraft-chart-"))
    # CI collects the logs as another user.
    os.chmod(".", 0o755)
    print(f"after a failure, the logs remain in {os.getcwd()}", file=sys.stderr)
    shutil.copytree(arguments.chart, "chart")
    create_network()
    with Processes(os.getcwd()) as control_plane:
        start_control_plane(control_plane)
        for name in arguments.scenarios or SCENARIOS:
            with Processes(os.getcwd()) as processes:
                SCENARIOS[name](processes, name)
            print(f"{name}: passed", file=sys.stderr)
    shutil.rmtree(os.getcwd())

if __name__ == "__main__":
    main()
