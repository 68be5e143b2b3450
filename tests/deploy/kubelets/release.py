"""The release `voice` on the test's machine, as an operator handles it."""

import contextlib
import json
import os
import pathlib
import subprocess

from control_plane import NS, check, helm, wait_for

from . import images

CORE = f"/api/v1/namespaces/{NS}"
FORMER_TREE = "former-tree"
# The time for replacing all pods on a busy machine.
ROLL_SECONDS = 600
VALUES = {
    "image": {"repository": images.REPOSITORY},
    "topologySpread": {"nodes": "preferred"},
    "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
    # Builds without optimisation share a few cores with the control plane.
    "cluster": {"handover": "5s"},
}


class Release:
    def __init__(self, root, machine):
        self.root, self.machine, self.api = root, machine, machine.api
        self.chart, self.former_chart = root / "helm/sbc", machine.place / FORMER_TREE / "helm/sbc"

    def options(self, config, more):
        values = self.machine.write("values.json", json.dumps({**VALUES, "config": config}))
        return ["-f", values, *more]

    def helm(self, *words):
        return helm(self.api, *words)

    def upgrade(self, config, *more, chart=None):
        return self.helm("upgrade", "--install", "voice", chart or self.chart, *self.options(config, more))

    def former(self, config, *more):
        """As `upgrade`, with the chart and the image of the last release."""
        return self.upgrade(config, "--set", f"image.tag={images.FORMER_TAG}", *more, chart=self.former_chart)

    def kubectl(self, *words, given=None):
        command = [self.root / "target/kubectl/bin/kubectl", "--kubeconfig", self.api.kubeconfig, "--namespace", NS,
                   "--cache-dir", self.api.at("kubectl"), *words]
        return subprocess.run(command, input=given, capture_output=True, text=True)

    def apply_rendered(self, config, *more):
        """`helm template | kubectl apply`. Waits for the Jobs, and returns whether all succeeded, and their logs."""
        rendered = self.helm("template", "voice", self.chart, "--skip-tests", *self.options(config, more))
        if rendered.returncode:
            return False, rendered.stderr
        applied = self.kubectl("apply", "--server-side", "-o", "name", "-f", "-", given=rendered.stdout)
        check("kubectl apply", applied.returncode == 0, applied.stderr)
        jobs = [name.split("/")[1] for name in applied.stdout.split() if name.startswith("job")]
        ends = [wait_for(f"{job} ends", lambda job=job: self.end_of(job), ROLL_SECONDS) for job in jobs]
        return set(ends) == {"Complete"}, "".join(self.kubectl("logs", f"job/{job}").stdout for job in jobs)

    def end_of(self, job):
        conditions = self.api.get(f"/apis/batch/v1/namespaces/{NS}/jobs/{job}")["status"].get("conditions", [])
        return next((each["type"] for each in conditions if each["type"] in ("Complete", "Failed")), None)

    def sbcctl(self, pod, *words):
        return self.kubectl("exec", pod, "--", "sbcctl", *words).stdout

    def members(self, pod):
        """The names of the cluster's members as a pod sees them, each with its state and role."""
        status = json.loads(self.sbcctl(pod, "-o", "json", "cluster", "status") or "{}")
        return {node.get("name"): (node["state"], node["role"]) for node in status.get("nodes", [])}

    def pods(self, names="sbc,sbc-witness,sbc-cell-a,sbc-cell-b,sbc-cell-c"):
        found = self.api.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/name+in+({names})")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def container(self, pod):
        """The status of a pod's container; empty before it has one."""
        return self.pods().get(pod, {}).get("status", {}).get("containerStatuses", [{}])[0]

    def identities(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def addresses(self):
        return {pod["status"]["podIP"]: name for name, pod in self.pods("sbc").items()}

    def config_maps(self):
        found = self.api.get(f"{CORE}/configmaps?labelSelector=app.kubernetes.io/instance%3Dvoice")["items"]
        return {each["metadata"]["name"]: each.get("data") for each in found}

    def is_settled(self, name="voice-sbc"):
        found = self.api.get(f"/apis/apps/v1/namespaces/{NS}/statefulsets/{name}")
        status = found["status"]
        counts = {status.get(key) for key in ("replicas", "availableReplicas", "updatedReplicas")}
        is_seen = status.get("observedGeneration") == found["metadata"]["generation"]
        return is_seen and counts == {found["spec"]["replicas"]}

    def settle(self, when):
        wait_for(f"{when}: all pods are new and ready", self.is_settled, ROLL_SECONDS)

    def signal(self, pod, number):
        """Sends a signal to the node of a pod, and waits until its container has started again and is ready."""
        restarts = self.container(pod)["restartCount"]
        # This /proc has only the processes of the test.
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                is_node = (process / "comm").read_text() == "sbc-node\n"
                if is_node and f"POD_NAME={pod}".encode() in (process / "environ").read_bytes().split(b"\0"):
                    os.kill(int(process.name), number)

        def is_back():
            container = self.container(pod)
            return container["restartCount"] > restarts and container["ready"]

        wait_for(f"{pod} starts again", is_back, ROLL_SECONDS)

    def replace(self, pod):
        """Deletes a pod, and waits until its successor is ready."""
        before = self.identities()[pod]
        done = self.kubectl("delete", "pod", pod)
        check(f"{pod} is deleted", done.returncode == 0, done.stderr)
        wait_for(f"{pod} returns", lambda: self.identities().get(pod) not in (None, before))
        wait_for(f"{pod} is ready", lambda: self.container(pod).get("ready"), ROLL_SECONDS)

    def remove(self):
        """Ends the pods and Jobs of a story at once, and deletes its data."""
        self.helm("uninstall", "voice")
        self.kubectl("delete", "statefulsets,jobs", "--all")
        self.kubectl("delete", "pods", "--all", "--grace-period=1")
        self.kubectl("delete", "pvc,secrets", "--all")
        self.kubectl("delete", "configmaps", "--selector", "app.kubernetes.io/instance=voice")
