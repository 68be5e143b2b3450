"""`configuration: cluster` in the API of `apiserver.py`: a real node runs as the set's only pod, and the hooks' Jobs
run the real programs. This script is their kubelet: it writes their volumes and starts their commands."""

import base64
import json
import pathlib
import shutil
import subprocess

CORE = "/api/v1/namespaces/voice"
SET = "/apis/apps/v1/namespaces/voice/statefulsets/voice-sbc"
PEERS = "voice-sbc-peers.voice.svc.cluster.local"
TRUNKS = """
[[trunk]]
name = "pbx"
interface = "inside"
peers = "127.0.0.20"

[[trunk]]
name = "carrier"
interface = "outside"
peers = "127.0.0.30"
"""
ROUTE = """
[[route]]
name = "outbound"
source = "pbx"
prefixes = "files/prefixes.csv"
"""


class Hook:
    """`start_helm(*words)` starts Helm in the namespace; `check` and `wait_for` are the caller's."""

    def __init__(self, api, chart, binaries, start_helm, check, wait_for):
        self.api, self.chart, self.binaries = api, chart, pathlib.Path(binaries)
        self.start_helm, self.check, self.wait_for = start_helm, check, wait_for
        self.place = pathlib.Path(api.place)
        self.node = self.pod = None

    def files_of(self, source):
        """The files that a source of a volume has now, by their paths."""
        if "configMap" in source:
            named = source["configMap"]
            data = self.api.get(f"{CORE}/configmaps/{named['name']}").get("data", {})
        elif "secret" in source:
            named = source["secret"]
            encoded = self.api.get(f"{CORE}/secrets/{named['name']}")["data"]
            data = {key: base64.b64decode(value).decode() for key, value in encoded.items()}
        else:
            sources = source.get("projected", {}).get("sources", [])
            return {path: text for part in sources for path, text in self.files_of(part).items()}
        return {item["path"]: data[item["key"]] for item in named.get("items", [])} or data

    def start(self, pod, *more):
        """Starts a pod's container, with its volumes below a folder of its own."""
        root, container = self.place / pod["metadata"]["name"], pod["spec"]["containers"][0]
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        mounts = [mount for mount in container["volumeMounts"] if "/sbc" in mount["mountPath"]]

        def moved(text):
            for folder in ("/etc/sbc", "/var/lib/sbc", "/run/sbc"):
                text = text.replace(folder, f"{root}{folder}")
            return text

        for mount in mounts:
            folder = pathlib.Path(moved(mount["mountPath"]))
            folder.mkdir(parents=True, exist_ok=True)
            for path, text in self.files_of(volumes[mount["name"]]).items():
                (folder / path).parent.mkdir(exist_ok=True)
                (folder / path).write_text(moved(text))
        program = self.binaries / pathlib.Path(container["command"][0]).name
        env = {"POD_NAME": pod["metadata"]["name"], "POD_IP": "127.0.0.1"}
        env |= {each["name"]: each["value"] for each in container["env"] if "value" in each}
        with open(root / "log", "w") as log:
            return subprocess.Popen([program, *map(moved, container["args"]), *more], env=env, stdout=log, stderr=log)

    def log(self, pod):
        return (self.place / pod["metadata"]["name"] / "log").read_text()

    def set_status(self, pod, **status):
        """The controller may have replaced the pod meanwhile. By its uid, the API then refuses the status."""
        patch = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}
        self.api.merge(f"{CORE}/pods/{pod['metadata']['name']}/status", patch)

    def run_node(self):
        """Starts the set's pod, if it is a new one."""
        pod = self.api.get(f"{CORE}/pods/voice-sbc-0")
        if pod is None or pod["metadata"].get("deletionTimestamp") or pod["status"].get("conditions"):
            return
        self.stop_node()
        self.node, self.pod = self.start(pod), pod
        ready = {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}
        self.set_status(pod, phase="Running", conditions=[ready])

    def stop_node(self):
        if self.node:
            self.node.kill()
            self.node.wait()

    def account(self):
        """The options that give the Job's sbcctl the API and the token that a pod has by default."""
        folder = self.place / "hook-account"
        folder.mkdir(exist_ok=True)
        request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
        _, answer = self.api.call("POST", f"{CORE}/serviceaccounts/voice-sbc/token", request)
        (folder / "token").write_text(answer["status"]["token"])
        shutil.copy(self.api.at("certs/apiserver.crt"), folder / "ca.crt")
        return ["--api-host=127.0.0.1", f"--api-port={self.api.port}", f"--account={folder}"]

    def helm(self, *words):
        """Runs Helm, and meanwhile the pods. Returns whether Helm succeeded, and the output of all."""
        helm, jobs = self.start_helm(*words), {}

        def step():
            self.run_node()
            for pod in self.api.get(f"{CORE}/pods?labelSelector=job-name")["items"]:
                name = pod["metadata"]["name"]
                if pod["status"]["phase"] != "Pending":
                    continue
                if name not in jobs:
                    is_check = pod["spec"]["containers"][0]["name"] == "check"
                    jobs[name] = pod, self.start(pod, *([] if is_check else self.account()))
                if (code := jobs[name][1].poll()) is not None:
                    self.set_status(pod, phase="Failed" if code else "Succeeded")
            return helm.poll() is not None

        try:
            self.wait_for(f"hook: helm {words[0]} ends", step)
        finally:
            for process in [helm, *(process for _, process in jobs.values())]:
                process.kill()
        return helm.returncode == 0, helm.communicate()[1] + "".join(self.log(pod) for pod, _ in jobs.values())

    def upgrade(self, **values):
        file = self.place / "hook-values.json"
        file.write_text(json.dumps({"replicas": 1, "configuration": "cluster", **values}))
        return self.helm("upgrade", "--install", "voice", self.chart, "-f", str(file))

    def shown(self):
        socket = self.place / "voice-sbc-0/run/sbc/admin.sock"
        words = [self.binaries / "sbcctl", "--socket", socket, "config", "show"]
        return subprocess.run(words, capture_output=True, text=True).stdout

    def run(self):
        hosts = self.place / "hosts"
        hosts.write_text(f"127.0.0.1 localhost {PEERS} voice-sbc-0.{PEERS}\n")
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        try:
            self.changes()
        except BaseException:
            print(f"--- node:\n{self.log(self.pod)[-6000:] if self.pod else ''}")
            raise
        finally:
            self.stop_node()
        self.start_helm("uninstall", "voice").communicate()

    def changes(self):
        check = self.check
        succeeded, said = self.helm("template", "voice", self.chart, "--set-string", 'config=a = "b')
        check("hook: a missing quote fails even a rendering", not succeeded and "config is not TOML" in said, said)
        dry = self.start_helm("install", "voice", self.chart, "--dry-run=server", "--set", "existingSecret=later")
        said = "".join(dry.communicate())
        check("hook: an install waits for no Secret", "kind: StatefulSet" in said and "kind: Job" not in said, said)
        check("hook: installed with plain files", *self.upgrade(configuration="files", config=TRUNKS))
        self.wait_for("hook: the node runs", lambda: (self.run_node(), "carrier" in self.shown())[1])
        untouched = self.api.get(SET)["spec"]
        succeeded, said = self.upgrade(configuration="files", config=TRUNKS.replace("peers", "pears"))
        check("hook: an unknown key fails the upgrade", not succeeded and "pears" in said, said)
        check("hook: before it touches the pods", self.api.get(SET)["spec"] == untouched)
        check("hook: turned on", *self.upgrade(config=TRUNKS))
        first = self.pod["metadata"]["uid"]
        routed = {"config": TRUNKS + ROUTE, "files": {"prefixes.csv": "prefix,target\n+49,carrier\n"}}
        check("hook: a new route with a new file", *self.upgrade(**routed))
        check("hook: the route is in force", "outbound" in self.shown(), self.shown())
        succeeded, said = self.upgrade(**{**routed, "config": TRUNKS + ROUTE.replace('"pbx"', '"nobody"')})
        check("hook: a wrong route fails the release", not succeeded and "nobody" in said, said)
        check("hook: and changes nothing", "outbound" in self.shown() and "nobody" not in self.shown(), self.shown())
        check("hook: helm rollback", *self.helm("rollback", "voice", "3"))
        check("hook: the route is gone", "carrier" in self.shown() and "outbound" not in self.shown(), self.shown())
        check("hook: no pod was replaced", self.api.get(f"{CORE}/pods/voice-sbc-0")["metadata"]["uid"] == first)
        sides = [{"name": name, "listen": [f"udp:{port}"], "media": {"ports": f"{port}0-{port}9"}}
                 for name, port in [("inside", 2060), ("outside", 2080), ("partners", 2090)]]
        partner = '[[trunk]]\nname = "partner"\ninterface = "partners"\npeers = "127.0.0.40"\n'
        check("hook: a trunk with its new interface", *self.upgrade(config=TRUNKS + partner, interfaces=sides))
        check("hook: the new pod runs both", "127.0.0.40" in self.shown(), self.shown())
