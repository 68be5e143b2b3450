"""The part of the Kubernetes API that Helm uses, for tests without an API server.

It stores objects and answers Helm over HTTP. `kubectl patch --local` applies the patches: its merge is the
server's own code. The server's checks that matter to the chart are modelled here: what a Service and a
StatefulSet may contain, and what must not change.
"""

import copy
import json
import os
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

# Group and version, with its kinds: plural, singular, whether in a namespace.
KINDS = {
    "v1": [("Namespace", "namespaces", False), ("Secret", "secrets", True), ("ConfigMap", "configmaps", True),
           ("Service", "services", True), ("ServiceAccount", "serviceaccounts", True), ("Pod", "pods", True)],
    "apps/v1": [("StatefulSet", "statefulsets", True)],
    "policy/v1": [("PodDisruptionBudget", "poddisruptionbudgets", True)],
    "networking.k8s.io/v1": [("NetworkPolicy", "networkpolicies", True)],
    "rbac.authorization.k8s.io/v1": [("Role", "roles", True), ("RoleBinding", "rolebindings", True),
                                     ("ClusterRole", "clusterroles", False),
                                     ("ClusterRoleBinding", "clusterrolebindings", False)],
}
# All that an update of a StatefulSet may change.
CHANGEABLE = {"replicas", "template", "updateStrategy", "persistentVolumeClaimRetentionPolicy", "minReadySeconds"}


class Invalid(Exception):
    """An error that the server answers with 422."""


def duplicates(values):
    return {value for value in values if values.count(value) > 1}


def service(new, old, address):
    """Checks a Service, and fills in what the server and a cloud do."""
    spec = new["spec"]
    ports = spec.get("ports") or []
    if not ports:
        raise Invalid("spec.ports: Required value")
    for port in ports:
        port.setdefault("protocol", "TCP")
        port.setdefault("targetPort", port["port"])
        if len(ports) > 1 and not port.get("name"):
            raise Invalid("spec.ports.name: Required value")
    for twice in [duplicates([p.get("name") for p in ports]), duplicates([(p["port"], p["protocol"]) for p in ports])]:
        if twice:
            raise Invalid(f"spec.ports: Duplicate value: {twice}")
    if len(new["metadata"]["name"]) > 63:
        raise Invalid("metadata.name: must be no more than 63 characters")
    spec.setdefault("clusterIP", "10.96.0.1")
    if old and old["spec"]["clusterIP"] != spec["clusterIP"]:
        raise Invalid("spec.clusterIP: field is immutable")
    mixed = len({p["protocol"] for p in ports}) > 1
    if spec.get("type") == "LoadBalancer" and address(mixed):
        new["status"] = {"loadBalancer": {"ingress": [{"ip": "203.0.113.80"}]}}


def stateful_set(new, old, _):
    """Checks a StatefulSet, and fills in the host ports."""
    if old:
        changed = {key for key in new["spec"].keys() | old["spec"].keys() if new["spec"].get(key) != old["spec"].get(key)}
        if changed - CHANGEABLE:
            raise Invalid(f"spec: Forbidden: updates to {changed - CHANGEABLE} are forbidden")
    pod = new["spec"]["template"]["spec"]
    ports = [port for container in pod["containers"] for port in container.get("ports", [])]
    for port in ports:
        port.setdefault("protocol", "TCP")
        if pod.get("hostNetwork"):
            port.setdefault("hostPort", port["containerPort"])
        if len(port.get("name", "")) > 15:
            raise Invalid(f"ports.name: {port['name']} has more than 15 characters")
    host = [(p["hostPort"], p["protocol"]) for p in ports if "hostPort" in p]
    for twice in [duplicates([p["name"] for p in ports if "name" in p]), duplicates(host)]:
        if twice:
            raise Invalid(f"spec.template.spec.containers.ports: Duplicate value: {twice}")


CHECKS = {"Service": service, "StatefulSet": stateful_set}


def merged(old, patch):
    """RFC 7396."""
    if not isinstance(patch, dict):
        return patch
    new = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            new.pop(key, None)
        else:
            new[key] = merged(new.get(key), value)
    return new


def strategically(old, patch):
    """The server's merge of lists by keys."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(old, file)
        file.flush()
        done = subprocess.run(["kubectl", "patch", "--local", "-f", file.name, "--type", "strategic", "-p",
                               json.dumps(patch), "-o", "json"], capture_output=True, text=True)
    if done.returncode:
        raise Invalid(done.stderr)
    return json.loads(done.stdout)


class Api:
    """Serves until `stop`. `address` says whether a load balancer gets an address: it is asked whether the
    Service has both UDP and TCP."""

    def __init__(self, place, address=lambda mixed: True):
        self.objects, self.address, self.lock = {}, address, threading.Lock()
        self.kubeconfig = os.path.join(place, "kubeconfig")
        api = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def log_message(self, *_):
                pass

            def answer(self):
                length = int(self.headers.get("Content-Length") or 0)
                body = json.loads(self.rfile.read(length)) if length else None
                kind = self.headers.get("Content-Type", "")
                with api.lock:
                    status, found = api.call(self.command, self.path, body, kind)
                text = json.dumps(found).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = answer

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        where = f"http://127.0.0.1:{self.server.server_port}"
        with open(os.open(self.kubeconfig, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            json.dump({"apiVersion": "v1", "kind": "Config", "current-context": "test",
                       "clusters": [{"name": "test", "cluster": {"server": where}}], "users": [],
                       "contexts": [{"name": "test", "context": {"cluster": "test", "user": ""}}]}, file)

    def stop(self):
        self.server.shutdown()

    def get(self, path):
        """The object or list at a path; None if there is none."""
        status, answer = self.call("GET", path, None, "")
        return answer if status == 200 else None

    def call(self, method, path, body, content_type):
        url = urlsplit(path)
        known = discovery(url.path)
        if known:
            return 200, known
        *_, kind, name = where = resource(url.path)
        if kind is None:
            return failure(404, f"{path} is not known here")
        if method == "GET" and name is None:
            return 200, self.list(where, parse_qs(url.query).get("labelSelector", [""])[0])
        key = url.path if name else f"{url.path}/{body['metadata']['name']}"
        old = self.objects.get(key)
        if method == "POST":
            return failure(409, f"{key} already exists", "AlreadyExists") if old else self.store(key, kind, body, None)
        if old is None:
            return failure(404, f"{kind} {name} not found", "NotFound")
        if method == "DELETE":
            return 200, self.objects.pop(key)
        if method == "GET":
            return 200, old
        if method == "PUT":
            return self.store(key, kind, body, old)
        try:
            # A budget has no lists to merge, and kubectl before 1.21 does not know its version.
            by_keys = "strategic" in content_type and kind != "PodDisruptionBudget"
            merge = strategically if by_keys else merged
            return self.store(key, kind, merge(copy.deepcopy(old), body), old)
        except Invalid as error:
            return failure(422, f"{kind} {name} is invalid: {error}", "Invalid")

    def store(self, key, kind, new, old):
        try:
            if kind in CHECKS:
                CHECKS[kind](new, old, self.address)
        except Invalid as error:
            return failure(422, f"{key} is invalid: {error}", "Invalid")
        self.objects[key] = new
        return (200 if old else 201), new

    def list(self, where, selector):
        version, kind, _ = where[0], where[-2], where[-1]
        wanted = [pair.split("=", 1) for pair in selector.split(",") if "=" in pair]
        items = [o for o in self.objects.values() if o["kind"] == kind
                 and all(o["metadata"].get("labels", {}).get(k) == v for k, v in wanted)]
        return {"kind": f"{kind}List", "apiVersion": version, "metadata": {}, "items": items}


def failure(code, message, reason=""):
    return code, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason,
                  "message": message}


def discovery(path):
    """The server's version and discovery documents."""
    if path == "/version":
        return {"major": "1", "minor": "29", "gitVersion": "v1.29.0"}
    if path == "/api":
        return {"kind": "APIVersions", "versions": ["v1"]}
    if path == "/apis":
        groups = []
        for version in KINDS:
            if "/" in version:
                this = {"groupVersion": version, "version": version.split("/")[1]}
                groups.append({"name": version.split("/")[0], "versions": [this], "preferredVersion": this})
        return {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}
    version = path.removeprefix("/apis/").removeprefix("/api/")
    if version in KINDS:
        verbs = ["create", "delete", "get", "list", "patch", "update"]
        return {"kind": "APIResourceList", "groupVersion": version, "resources": [
            {"name": plural, "singularName": kind.lower(), "namespaced": inside, "kind": kind, "verbs": verbs}
            for kind, plural, inside in KINDS[version]]}
    return None


def resource(path):
    """Version, kind and name of what a path names; None for each that it does not."""
    words = path.strip("/").split("/")
    version, rest = ("v1", words[2:]) if words[0] == "api" else ("/".join(words[1:3]), words[3:])
    if len(rest) > 2 and rest[0] == "namespaces":
        rest = rest[2:]
    for kind, plural, _ in KINDS.get(version, []):
        if rest and rest[0] == plural:
            return version, kind, rest[1] if len(rest) > 1 else None
    return version, None, None
