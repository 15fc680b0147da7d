#!/usr/bin/env python3
"""Installs the Helm chart on a real control plane, and runs its pods as local processes.

This script replaces the kubelet and DNS. It needs Linux, and ports 24000 to 24999 on loopback.
"""
import argparse, base64, json, os, re, shutil, socket, subprocess, sys, tempfile, time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent / "support"))
from processes import Processes

CHART = Path(__file__).resolve().parent.parent / "docs/deploy/chart"
PORTS = {6379: 24379, 8081: 24081, 9090: 24090}
READY = '{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}'


def run(command, check=True):
    result = subprocess.run(command.split(), capture_output=True, text=True, timeout=120)
    assert not check or result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout

def until(description, condition):
    deadline = time.monotonic() + 90
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.3)
    return result

def get(query):
    return json.loads(run(f"kubectl get {query} --ignore-not-found -o json") or "null")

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
        --leader-elect=false --controllers=statefulset,job,serviceaccount""".split())
    run("kubectl create namespace test")
    run("kubectl label namespace test pod-security.kubernetes.io/enforce=restricted")
    run("kubectl create secret generic tls --from-file=tls.crt,tls.key,ca.crt")
    run("kubectl create secret generic password --from-literal=password=secret")
    until("the controllers run", lambda: get("serviceaccount default"))

def host(pod):
    return "127.0.24.1" + pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", "")

def start_pod(processes, release, pod):
    """Runs the command of a pod, with local addresses and directories in place of its own."""
    name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
    line = " ".join(container["command"] + container["args"])
    # The programs do not enforce this on loopback.
    assert "0.0.0.0" not in line or ("--insecure" in line) != ("--cert" in line), line
    fields = {"metadata.name": name, "metadata.labels['topology.kubernetes.io/zone']": ""}
    for env in container.get("env", []):
        line = line.replace(f"$({env['name']})", fields[env["valueFrom"]["fieldRef"]["fieldPath"]])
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
    return processes.start(name, line.split())

def await_probe(pod, kind, status):
    [container] = pod["spec"]["containers"]
    probe = container[f"{kind}Probe"]["httpGet"]
    [port] = [it["containerPort"] for it in container["ports"] if it["name"] == probe["port"]]
    url = f"{probe['scheme']}://{host(pod)}:{PORTS[port]}{probe['path']}"
    # Like the kubelet, this neither presents nor verifies a certificate.
    curl = f"curl --insecure --noproxy * -m 5 -o /dev/null -w %{{http_code}} {url}"
    until(f"{url} returns {status}", lambda: run(curl, False) == str(status))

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
        await_probe(pod, "readiness", 503)
    for _ in range(2):  # Kubernetes may run a job twice.
        assert start_pod(processes, release, job["items"][0]).wait(90) == 0, "the job failed"
    for pod in pods:
        await_probe(pod, "liveness", 200)
        await_probe(pod, "readiness", 200)
        run(f"kubectl patch pod {pod['metadata']['name']} --subresource=status -p {READY}")
    assert install.wait(90) == 0, "helm install --wait failed"
    increment(release, pods[0], 1)
    template = get(f"statefulset {release}")["spec"]["template"]
    run(f"helm upgrade {release} chart --reuse-values --set=replicas=4")
    assert get(f"statefulset {release}")["spec"]["template"] == template, "scaling restarts pods"
    assert "kind: Job" not in run(f"helm get manifest {release}"), "an upgrade renders the job"
    fourth = until("the fourth pod is admitted", lambda: get(f"pod {release}-3"))
    start_pod(processes, release, fourth)
    await_probe(fourth, "readiness", 200)
    increment(release, fourth, 2)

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
    shutil.rmtree(os.getcwd())
