"""Renders the chart, finds its objects, and lets the node read its files, for `chart.py` and by its arguments."""

import base64
import functools
import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib

import kubernetes_validate
import yaml

ROOT, HELM, SBC_NODE = sys.argv[1:4]
CHART = os.path.join(ROOT, "helm", "sbc")
KUBERNETES = ["1.27", "1.32", kubernetes_validate.latest_version()]
CUSTOM = {"ServiceMonitor", "PrometheusRule"}
checks = 0
# The validator would read its megabyte of definitions again for each manifest.
kubernetes_validate.utils.schema_contents = functools.cache(kubernetes_validate.utils.schema_contents)


def check(what, true, shown=""):
    global checks
    checks += 1
    if not true:
        print(f"FAILED {what}: {shown}")
        sys.exit(1)
    print(f"ok {what}")


def helm(*words):
    return subprocess.run([HELM, *words], capture_output=True, text=True)


def manifests_of(done):
    return [m for m in yaml.load_all(done.stdout, yaml.CSafeLoader) if m]


def values_of(mode):
    return os.path.join(CHART, "ci", f"{mode}-values.yaml")


def render(mode, *more):
    words = ["template", "voice", CHART, "-n", "voice", "-f", values_of(mode)]
    return helm(*words, "--kube-version", "1.29.0", *more)


def render_default(*more):
    """The default interfaces, named in a file: --set would replace the list where no file has it."""
    with open(os.path.join(CHART, "values.yaml")) as file:
        interfaces = yaml.safe_load(file)["interfaces"]
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        yaml.safe_dump({"interfaces": interfaces}, file)
        file.flush()
        return render("pod", "-f", file.name, *more)


def refused(what, message, *more):
    done = render_default(*more)
    check(f"values are refused: {what}", done.returncode != 0 and message in done.stderr, done.stderr)


def one(manifests, kind, name=None):
    found = [m for m in manifests if m["kind"] == kind and name in (None, m["metadata"]["name"])]
    return found[0] if len(found) == 1 else None


def config_map(manifests, name):
    """The data of the pods' ConfigMap `name`, which has a checksum at its end."""
    maps = [m for m in manifests if m["kind"] == "ConfigMap"]
    [found] = [m for m in maps if re.fullmatch(name + "-[0-9a-f]{10}", m["metadata"]["name"])]
    return found["data"]


def node_file(manifests):
    return config_map(manifests, "voice-sbc")["sbc.toml"]


def jobs(manifests):
    return {m["metadata"]["name"].split("-")[2]: m for m in manifests if m["kind"] == "Job"}


def template_of(*more):
    """The pods as one rendering has them, and the rest of their set."""
    done = render(*more)
    check(f"rendered with {more}", done.returncode == 0, done.stderr)
    manifests = manifests_of(done)
    return one(manifests, "StatefulSet", "voice-sbc")["spec"]["template"], manifests


def rendered_with(mode, values):
    """As `template_of`, and the node's configuration."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(values, file)
        file.flush()
        template, manifests = template_of(mode, "-f", file.name)
    return template, manifests, tomllib.loads(node_file(manifests))


def certificate(place):
    """A certificate of one's own, as a Secret of the type kubernetes.io/tls has it."""
    if os.path.exists(place):
        return
    os.makedirs(place)
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-subj", "/CN=sip.example", "-addext", "subjectAltName=DNS:sip.example", "-days", "90", "-keyout",
                    os.path.join(place, "tls.key"), "-out", os.path.join(place, "tls.crt")],
                   check=True, capture_output=True)


def configuration(mode, manifests, pod_ip="10.1.2.3", data=None, name="voice-sbc"):
    """The node itself reads what the chart wrote for it."""
    with tempfile.TemporaryDirectory() as place:
        data = data or config_map(manifests, name)["sbc.toml"]
        admin, files = one(manifests, "Secret", "voice-sbc-admin"), config_map(manifests, f"{name}-files")
        for name in ("inside", "both"):
            with open(os.path.join(place, f"address-{name}"), "w") as file:
                file.write("203.0.113.7\n")
        with open(os.path.join(place, "join-key"), "w") as file:
            file.write("x" * 64)
        for name in re.findall(r"tls/([a-z.-]+)/tls.crt", data):
            certificate(os.path.join(place, "tls", name))
        if "admin/ca.crt" in data:
            os.mkdir(os.path.join(place, "admin"))
            for name, text in admin["data"].items():
                with open(os.path.join(place, "admin", name), "wb") as file:
                    file.write(base64.b64decode(text))
        os.mkdir(os.path.join(place, "console"))
        open(os.path.join(place, "console", "accounts"), "w").close()
        os.mkdir(os.path.join(place, "files"))
        for name, text in files.items():
            with open(os.path.join(place, "files", name), "w") as file:
                file.write(text)
        data = data.replace("/run/sbc/address-", f"{place}/address-")
        data = data.replace("/etc/sbc/join/join-key", f"{place}/join-key")
        data = re.sub("/etc/sbc(/s3|/fleet|-secrets)/[a-z-]+", f"{place}/join-key", data)
        # Replace the address of a second device, which the test machine lacks.
        data = data.replace("${device:net1}", "10.9.0.1")
        file = os.path.join(place, "sbc.toml")
        with open(file, "w") as out:
            out.write(data)
        env = {"POD_IP": pod_ip, "NODE_IP": "10.0.0.1", "POD_NAME": "voice-sbc-0",
               "ADVERTISE_0": "203.0.113.1", "ADVERTISE_1": "203.0.113.1"}
        done = subprocess.run([SBC_NODE, "check", file], capture_output=True, text=True, env=env)
        check(f"{mode}: sbc-node accepts its configuration", done.returncode == 0, done.stderr)
