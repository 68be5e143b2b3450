"""Installs the chart into a real Kubernetes API, in every network mode, and checks the result.

Usage: apiserver.py ROOT HELM3 TOOLS BINARIES
ROOT is the source tree, HELM3 a Helm 3 binary, TOOLS a folder with Helm 4, etcd, kube-apiserver and
kube-controller-manager, BINARIES the one with sbc-node and sbcctl. It needs network and mount namespaces of its own.
No kubelet: pods are objects here, and this script says in a kubelet's place that they run; only `hook.py` runs their
programs. SEEDS sets how many sequences of random values are tried. Prints one line per check and ends with
"N checks"; exits 1 at the first that fails.
"""

import base64
import json
import os
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

import yaml
from hook import Hook
from upgrades import Upgrades, released

ROOT, HELM3, TOOLS, BINARIES = sys.argv[1:5]
HELM = os.path.join(TOOLS, "helm")
SBCCTL = os.path.join(BINARIES, "sbcctl")
CHART = os.path.join(ROOT, "helm", "sbc")
MODES = ["pod", "host", "multus", "single"]
NS = "voice"
ADMIN = secrets.token_hex(16)
LONG = 120
checks = 0


def check(what, true, shown=""):
    global checks
    checks += 1
    if not true:
        print(f"FAILED {what}: {shown}", flush=True)
        sys.exit(1)
    print(f"ok {what}", flush=True)


def wait_for(what, condition):
    end = time.monotonic() + LONG
    while time.monotonic() < end:
        found = condition()
        if found:
            return found
        time.sleep(0.2)
    check(what, False, f"waited {LONG} s")


class Api:
    """etcd, the API server and the controllers of StatefulSets and accounts."""

    def __init__(self, place):
        self.place, self.running, self.port = place, [], 6443
        self.kubeconfig = self.at("kubeconfig")

    def begin(self):
        client, peer = "http://127.0.0.1:2379", "http://127.0.0.1:2380"
        etcd = os.path.join(TOOLS, "etcd")
        self.start("etcd", etcd, "--data-dir", self.at("etcd"), "--listen-client-urls", client,
                   "--advertise-client-urls", client, "--listen-peer-urls", peer,
                   "--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}",
                   "--unsafe-no-fsync")
        subprocess.run(["openssl", "genrsa", "-out", self.at("accounts.key"), "2048"], check=True,
                       capture_output=True)
        with open(self.at("tokens.csv"), "w") as file:
            file.write(f'{ADMIN},admin,admin,"system:masters"\n')
        server = os.path.join(TOOLS, "kube-apiserver")
        # The network namespace of the test has only the loopback address, which cannot be a Service's endpoint.
        self.start("apiserver", server, "--advertise-address", "127.0.0.1", "--endpoint-reconciler-type", "none",
                   "--etcd-servers", client, "--bind-address", "127.0.0.1",
                   "--secure-port", str(self.port), "--cert-dir", self.at("certs"),
                   "--token-auth-file", self.at("tokens.csv"), "--authorization-mode", "RBAC",
                   "--service-cluster-ip-range", "10.96.0.0/16",
                   "--service-account-issuer", "https://kubernetes.default.svc",
                   "--service-account-signing-key-file", self.at("accounts.key"),
                   "--service-account-key-file", self.at("accounts.key"))
        wait_for("the API answers", self.ready)
        with open(os.open(self.kubeconfig, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            yaml.safe_dump({
                "apiVersion": "v1", "kind": "Config", "current-context": "test",
                "clusters": [{"name": "test", "cluster": {
                    "server": f"https://127.0.0.1:{self.port}",
                    "certificate-authority": self.at("certs/apiserver.crt")}}],
                "users": [{"name": "admin", "user": {"token": ADMIN}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            }, file)
        manager = os.path.join(TOOLS, "kube-controller-manager")
        self.start("controllers", manager, "--kubeconfig", self.kubeconfig, "--leader-elect=false",
                   "--service-account-private-key-file", self.at("accounts.key"),
                   "--secure-port", "0", "--kube-api-qps", "200", "--kube-api-burst", "400")

    def at(self, name):
        return os.path.join(self.place, name)

    def start(self, name, *words):
        log = open(self.at(f"{name}.log"), "w")
        self.running.append((name, subprocess.Popen(words, stdout=log, stderr=log, cwd=self.place)))

    def ready(self):
        for name, process in self.running:
            if process.poll() is not None:
                check(f"{name} runs", False, open(self.at(f"{name}.log")).read()[-3000:])
        try:
            return os.path.exists(self.at("certs/apiserver.crt")) and self.call("GET", "/readyz", raw=True)[0] == 200
        except OSError:
            return False

    def stop(self):
        for _, process in reversed(self.running):
            process.send_signal(signal.SIGTERM)
        for _, process in self.running:
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()

    def call(self, method, path, body=None, token=ADMIN, raw=False, kind="application/json"):
        """Status and answer of one request."""
        context = ssl.create_default_context(cafile=self.at("certs/apiserver.crt"))
        data = json.dumps(body).encode() if body is not None else None
        request = urllib.request.Request(f"https://127.0.0.1:{self.port}{path}", data, method=method, headers={
            "Authorization": f"Bearer {token}", "Content-Type": kind})
        try:
            with urllib.request.urlopen(request, context=context, timeout=30) as answer:
                text = answer.read()
                return answer.status, text if raw else json.loads(text)
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode(errors="replace")

    def get(self, path):
        status, answer = self.call("GET", path)
        return answer if status == 200 else None

    def make(self, path, body):
        status, answer = self.call("POST", path, body)
        check(f"{body['kind']} {body['metadata'].get('name', '')} is made", status == 201, answer)
        return answer

    def merge(self, path, body):
        return self.call("PATCH", path, body, kind="application/merge-patch+json")


def start_helm(api, *words, program=HELM):
    env = dict(os.environ, KUBECONFIG=api.kubeconfig, HOME=api.place, HELM_CACHE_HOME=api.at("helm"))
    env.update(HELM_QPS="200", GOGC="off")  # for speed
    return subprocess.Popen([program, "-n", NS, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=env)


def helm(api, *words, program=HELM):
    running = start_helm(api, *words, program=program)
    out, errors = running.communicate()
    return subprocess.CompletedProcess(words, running.returncode, out, errors)


def surroundings(api):
    """The operator's prerequisites: a namespace, a node, custom resources, a class, Secrets."""
    api.make("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}})
    api.make("/api/v1/nodes", {
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": "worker", "annotations": {"example.net/sip-address": "198.51.100.9"}}})
    status, answer = api.merge("/api/v1/nodes/worker/status", {"status": {"addresses": [
        {"type": "InternalIP", "address": "10.0.0.9"}, {"type": "ExternalIP", "address": "203.0.113.9"}]}})
    check("the node has its addresses", status == 200, answer)
    for kind, plural in [("ServiceMonitor", "servicemonitors"), ("PrometheusRule", "prometheusrules")]:
        group = "monitoring.coreos.com"
        anything = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        api.make("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {"group": group, "scope": "Namespaced",
                     "names": {"kind": kind, "plural": plural, "singular": kind.lower(), "listKind": f"{kind}List"},
                     "versions": [{"name": "v1", "served": True, "storage": True,
                                   "schema": {"openAPIV3Schema": anything}}]}})
        wait_for(f"the API serves {kind}", lambda: api.get(f"/apis/{group}/v1/namespaces/{NS}/{plural}"))
    api.make("/apis/scheduling.k8s.io/v1/priorityclasses", {
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "voice"}, "value": 1000})
    for name, key in [("my-join-key", "join-key"), ("trunk-passwords", "carrier")]:
        api.make(f"/api/v1/namespaces/{NS}/secrets", {
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
            "data": {key: base64.b64encode(b"x" * 64).decode()}})


def token_of(api, account):
    path = f"/api/v1/namespaces/{NS}/serviceaccounts/{account}/token"
    status, answer = api.call("POST", path, {
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": {}})
    check(f"{account} gets a token", status == 201, answer)
    return answer["status"]["token"]


def rights(api, mode):
    """The pods' account may do what it must, and nothing else."""
    token = token_of(api, "voice-sbc")
    core, apps = f"/api/v1/namespaces/{NS}", f"/apis/apps/v1/namespaces/{NS}/statefulsets"
    looks_up = mode in ("host", "single")
    for method, path, body, wanted in [
        ("GET", f"{apps}/voice-sbc", None, 200),
        ("GET", apps, None, 403),
        ("GET", f"{apps}/other", None, 403),
        ("PATCH", f"{apps}/voice-sbc", {"spec": {"replicas": 0}}, 403),
        ("DELETE", f"{apps}/voice-sbc", None, 403),
        ("GET", "/api/v1/nodes/worker", None, 200 if looks_up else 403),
        ("GET", "/api/v1/nodes", None, 403),
        ("GET", f"{core}/secrets", None, 403),
        ("GET", f"{core}/secrets/my-join-key", None, 403),
        ("GET", f"{core}/configmaps/voice-sbc", None, 403),
        ("GET", f"{core}/pods", None, 403),
        ("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles", None, 403),
    ]:
        kind = "application/merge-patch+json"
        status, answer = api.call(method, path, body, token=token, kind=kind)
        check(f"{mode}: a pod's {method} {path} is {wanted}", status == wanted, answer)
    # The pod's complete rights, as the API lists them.
    status, answer = api.call("POST", "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", {
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "metadata": {},
        "spec": {"namespace": NS}}, token=token)
    check(f"{mode}: rights are listed", status == 201, answer)
    given = {(tuple(r["resources"]), tuple(r["verbs"])) for r in answer["status"]["resourceRules"]}
    everyone = {("selfsubjectaccessreviews", "selfsubjectrulesreviews"), ("selfsubjectreviews",)}
    own = {(resources, verbs) for resources, verbs in given if resources not in everyone}
    wanted = {(("statefulsets",), ("get",))} | ({(("nodes",), ("get",))} if looks_up else set())
    check(f"{mode}: there is no other right", own == wanted, own)
    if looks_up:
        init_step(api, mode, token)


def init_step(api, mode, token):
    """The pod's own program asks the API for the address, with the pod's token."""
    account = api.at("account")
    os.makedirs(account, exist_ok=True)
    with open(os.path.join(account, "token"), "w") as file:
        file.write(token)
    shutil.copy(api.at("certs/apiserver.crt"), os.path.join(account, "ca.crt"))
    wants = {"host": ["--from=annotation", "--annotation=example.net/sip-address"], "single": ["--from=external"]}
    found = {"host": "198.51.100.9", "single": "203.0.113.9"}[mode]
    file = api.at("address")
    done = subprocess.run([
        SBCCTL, "kube", "address", *wants[mode], "--node=worker", f"--file={file}", "--api-host=127.0.0.1",
        f"--api-port={api.port}", f"--account={account}"], capture_output=True, text=True)
    check(f"{mode}: the init step finds its node's address", done.returncode == 0 and done.stdout.strip() == found,
          done.stdout + done.stderr)


def pods(api):
    found = api.get(f"/api/v1/namespaces/{NS}/pods?labelSelector=app.kubernetes.io/name%3Dsbc")["items"]
    return {pod["metadata"]["name"]: pod for pod in found if not pod["metadata"].get("deletionTimestamp")}


def run_pods(api):
    """In the place of a scheduler and a kubelet: what is pending runs and is ready."""
    base = f"/api/v1/namespaces/{NS}/pods"
    for name, pod in pods(api).items():
        if not pod["status"].get("conditions"):
            # A pod counts as available once it has been ready for `minReadySeconds`.
            api.merge(f"{base}/{name}/status", {"status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}})


def set_of(api):
    return f"/apis/apps/v1/namespaces/{NS}/statefulsets/voice-sbc"


def evict(api, name):
    return api.call("POST", f"/api/v1/namespaces/{NS}/pods/{name}/eviction", {
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": NS}})


def life(api, mode, replicas):
    """The controller makes the pods, scales them and rolls through them, as the chart means it."""
    names = {f"voice-sbc-{n}" for n in range(replicas)}
    made = wait_for(f"{mode}: all pods", lambda: (found := pods(api)).keys() == names and found)
    check(f"{mode}: all pods are there before one is ready", True)
    admitted = made["voice-sbc-0"]["spec"]
    check(f"{mode}: pods are admitted with their account", admitted["serviceAccountName"] == "voice-sbc")
    mounts = [m["mountPath"] for m in admitted["containers"][0]["volumeMounts"]]
    where = "/var/run/secrets/kubernetes.io/serviceaccount"
    check(f"{mode}: the token is where sbcctl looks for it", where in mounts, mounts)
    claims = api.get(f"/api/v1/namespaces/{NS}/persistentvolumeclaims")["items"]
    kept = mode in ("host", "multus", "single")
    check(f"{mode}: a volume for each pod that keeps its state", len(claims) == (replicas if kept else 0), claims)
    run_pods(api)
    wait_for(f"{mode}: the set is ready", lambda: api.get(set_of(api))["status"].get("readyReplicas") == replicas)
    if replicas == 1:
        return
    path = f"/apis/policy/v1/namespaces/{NS}/poddisruptionbudgets/voice-sbc"
    wait_for(f"{mode}: the budget lets one go", lambda: api.get(path)["status"].get("disruptionsAllowed") == 1)
    name = sorted(names)[0]
    status, answer = evict(api, name)
    check(f"{mode}: {name} may be evicted", status == 201, answer)
    wait_for(f"{mode}: {name} is created again", lambda: pods(api).keys() == names)
    name = sorted(pods(api))[-1]
    status, answer = evict(api, name)
    check(f"{mode}: no eviction beyond it", status == 429, answer)
    run_pods(api)


def scale(api, mode, replicas):
    """`kubectl scale`, and a `helm upgrade` after it."""
    def has(wanted):
        names = {f"voice-sbc-{n}" for n in range(wanted)}
        wait_for(f"{mode}: {wanted} pods", lambda: (run_pods(api), pods(api).keys() == names)[1])

    for wanted in (replicas + 2, replicas):
        status, answer = api.merge(f"{set_of(api)}/scale?fieldManager=kubectl", {"spec": {"replicas": wanted}})
        check(f"{mode}: scaled to {wanted}", status == 200, answer)
        has(wanted)
        done = helm(api, "upgrade", "voice", CHART, "-f", values_of(mode))
        check(f"{mode}: helm upgrade after that", done.returncode == 0, done.stdout + done.stderr)
        check(f"{mode}: it keeps {wanted} pods", api.get(set_of(api))["spec"]["replicas"] == wanted)
    if mode == "pod":
        for wanted, more in [(1, ["--force-conflicts"]), (replicas, [])]:
            done = helm(api, "upgrade", "voice", CHART, "-f", values_of(mode), "--set", f"replicas={wanted}", *more)
            check(f"{mode}: the values count again with {wanted} {more}", done.returncode == 0, done.stderr)
            has(wanted)


def scaled_by_helm(api, mode, replicas):
    """Another number of replicas in the values leaves the pods that stay alone."""
    before = {name: pod["metadata"]["uid"] for name, pod in pods(api).items()}
    for wanted in (replicas + 2, replicas):
        done = helm(api, "upgrade", "voice", CHART, "-f", values_of(mode), "--set", f"replicas={wanted}")
        check(f"{mode}: helm upgrade to {wanted}", done.returncode == 0, done.stdout + done.stderr)
        names = {f"voice-sbc-{n}" for n in range(wanted)}
        wait_for(f"{mode}: {wanted} pods", lambda: (run_pods(api), pods(api).keys() == names)[1])
    after = {name: pod["metadata"]["uid"] for name, pod in pods(api).items()}
    check(f"{mode}: scaling by Helm restarts no pod", after == before, (before, after))


def upgraded(api, mode):
    """A change rolls through the pods from the last one on, one at a time; the join key stays."""
    secret = f"/api/v1/namespaces/{NS}/secrets/voice-sbc-join"
    key = api.get(secret)
    before = {name: pod["metadata"]["uid"] for name, pod in pods(api).items()}
    done = helm(api, "upgrade", "voice", CHART, "-f", values_of(mode), "--set", "log.level=debug")
    check(f"{mode}: helm upgrade", done.returncode == 0, done.stdout + done.stderr)
    config = api.get(f"/api/v1/namespaces/{NS}/configmaps/voice-sbc")["data"]["sbc.toml"]
    check(f"{mode}: the change is there", 'level = "debug"' in config, config)
    after = api.get(secret)
    check(f"{mode}: the join key is the same", (key or {}).get("data") == (after or {}).get("data"))
    seen = []
    while len(seen) < len(before):
        def next_one():
            now = pods(api)
            new = [name for name, pod in now.items() if pod["metadata"]["uid"] != before[name] and name not in seen]
            return new if now.keys() == before.keys() and new else None
        new = wait_for(f"{mode}: a pod is replaced", next_one)
        check(f"{mode}: {new} is replaced alone", len(new) == 1, new)
        seen += new
        run_pods(api)
    check(f"{mode}: the last ordinal first", seen == sorted(before, reverse=True), seen)


def tested(api, mode):
    """`helm test`: the pod is admitted; a kubelet would run it, here the test reports its end."""
    name = "voice-sbc-test-call"
    running = start_helm(api, "test", "voice", "--timeout", f"{LONG}s")
    path = f"/api/v1/namespaces/{NS}/pods/{name}"
    pod = wait_for(f"{mode}: the pod of helm test", lambda: api.get(path) or running.poll() is not None)
    if pod is not True:
        args = pod["spec"]["containers"][0]["args"]
        service = args[1].removeprefix("--via=").split(".")[0]
        check(f"{mode}: it calls by a Service that is there",
              api.get(f"/api/v1/namespaces/{NS}/services/{service}") is not None, args)
        api.merge(f"{path}/status", {"status": {"phase": "Succeeded"}})
    out = running.communicate(timeout=LONG)
    check(f"{mode}: helm test", running.returncode == 0, out)


def values_of(mode):
    return os.path.join(CHART, "ci", f"{mode}-values.yaml")


def left(api):
    """The release's objects that remain after the end."""
    found = []
    for path in [f"/apis/apps/v1/namespaces/{NS}/statefulsets", f"/api/v1/namespaces/{NS}/services",
                 f"/api/v1/namespaces/{NS}/configmaps", f"/api/v1/namespaces/{NS}/serviceaccounts",
                 f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NS}/roles",
                 f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NS}/rolebindings",
                 "/apis/rbac.authorization.k8s.io/v1/clusterroles", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
                 f"/apis/networking.k8s.io/v1/namespaces/{NS}/networkpolicies",
                 f"/apis/monitoring.coreos.com/v1/namespaces/{NS}/servicemonitors"]:
        names = [item["metadata"]["name"] for item in api.get(path)["items"]]
        found += [f"{path}/{name}" for name in names if "voice-sbc" in name]
    return found


def notes(mode, text):
    """The notes after the installation: what to wait for, what to do next, what is missing."""
    for command in ["rollout status statefulset/voice-sbc", "sbcctl cluster status", "helm -n voice test voice"]:
        check(f"{mode}: the notes say {command}", command in text, text)
    check(f"{mode}: the notes miss a trunk where there is none", ("no trunk yet" in text) is (mode == "single"), text)
    check(f"{mode}: the notes warn of emptyDir", ("in the pods alone" in text) is (mode == "pod"), text)


def one_mode(api, mode):
    done = helm(api, "install", "voice", CHART, "-f", values_of(mode))
    check(f"{mode}: helm install", done.returncode == 0, done.stdout + done.stderr)
    check(f"{mode}: without a warning", "warning" not in done.stderr.lower(), done.stderr)
    notes(mode, done.stdout)
    replicas = api.get(set_of(api))["spec"]["replicas"]
    life(api, mode, replicas)
    rights(api, mode)
    if replicas > 1:
        if mode != "multus":  # its list of addresses ends with its replicas
            scaled_by_helm(api, mode, replicas)
        scale(api, mode, replicas)
    if mode != "host":
        tested(api, mode)
    upgraded(api, mode)
    done = helm(api, "uninstall", "voice")
    check(f"{mode}: helm uninstall", done.returncode == 0, done.stdout + done.stderr)
    wait_for(f"{mode}: no pod is left", lambda: not pods(api))
    check(f"{mode}: nothing is left behind", left(api) == [], left(api))
    for kind in ("persistentvolumeclaims", "secrets"):
        for item in api.get(f"/api/v1/namespaces/{NS}/{kind}")["items"]:
            if "voice-sbc" in item["metadata"]["name"]:
                api.call("DELETE", f"/api/v1/namespaces/{NS}/{kind}/{item['metadata']['name']}")
    wait_for(f"{mode}: no volume is left", lambda: not api.get(f"/api/v1/namespaces/{NS}/persistentvolumeclaims")["items"])


def upgrades(api):
    """Helm 3 sends patches, which merge ports by their numbers. Helm 4 applies on the server."""
    charts = released(ROOT, api.place)
    for program, commits in [(HELM3, list(charts)), (HELM, ["bdf9ecc"])]:
        steps = Upgrades(api, CHART, lambda *words, program=program: helm(api, *words, program=program), check)
        print(helm(api, "version", "--short", program=program).stdout.strip(), flush=True)
        for commit in commits:
            steps.from_release(commit, charts[commit])
            steps.grown(commit, charts[commit])
        steps.without_address(charts["a382893"])
        for seed in range(int(os.environ.get("SEEDS", "1"))):
            steps.between_values(8, seed)


def main():
    place = tempfile.mkdtemp(prefix="sbc-api-")
    api = Api(place)
    try:
        api.begin()
        version = api.get("/version")["gitVersion"]
        print(f"Kubernetes {version}", flush=True)
        surroundings(api)
        for mode in MODES:
            one_mode(api, mode)
        Hook(api, CHART, BINARIES, lambda *words: start_helm(api, *words), check, wait_for).run()
        upgrades(api)
        print(f"{checks} checks")
    except BaseException:
        for name, _ in api.running:
            print(f"--- {name}:\n{open(api.at(name + '.log')).read()[-6000:]}")
        raise
    finally:
        api.stop()
        shutil.rmtree(place, ignore_errors=True)


main()
