#!/usr/bin/env python3
"""Installs the Helm chart on a real control plane, and runs its pods as local processes.

This script replaces the kubelet and DNS. It needs Linux, and ports 24000 to 24999 on loopback.
"""
import argparse, base64, json, os, re, shutil, socket, subprocess, sys, tempfile, time
import contextlib, itertools, signal, threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent / "support"))
from processes import Processes

CHART = Path(__file__).resolve().parent.parent / "docs/deploy/chart"
PORTS = {6379: 24379, 8081: 24081, 9090: 24090}
# Longer than a command of jraft-kv waits for a quorum, so that a client would notice its loss.
RESTART_SECONDS = 8


def run(command, check=True):
    result = subprocess.run(command.split(), capture_output=True, text=True, timeout=120)
    assert not check or result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout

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

def start_control_plane(processes):
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    run(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt")
    for file, name in ("api", "IP:127.0.0.1"), ("tls", "DNS:secure"):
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
        --leader-elect=false --controllers=statefulset,job,serviceaccount,endpointslice""".split())
    run("kubectl create namespace test")
    run("kubectl label namespace test pod-security.kubernetes.io/enforce=restricted")
    run("kubectl create secret generic tls --from-file=tls.crt,tls.key,ca.crt")
    run("kubectl create secret generic password --from-literal=password=secret")
    until("the controllers run", lambda: get("serviceaccount default"))

def host(pod):
    return "127.0.24.1" + pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", "")

def start_pod(processes, release, pod):
    [container] = pod["spec"]["containers"]
    line = " ".join(container["command"] + container["args"])
    # The programs do not enforce this on loopback.
    assert "0.0.0.0" not in line or ("--insecure" in line) != ("--cert" in line), line
    return processes.start(pod["metadata"]["name"], localize(release, pod, line))

def start_stop_hook(processes, release, pod):
    [container] = pod["spec"]["containers"]
    line = " ".join(container["lifecycle"]["preStop"]["exec"]["command"])
    assert "$(" not in line, "Kubernetes expands no variables in a hook"
    return processes.start(pod["metadata"]["name"] + "-hook", localize(release, pod, line))

def localize(release, pod, line):
    """Returns a command with the environment of a pod, and with local addresses and directories."""
    name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
    fields = {"metadata.name": name, "metadata.labels['topology.kubernetes.io/zone']": ""}
    # A variable can refer only to earlier ones.
    for env in reversed(container.get("env", [])):
        value = env.get("value") or fields[env["valueFrom"]["fieldRef"]["fieldPath"]]
        line = f"{env['name']}={value} " + line.replace(f"$({env['name']})", value)
    line = "env " + line.replace("127.0.0.1", host(pod))
    service = get(f"statefulset {release}")["spec"]["serviceName"]
    assert get(f"service {service}")["spec"]["publishNotReadyAddresses"]
    line = re.sub(rf"{release}-(\d)\.{service}\.test\.svc", r"127.0.24.1\1", line)
    line = re.sub(r":(\d+)", lambda it: f":{PORTS[int(it[1])]}", line.replace("0.0.0.0", host(pod)))
    secrets = {volume["name"]: volume.get("secret") for volume in pod["spec"].get("volumes", [])}
    for mount in container.get("volumeMounts", []):
        directory = Path(name + mount["mountPath"])
        directory.mkdir(parents=True, exist_ok=True)
        line = line.replace(f"={mount['mountPath']}/", f"={directory}/")
        if secret := secrets[mount["name"]]:
            for key, value in get(f"secret {secret['secretName']}")["data"].items():
                (directory / key).write_bytes(base64.b64decode(value))
    assert "=/" not in line, f"a path is outside the volumes: {line}"
    return line.split()

def set_ready(pod, is_ready):
    # An endpoint cannot have a loopback address.
    address = host(pod).replace("127.", "10.")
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
    url = f"{probe['scheme']}://{host(pod)}:{PORTS[port]}{probe['path']}"
    # Like the kubelet, this neither presents nor verifies a certificate.
    curl = f"curl --insecure --noproxy * -m 5 -o /dev/null -w %{{http_code}} {url}"
    return int(run(curl, False))

def increment(release, pod, expected):
    port = PORTS[get(f"service {release}")["spec"]["ports"][0]["targetPort"]]
    if release == "bank":
        run(f"sharded_bank transfer {host(pod)}:{port} cash ann 1")
        query = f"sharded_bank balance {host(pod)}:{port} ann"
        return until("the transfer completes", lambda: run(query).strip() == str(expected))
    login = [("GET n", "-NOAUTH"), ("AUTH secret", "+OK")] if release == "secure" else []
    with socket.create_connection((host(pod), port), 30) as client, client.makefile() as replies:
        for request, prefix in login + [("INCR n", f":{expected}\n")]:
            client.sendall(f"{request}\r\n".encode())
            assert (reply := replies.readline()).startswith(prefix), f"{request}: {reply}"

def check_release(processes, release, values):
    run(f"helm lint --strict chart {values}")
    assert "kind: Job" not in run(f"helm template chart {values} --set=init.enabled=false")
    install = processes.start("helm", f"helm install {release} chart {values} --wait".split())
    pods = [until("a pod is admitted", lambda: get(f"pod {release}-{i}")) for i in range(3)]
    job = until("the job's pod is admitted", lambda: get(f"pods -l job-name={release}-init"))
    for pod in pods:
        start_pod(processes, release, pod)
        await_probe(pod, "liveness", 200)
        await_probe(pod, "startup", 503)
        await_probe(pod, "readiness", 503)
    for _ in range(2):  # Kubernetes may run a job twice.
        assert start_pod(processes, release, job["items"][0]).wait(90) == 0, "the job failed"
    for pod in pods:
        await_probe(pod, "liveness", 200)
        await_probe(pod, "readiness", 200)
        await_probe(pod, "startup", 200)
        set_ready(pod, True)
    assert install.wait(90) == 0, "helm install --wait failed"
    increment(release, pods[0], 1)
    assert start_stop_hook(processes, release, pods[0]).wait(90) == 0, "the preStop hook failed"
    template = get(f"statefulset {release}")["spec"]["template"]
    run(f"helm upgrade {release} chart --reuse-values --set=replicas=4")
    assert get(f"statefulset {release}")["spec"]["template"] == template, "scaling restarts pods"
    assert "kind: Job" not in run(f"helm get manifest {release}"), "an upgrade renders the job"
    fourth = until("the fourth pod is admitted", lambda: get(f"pod {release}-3"))
    start_pod(processes, release, fourth)
    await_probe(fourth, "readiness", 200)
    increment(release, fourth, 2)

class Kubelet:
    """Runs one pod of a StatefulSet, and each pod that replaces it: its probes, its hook, its end."""

    def __init__(self, processes, release, index):
        self.processes, self.release, self.name = processes, release, f"{release}-{index}"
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
            start_pod(self.processes, self.release, pod)
        self.has_started = self.has_started or run_probe(pod, "startup") == 200
        is_ready = self.has_started and run_probe(pod, "readiness") == 200
        if is_ready != self.is_ready:
            set_ready(pod, is_ready)
            self.is_ready = is_ready

    def terminate(self):
        hook = f"{self.name}-hook"
        self.has_started = self.is_ready = False
        if hook not in self.processes:
            start_stop_hook(self.processes, self.release, self.pod)
        # Kubernetes ignores the exit status of the hook.
        if self.processes[hook].poll() is not None:
            self.processes.stop(hook, self.name, how=signal.SIGTERM)
            run(f"kubectl delete pod {self.name} --grace-period=0 --force --wait=false")
            self.start_at = time.monotonic() + RESTART_SECONDS

def write_all_shards(pod):
    """Returns the reply to an increment of each of 64 keys."""
    with socket.create_connection((host(pod), PORTS[6379]), 60) as client:
        replies = client.makefile()
        client.sendall("".join(f"INCR key{number}\r\n" for number in range(64)).encode())
        return [replies.readline() for _ in range(64)]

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
    """Five pods of jraft-kv with eight shards."""

    def __init__(self, processes, name):
        self.name = name
        self.kubelets = [Kubelet(processes, name, index) for index in range(5)]
        create("Node", "node")
        run(f"helm install {name} chart --set=replicas=5,init.shards=8")
        self.until("the pods run", lambda: len(processes) == 5)
        job = until("the job's pod is admitted", lambda: get(f"pods -l job-name={name}-init"))
        assert start_pod(processes, name, job["items"][0]).wait(90) == 0, "the job failed"
        self.await_endpoints(5)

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
    def is_updated():
        pods = [kubelet.pod for kubelet in release.kubelets if kubelet.is_ready]
        return sum("--log-level=warn" in pod["spec"]["containers"][0]["args"] for pod in pods) == 5

    # Kubernetes deletes the last pod although the first is down.
    run(f"jraft-admin {host(release.kubelets[0].pod)}:{PORTS[8081]} can-restart --wait=60")
    release.set_power([0], False)
    last, stop = processes[release.kubelets[4].name], threading.Event()
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(stop.set)
        load = pool.submit(apply_load, release.kubelets, stop)
        run(f"helm upgrade {release.name} chart --reuse-values --set=logLevel=warn")
        release.assert_lasts("the last pod waits for the first", lambda: last.poll() is None)
        release.kubelets[0].is_powered = True
        release.until("all pods are updated", lambda: load.done() or is_updated(), seconds=300)
    assert load.result() > 1000
    print(f"a rolling update failed none of {load.result()} writes", file=sys.stderr)

def check_faults(processes, name):
    release = Release(processes, name)
    check_dead_shard(release)
    check_rolling_update(processes, release)

def check_privileged_pods_are_refused():
    file = Path(shutil.copytree("chart", "privileged"), "templates/_helpers.tpl")
    file.write_text(file.read_text().replace("allowPrivilegeEscalation: false", "privileged: true"))
    run("helm install refused privileged")
    for name in "refused", "refused-init":
        events = f"kubectl get events --field-selector=involvedObject.name={name}"
        until(f"{name} is refused", lambda: 'PodSecurity "restricted:latest": priv' in run(events))
    assert not get("pods -l app.kubernetes.io/instance=refused")

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", metavar="DIR", type=os.path.abspath, required=True,
                        help="contains jraft-kv, jraft-admin, and [examples/]sharded_bank")
    programs = parser.parse_args().programs
    os.environ["PATH"] = f"{programs}:{programs}/examples:{os.environ['PATH']}"
    os.chdir(tempfile.mkdtemp(prefix="jraft-chart-"))
    print(f"after a failure, the logs remain in {os.getcwd()}", file=sys.stderr)
    shutil.copytree(CHART, "chart")
    with Processes(os.getcwd()) as control_plane:
        start_control_plane(control_plane)
        check_privileged_pods_are_refused()
        for release, values in [
            ("plain", ""),
            ("secure", "--set=tlsSecret=tls,passwordSecret=password"),
            ("bank", "--set=command={sharded_bank,serve} --set=clientPort=8081"),
        ]:
            with Processes(os.getcwd()) as processes:
                check_release(processes, release, values)
            print(f"{release}: passed", file=sys.stderr)
        with Processes(os.getcwd()) as processes:
            check_faults(processes, "faults")
    shutil.rmtree(os.getcwd())
