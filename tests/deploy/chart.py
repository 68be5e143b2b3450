"""Renders the chart for every mode with a real Helm and holds the manifests to what is promised.

Usage: chart.py ROOT HELM SBC_NODE [CHECKOV]
ROOT is the source tree, HELM a Helm 3 binary, SBC_NODE the node's binary. With CHECKOV, only that program
judges. Prints one line per check and ends with "N checks"; exits 1 at the first that fails.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib

import fleet_objects
import kubernetes_validate
import rendering
import witness_objects
import yaml
from rendering import (CHART, CUSTOM, KUBERNETES, ROOT, SBC_NODE, check, configuration, helm, jobs, manifests_of, node_file,
                       one, refused, render, render_default, rendered_with, template_of, values_of)

MODES = ["pod", "host", "multus", "single"]


def manual():
    """The examples of the manual: objects that the API takes, and values that work."""
    with open(os.path.join(ROOT, "docs", "reference", "kubernetes.md")) as file:
        parts = file.read().split("```")
    shown = [yaml.safe_load(part[len("yaml"):]) for part in parts if part.startswith("yaml\n")]
    check("the manual has examples", len(shown) > 2, shown)
    for example in shown:
        if "kind" in example:
            kubernetes_validate.validate(example, KUBERNETES[-1], strict=True)
            continue
        _, manifests, _ = rendered_with("pod", {"config": ""} | example)
        configuration(f"the manual's {list(example)}", manifests)


def containers(manifests):
    for manifest in manifests:
        spec = manifest["spec"] if manifest["kind"] == "Pod" else None
        if manifest["kind"] in ("StatefulSet", "Job"):
            spec = manifest["spec"]["template"]["spec"]
        if spec:
            for container in spec.get("initContainers", []) + spec["containers"]:
                yield spec, container


def promises(mode, manifests, render_again):
    """The documented properties of every pod."""
    sts = one(manifests, "StatefulSet", "voice-sbc")
    spec = sts["spec"]["template"]["spec"]
    replicas = sts["spec"]["replicas"]
    main = spec["containers"][0]
    hook = main["lifecycle"]["preStop"]["exec"]["command"]
    check(f"{mode}: the hook drains", hook[:3] == ["/usr/bin/sbcctl", "kube", "pre-stop"], hook)
    waits = int([w for w in hook if w.startswith("--timeout=")][0].split("=")[1])
    config = node_file(manifests)
    hangup = int(re.search(r'drain-time = "(\d+)s"', config)[1])
    grace = spec["terminationGracePeriodSeconds"]
    hep = "none" if "[hep]" not in config else re.search(r'transport = "(\w+)"', config)[1]
    check(f"{mode}: HEP goes as asked for", hep == ("tcp" if mode == "single" else "none"), hep)
    check(f"{mode}: there is grace for the hook and the rest", grace >= waits + hangup + 15, grace)
    pdb = one(manifests, "PodDisruptionBudget")["spec"]
    check(f"{mode}: the budget lets one pod go, however many there are", pdb["maxUnavailable"] == 1, pdb)
    check(f"{mode}: pods meet without being ready", sts["spec"]["podManagementPolicy"] == "Parallel")
    check(f"{mode}: a cluster begins with all of them", f"begin = {replicas}\n" in config)
    for probe, path in [("startupProbe", "/healthz"), ("readinessProbe", "/readyz"), ("livenessProbe", "/healthz")]:
        check(f"{mode}: {probe}", main[probe]["httpGet"]["path"] == path)
    check(f"{mode}: a node that hangs gets no time to drain", main["livenessProbe"]["terminationGracePeriodSeconds"] < 10)
    wanted = {"pod": [], "single": [], "multus": [], "host": ["BPF", "NET_ADMIN", "NET_RAW", "PERFMON"]}[mode]
    for of, container in containers(manifests):
        name = container["name"]
        context = container["securityContext"]
        check(f"{mode}: {name} has a read-only root", context["readOnlyRootFilesystem"] is True)
        user = context.get("runAsUser", of["securityContext"]["runAsUser"])
        check(f"{mode}: {name} is not root", context["runAsNonRoot"] is True and user > 0)
        check(f"{mode}: {name} drops every capability", context["capabilities"]["drop"] == ["ALL"])
        added = sorted(context["capabilities"].get("add", []))
        check(f"{mode}: {name} gets no other back", added == (wanted if name == "sbc" else []), added)
        check(f"{mode}: {name} gains nothing", context["allowPrivilegeEscalation"] is (name == "sbc" and bool(wanted)))
        check(f"{mode}: {name} has limits", "memory" in container["resources"]["limits"])
        check(f"{mode}: {name} is not privileged", not context.get("privileged"))
    check(f"{mode}: the host's network only where asked for", spec.get("hostNetwork", False) is (mode == "host"))
    for service in [m for m in manifests if m["kind"] == "Service"]:
        name, body = service["metadata"]["name"], service["spec"]
        if body.get("type", "ClusterIP") != "ClusterIP":
            check(f"{mode}: {name} keeps the source", body["externalTrafficPolicy"] == "Local")
        balanced = body.get("type") == "LoadBalancer"
        if body.get("clusterIP") != "None":
            wanted = "None" if balanced else "ClientIP"
            check(f"{mode}: {name} has the affinity that its type takes", body["sessionAffinity"] == wanted, body)
        if balanced:
            check(f"{mode}: {name} is one that every cloud makes", len({p["protocol"] for p in body["ports"]}) == 1, body)
    for secret in [m for m in manifests if m["kind"] == "Secret"]:
        again = one(render_again(), "Secret", secret["metadata"]["name"])
        check(f"{mode}: no secret is the same in two installations", again["data"] != secret["data"])
    for role in [m for m in manifests if m["kind"] in ("Role", "ClusterRole")]:
        for rule in role["rules"]:
            check(f"{mode}: {role['kind']} only reads", rule["verbs"] == ["get"], rule)
    if mode in ("pod", "multus"):
        check(f"{mode}: no right beyond the namespace", one(manifests, "ClusterRole") is None)
    policy = one(manifests, "NetworkPolicy")["spec"]["ingress"]
    channel = [r for r in policy if {"port": "cluster", "protocol": "TCP"} in r["ports"]]
    for rule in channel:
        check(f"{mode}: only pods of the set reach the channel", list(rule["from"][0]) == ["podSelector"])
    distinct(mode, manifests)
    services(mode, manifests, spec)


def distinct(mode, manifests):
    """The API takes each port of a pod once, and in the node's network each port of the host."""
    ports = [port for _, container in containers(manifests) for port in container.get("ports", [])]
    for what in [[p["name"] for p in ports], [(p["containerPort"], p["protocol"]) for p in ports]]:
        check(f"{mode}: no port of a pod is there twice", len(what) == len(set(what)), what)


def services(mode, manifests, spec):
    if mode == "pod":
        for name, wanted in [("inside", {(5060, "UDP"), (5060, "TCP")}), ("outside-udp", {(5080, "UDP")}),
                             ("outside-tcp", {(5080, "TCP")})]:
            ports = one(manifests, "Service", f"voice-sbc-{name}")["spec"]["ports"]
            found = {(p["port"], p["protocol"]) for p in ports}
            check(f"pod: {name} has its ports", found == wanted, found)
        peers = one(manifests, "Service", "voice-sbc-peers")["spec"]
        check("pod: peers are found before they are ready", peers["publishNotReadyAddresses"] is True)
        volumes = {v["name"]: v for v in spec["volumes"]}
        check("pod: emptyDir where asked for", "emptyDir" in volumes["data"])
        check("pod: the priority class is the one asked for", spec["priorityClassName"] == "voice")
        watched(manifests)
        test = one(manifests, "Pod", "voice-sbc-test-call")
        check("pod: a test places a call", test["spec"]["containers"][0]["args"][0] == "call")
    if mode == "host":
        steps = [c["name"] for c in spec["initContainers"]]
        check("host: an init step looks the address up", steps == ["address-inside"], steps)
        check("host: names of the cluster resolve", spec["dnsPolicy"] == "ClusterFirstWithHostNet")
    if mode == "multus":
        sts = one(manifests, "StatefulSet", "voice-sbc")
        networks = yaml.safe_load(sts["spec"]["template"]["metadata"]["annotations"]["k8s.v1.cni.cncf.io/networks"])
        wanted = [{"interface": "net1", "name": "carrier-vlan", "namespace": "voice"}]
        check("multus: the secondary interface is asked for", networks == wanted, networks)
        check("multus: no Secret is made beside one's own", one(manifests, "Secret") is None)
        claims = sts["spec"]["volumeClaimTemplates"]
        check("multus: a volume for each pod", len(claims) == 1)


def watched(manifests):
    """Prometheus and Grafana are given what is there."""
    monitor = one(manifests, "ServiceMonitor")["spec"]
    wanted = monitor["selector"]["matchLabels"].items()
    found = [m for m in manifests if m["kind"] == "Service" and wanted <= m["metadata"]["labels"].items()]
    check("pod: the ServiceMonitor finds one Service", len(found) == 1, found)
    ports = {p["name"] for p in found[0]["spec"]["ports"]}
    check("pod: and its port", {e["port"] for e in monitor["endpoints"]} <= ports, ports)
    with open(os.path.join(CHART, "files", "alerts.yaml")) as file:
        check("pod: the PrometheusRule has every alert", one(manifests, "PrometheusRule")["spec"] == yaml.safe_load(file))
    shown = one(manifests, "ConfigMap", "voice-sbc-dashboard")
    check("pod: Grafana finds its dashboard", shown["metadata"]["labels"].get("grafana_dashboard") == "1")
    panels = json.loads(shown["data"]["sbc.json"])["panels"]
    check(f"pod: a dashboard of {len(panels)} panels", len(panels) > 5)


def ordinals(manifests):
    """Each pod of the list advertises its own entry, and one beyond it says what is missing."""
    env = one(manifests, "StatefulSet", "voice-sbc")["spec"]["template"]["spec"]["containers"][0]["env"]
    listed = {e["name"]: e.get("value") for e in env if e["name"].startswith("ADVERTISE_")}
    check("multus: the list is in the environment", listed == {"ADVERTISE_1": "203.0.113.1,203.0.113.2,203.0.113.3"}, listed)
    toml = node_file(manifests)
    check("multus: each pod takes its own entry", 'advertise = "${ADVERTISE_1[ordinal]}"' in toml, toml)
    if subprocess.run(["unshare", "-ru", "true"], capture_output=True).returncode:
        print("note: no name of one's own here: ordinals are not tried")
        return
    with tempfile.TemporaryDirectory() as place:
        file = os.path.join(place, "sbc.toml")
        with open(file, "w") as out:
            out.write('[[interface]]\nname = "i"\nlisten = "udp://127.0.0.1"\nadvertise = "${ADVERTISE_1[ordinal]}"\n')
        for ordinal, wanted in [(0, ""), (2, ""), (3, "ADVERTISE_1 has 3 entries, none for ordinal 3 of voice-sbc-3")]:
            named = f'hostname voice-sbc-{ordinal} && exec "$@"'
            done = subprocess.run(["unshare", "-ru", "sh", "-c", named, "sh", SBC_NODE, "check", file],
                                  capture_output=True, text=True, env={**os.environ, **listed})
            told = wanted in done.stdout + done.stderr and (done.returncode == 0) is (wanted == "")
            check(f"multus: ordinal {ordinal}", told, done.stdout + done.stderr)


def scaled():
    """Another number of replicas replaces no pod; a change of the configuration replaces them all."""
    three, manifests = template_of("pod")
    for replicas in (1, 5):
        other, _ = template_of("pod", "--set", f"replicas={replicas}")
        check(f"scaling to {replicas} restarts no pod", other == three)
    check("a change of the configuration does", template_of("pod", "--set", "log.level=debug")[0] != three)
    config = node_file(manifests)
    check("the pod's name is the node's", 'name = "${POD_NAME}"' in config, config)


def shared():
    """With `configuration: cluster`, a pod is replaced for each key of the machine, and for no other."""
    def template(config, **files):
        # Without a Secret of one's own, each rendering makes two RSA keys.
        values = {"configuration": "cluster", "admin": {"existingSecret": "own"}}
        return rendered_with("single", {**values, "config": config, "files": files})[0]

    plain = template("")
    config = """
# A comment
[[class]]
name = "customers"
[[ trunk ]]  # another one
peers = [
  "192.0.2.1",
]
[trunk.codecs]
allow = "PCMA"
[[route]]
prefixes = "files/prefixes.csv"
[script]
file = "files/route.lua"
[admission]
emergency = "112"
"""
    mixed = {"sip": 'unknown-source = "reject"', "guard": 'trusted = [\n  "192.0.2.1",\n]', "registrar": 'domains = "a"'}
    both = "".join(f"[{section}]\n{line}\n" for section, line in mixed.items())
    check("shared: the shared keys of sections of both parts replace no pod", template(both) == plain)
    check("shared: these replace no pod", template(config, **{"prefixes.csv": "1", "route.lua": "2"}) == plain)
    with open(os.path.join(ROOT, "sbc-node", "configuration", "config", "src", "machine.rs")) as file:
        keys = re.findall(r'^    \("([a-z.-]+[0-9]?)", Re', file.read(), re.M)
    check("shared: the machine has keys", len(keys) > 30, keys)
    sections = {key.split(".")[0] for key in keys} - {"interface", *mixed}
    for section in sorted(sections | {"registrar.sql", "registrar.radius"}):
        check(f"shared: [{section}] replaces the pods", template(f"{config}[{section}]\nkey = 1\n") != plain)
    for section, key in [key.split(".") for key in keys if key.split(".")[0] in mixed]:
        check(f"shared: so does {section}.{key}", template(f"[{section}]\n{mixed[section]}\n{key} = 1\n") != plain)
    for text in ['[guard]\ndevices = [\n"eth%d",\n]\n', '[registrar]\nsql = { query = """\nid = %d\n""" }\n',
                 '[registrar]\nsql.query = """\nid = %d\n"""\n']:
        check(f"shared: and a later line of {text!r}", template(text % 1) != template(text % 2))
    trusting = '[[trunk]]\ntls-certificate = { chain = "files/own.pem" }\n'
    check("shared: so does a file that stays on the nodes",
          template(trusting, **{"own.pem": "1"}) != template(trusting, **{"own.pem": "2"}))
    api = "control.enabled=true,control.tlsSecret=api,networkPolicy.controlFrom[0].ipBlock.cidr=10.0.0.0/8"
    token = 'config=[control]\nprovision-token = "${file:/etc/sbc/join/join-key}"'
    _, manifests = template_of("pod", "--set", f"configuration=cluster,{api}", "--set-string", token)
    for manifest in manifests:
        if manifest["kind"] not in CUSTOM:
            kubernetes_validate.validate(manifest, KUBERNETES[-1], strict=True)
    configuration("shared, with the HTTP API", manifests)
    check("shared: a Service leads to the API", one(manifests, "Service", "voice-sbc-control") is not None)
    rules = {r["ports"][0]["port"]: r.get("from") for r in one(manifests, "NetworkPolicy")["spec"]["ingress"]}
    check("shared: the list may use the API", rules["control"] == [{"ipBlock": {"cidr": "10.0.0.0/8"}}], rules)
    labels = jobs(manifests)["apply"]["spec"]["template"]["metadata"]["labels"]
    check("shared: the Job is let in", rules["admin"] == [{"podSelector": {"matchLabels": labels}}], rules)


def rendered_jobs():
    """`kubectl apply` starts every Job that is rendered, and only if its name is new."""
    first, second = (jobs(template_of("single", "--set", "configuration=cluster,admin.existingSecret=own")[1]) for _ in range(2))
    check("rendered: no Job of a rollback", set(first) == {"check", "apply"}, list(first))
    check("rendered: no Job accepts losses", "--accept-losses" not in json.dumps(first))
    for purpose in first:
        check(f"rendered: {purpose} runs again", first[purpose]["metadata"]["name"] != second[purpose]["metadata"]["name"])
    _, manifests = template_of("single", "--set", "check.enabled=false,rollOnChange=false")
    names = {m["metadata"]["name"] for m in manifests if m["kind"] in ("Job", "ConfigMap")}
    check("without check and rollOnChange: two ConfigMaps of fixed names", names == {"voice-sbc", "voice-sbc-files"}, names)


def checked(mode, manifests):
    """The check reads the pods' file in their surroundings, without what only a pod of the set has."""
    text = one(manifests, "ConfigMap", "voice-sbc-check")["data"]["sbc.toml"]
    check(f"{mode}: the check needs no address of a pod", not re.search(r"\$\{(device|file:/run)", text), text)
    check(f"{mode}: it names the lines of the pods' file", len(text.splitlines()) == len(node_file(manifests).splitlines()))
    configuration(f"{mode}, the check", manifests, data=text)
    job, pod = (m["spec"]["template"]["spec"] for m in (jobs(manifests)["check"], one(manifests, "StatefulSet")))
    paths = [{item["path"] for source in spec["volumes"][0]["projected"]["sources"] for part in source.values()
              for item in part["items"]} for spec in (job, pod)]
    check(f"{mode}: it has the pods' files", paths[0] == paths[1], paths)
    variables = [{variable["name"] for variable in spec["containers"][0]["env"]} for spec in (job, pod)]
    check(f"{mode}: and their variables", variables[0] >= variables[1], variables)
    mounts = [mount["mountPath"] for mount in job["containers"][0]["volumeMounts"]]
    check(f"{mode}: and the directory of their data", "/var/lib/sbc" in mounts, mounts)


def check_variables():
    """Variables that describe a pod of the set have its values in the check."""
    fields = {"NAME": "name", "ORDINAL": "labels['apps.kubernetes.io/pod-index']", "SITE": "annotations['site']"}
    env = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": f"metadata.{path}"}}} for name, path in fields.items()]
    env.append({"name": "CORES", "valueFrom": {"resourceFieldRef": {"containerName": "sbc", "resource": "limits.cpu"}}})
    template, manifests, _ = rendered_with("pod", {"extraEnv": env, "podAnnotations": {"site": "west"}})
    check("variables: the pods have them as given", template["spec"]["containers"][0]["env"][-4:] == env, template)
    found = jobs(manifests)["check"]["spec"]["template"]["spec"]["containers"][0]["env"][-4:]
    wanted = ["voice-sbc-2", "2", "west", {"resourceFieldRef": {"resource": "limits.cpu"}}]
    check("variables: the check has the last pod's", [v.get("valueFrom") or v["value"] for v in found] == wanted, found)


def active():
    """Several active pods: an interface has an address of each group, and a group prefers a pod."""
    addresses = [{"address": f"192.0.2.1{n}", "device": "eth0", "group": n + 1, "prefer": prefer}
                 for n, prefer in enumerate([0, "voice-sbc-1"])]
    outside = {"name": "outside", "bind": [a["address"] for a in addresses], "listen": ["udp:5060", "tcp:5060"],
               "media": {"ports": "20000-29999"}}
    cluster = {"addresses": addresses, "balance": True, "handover": "300ms"}
    _, manifests, toml = rendered_with("host", {"interfaces": [outside], "cluster": cluster, "config": ""})
    configuration("active", manifests)
    check("active: a listener at each address", len(set(toml["interface"][0]["listen"])) == 4, toml)
    preferred = [address["prefer"] for address in toml["cluster"]["address"]]
    check("active: the hand-over delay is set", toml["cluster"]["handover"] == "300ms", toml)
    check("active: the groups are spread", toml["cluster"]["balance"] and preferred == ["voice-sbc-0", "voice-sbc-1"], toml)


def clouds():
    """Each provider's values make a configuration that the node accepts."""
    address = {"address": "192.0.2.10", "device": "eth0", "advertise": "203.0.113.10"}
    secret = '[cluster.cloud]\nsecret = "${file:/etc/sbc/join/join-key}"'
    for cloud, more, config in [({"provider": "aws", "region": "eu-central-1"}, {"routeTables": ["rtb-0a1b2c3d"]}, ""),
                                ({"provider": "http", "url": "https://mover.example/"}, {}, secret),
                                ({"provider": "probe"}, {}, "")]:
        values = {"cluster": {"cloud": cloud, "addresses": [address | more]}, "config": config}
        _, manifests, toml = rendered_with("host", values)
        configuration(f"cloud {cloud}", manifests)
        check(f"cloud {cloud}: its keys", cloud.items() <= toml["cluster"]["cloud"].items(), toml)
        check(f"cloud {cloud}: the public address", toml["cluster"]["address"][0]["advertise"] == "203.0.113.10", toml)
    rules = one(manifests, "NetworkPolicy")["spec"]["ingress"]
    check("cloud: probes are let in", {"ports": [{"port": "probe", "protocol": "TCP"}]} in rules, rules)
    refused("a cloud without addresses", "set cluster.addresses", "--set", "cluster.cloud.provider=aws")


def ordered():
    """Certificates by ACME: the authority reaches port 80 wherever one with an HTTP challenge is shown."""
    service = {"enabled": True, "type": "LoadBalancer", "splitProtocols": True}
    values = {
        "acme": {"directory": "https://authority.example/directory", "acceptTerms": True, "contact": "noc@example.net"},
        "certificates": [{"name": "public", "domains": ["sbc.example.net"], "keyType": "ecdsa"}],
        "interfaces": [{"name": "outside", "listen": ["udp:5060", "tls:5061"], "certificates": ["public"], "service": service}],
        "console": {"enabled": True, "certificateName": "public", "accountsSecret": "people"},
        "config": "",
    }
    for mode, port in [("pod", 8080), ("host", 80)]:
        cluster = {"cluster": {"failover": "reinvite", "addresses": []}}
        template, manifests, toml = rendered_with(mode, values | cluster)
        configuration(f"ACME, {mode}", manifests)
        container = template["spec"]["containers"][0]
        found = [p["containerPort"] for p in container["ports"] if p["name"] == "acme"]
        check(f"ACME, {mode}: the pod listens at {port}", found == [port] and toml["acme"]["listen"] == f"0.0.0.0:{port}", toml)
        may = "NET_BIND_SERVICE" in container["securityContext"]["capabilities"].get("add", [])
        check(f"ACME, {mode}: with the right that this needs", may is (port == 80), container)
        for name in ("outside-tcp", "console"):
            ports = {p["port"]: p["targetPort"] for p in one(manifests, "Service", f"voice-sbc-{name}")["spec"]["ports"]}
            check(f"ACME, {mode}: {name} leads there", ports.get(80) == "acme", ports)
        rules = one(manifests, "NetworkPolicy")["spec"]["ingress"]
        check(f"ACME, {mode}: the authority is let in", {"ports": [{"port": "acme", "protocol": "TCP"}]} in rules, rules)
    refused("a certificate without an authority", "acme.directory", "--set", "certificates[0].name=a,certificates[0].domains={a.example}")


def spread():
    """`required` keeps two pods off one node, beside the operator's own rules; `preferred` does not."""
    own = ["--set", "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=rack"]
    for more, keys, nodes in [([], ["kubernetes.io/hostname"], []), (own, ["rack", "kubernetes.io/hostname"], []),
                              (["--set", "topologySpread.nodes=preferred"], [], ["ScheduleAnyway"])]:
        template, _ = template_of("pod", *more)
        rules = template["spec"].get("affinity", {}).get("podAntiAffinity", {})
        rules = rules.get("requiredDuringSchedulingIgnoredDuringExecution", [])
        check(f"spread with {more}: one pod for each {keys}", [rule["topologyKey"] for rule in rules] == keys, rules)
        for rule in rules[len(keys) - 1:]:
            labels = rule["labelSelector"]["matchLabels"].items()
            check(f"spread with {more}: the rule finds the pods", labels <= template["metadata"]["labels"].items(), rule)
        constraints = template["spec"]["topologySpreadConstraints"]
        found = [c["whenUnsatisfiable"] for c in constraints if c["topologyKey"] == "kubernetes.io/hostname"]
        check(f"spread with {more}: and else as evenly as possible", found == nodes, constraints)


def merged():
    """Sections that the chart writes may also stand in `config`, with further keys or other values."""
    config = """
[media]
max-sessions = 1000
[ node ]  # with a comment
shards = 2
[log]
level = "debug"
[cdr]
keep = 5
[[cdr.sink]]
name = "billing"
url = "https://billing.example/"
[admin]
listen = "127.0.0.1:7443"
tls = { ca = "tls/a/tls.crt", certificate = "tls/a/tls.crt", key = "tls/a/tls.key" }
[cluster]
commit-wait = "300ms"
[hep]
collector = "127.0.0.1"
"""
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(config)
        file.flush()
        given = ["--set-file", f"config={file.name}", "--set", "interfaces[0].name=a,interfaces[0].listen={tls:5061}",
                 "--set", "interfaces[0].tlsSecrets={a}"]
        _, manifests = template_of("pod", *given)
    configuration("config with the chart's sections", manifests)
    toml = tomllib.loads(node_file(manifests))
    for section, key, wanted in [("media", "kernel", "off"), ("media", "max-sessions", 1000), ("node", "shards", 2),
                                 ("node", "name", "${POD_NAME}"), ("log", "level", "debug"), ("log", "format", "json"),
                                 ("cdr", "keep", 5), ("cdr", "file", "/var/lib/sbc/cdr/cdr.jsonl"),
                                 ("admin", "socket", "/run/sbc/admin.sock"), ("cluster", "failover", "reinvite")]:
        check(f"config: [{section}] {key} is {wanted}", toml[section][key] == wanted, toml[section])
    for section, key, value in [("node", "drain-time", "drain.hangupAfterSeconds"), ("metrics", "listen", "metrics.port"),
                                ("cluster", "failover", "cluster.failover"), ("admin", "socket", "the chart")]:
        refused(f"[{section}] {key} in config", f"config: [{section}] {key} is set by {value}", "--set-string",
                f'config=[{section}]\n{key} = "1s"')


def same_ports():
    """Both interfaces may have the same ports at different addresses, as in the README's example."""
    ports = "interfaces[{0}].listen={{udp:5060,tcp:5060}}"
    for mode in ("host", "multus"):
        _, manifests = template_of(mode, "--set", ports.format(0), "--set", ports.format(1))
        distinct(f"{mode}, same ports", manifests)
        container = one(manifests, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]
        taken = [port["containerPort"] for port in container["ports"]].count(5060)
        check(f"{mode}, same ports: the scheduler knows the host's", taken == (1 if mode == "host" else 0), container)
        configuration(f"{mode}, same ports", manifests)


def encrypted():
    """Browsers and encrypted trunks: listeners with the certificates of Secrets."""
    more = ["--set", "interfaces[1].listen={tls:5061,wss:8443,ws:8080,tcp:8080}", "--set",
            "interfaces[1].tlsSecrets={sip.example,phones}", "--set-string", "config=", "--set-string",
            'interfaces[1].config=tls.clients = "request"\nwebsocket.origins = "https://phone.example"']
    done = render_default(*more)
    check("encrypted: rendered", done.returncode == 0, done.stderr)
    manifests = manifests_of(done)
    template = one(manifests, "StatefulSet", "voice-sbc")["spec"]["template"]
    configuration("encrypted", manifests)
    sources = [v for v in template["spec"]["volumes"] if v["name"] == "config"][0]["projected"]["sources"]
    given = {s["secret"]["name"]: [i["path"] for i in s["secret"]["items"]] for s in sources if "secret" in s}
    check("encrypted: both certificates are files", given["phones"] == ["tls/phones/tls.crt", "tls/phones/tls.key"], given)
    ports = one(manifests, "Service", "voice-sbc-outside-tcp")["spec"]["ports"]
    check("encrypted: a Service has the ports", [p["port"] for p in ports] == [5061, 8080, 8443], ports)
    refused("tls without a certificate", "needs a certificate", "--set", "interfaces[1].listen={tls:5061}")


def cdrs_fit():
    """The CDRs, twice as many copies, the history and the log fit into the volume."""
    def kept_mib(values):
        _, manifests = template_of("pod", "--set", f"cluster.persistence.enabled=true,{values}")
        toml = tomllib.loads(node_file(manifests))
        return round(31 * toml["cdr"].get("rotate-bytes", 100 << 20) / (1 << 20))

    for values, wanted in [("history.enabled=false", 469), ("history.enabled=true", 298),
                           ("cluster.persistence.size=1G", 159), ("cluster.persistence.size=1Ti", 3100),
                           ("cluster.persistence.enabled=false,cluster.sizeLimit=1Gi", 170),
                           ("cdr.maxMebibytes=9000", 9000)]:
        kept = kept_mib(values)
        check(f"CDRs: {wanted} MiB with {values}", kept == wanted, kept)


def console():
    """Console, history and recordings are off by default, and complete when they are on."""
    _, manifests = template_of("pod")
    toml = tomllib.loads(node_file(manifests))
    check("console: off by default", not {"console", "history", "recording"} & set(toml), toml)
    check("console: and has no Service then", one(manifests, "Service", "voice-sbc-console") is None)
    on = "console.enabled=true,console.tlsSecret=web,console.accountsSecret=people"
    template, manifests = template_of("pod", "--set", on, "--set", "recording.enabled=true,recording.existingClaim=calls",
                                      "--set", "networkPolicy.consoleFrom[0].ipBlock.cidr=10.0.0.0/8")
    for manifest in manifests:
        if manifest["kind"] not in CUSTOM:
            kubernetes_validate.validate(manifest, KUBERNETES[-1], strict=True)
    configuration("console", manifests)
    toml = tomllib.loads(node_file(manifests))
    check("console: its history leaves room in the volume", toml["history"]["max-bytes"] == 512 << 20, toml)
    container, volumes = template["spec"]["containers"][0], {v["name"]: v for v in template["spec"]["volumes"]}
    paths = {i["path"] for s in volumes["config"]["projected"]["sources"] if "secret" in s for i in s["secret"]["items"]}
    check("console: its files are there", {toml["console"][k] for k in ("accounts", "certificate", "key")} <= paths, paths)
    target = one(manifests, "Service", "voice-sbc-console")["spec"]["ports"][0]["targetPort"]
    port = [p["containerPort"] for p in container["ports"] if p["name"] == target]
    check("console: the Service leads to it", port == [8443] and toml["console"]["listen"] == "0.0.0.0:8443", port)
    rules = [r["from"] for r in one(manifests, "NetworkPolicy")["spec"]["ingress"] if r["ports"][0]["port"] == target]
    check("console: the policy lets the list in", rules == [[{"ipBlock": {"cidr": "10.0.0.0/8"}}]], rules)
    mount = [m["name"] for m in container["volumeMounts"] if m["mountPath"] == toml["recording"]["directory"]]
    check("recordings: in their claim", volumes[mount[0]]["persistentVolumeClaim"] == {"claimName": "calls"}, volumes)
    oidc = 'config=[console.oidc]\nissuer = "https://id.example"\nclient-id = "sbc"\nview = ["noc"]'
    _, manifests = template_of("host", "--set", "console.enabled=true,console.tlsSecret=web", "--set-string", oidc)
    configuration("console with single sign-on", manifests)
    toml = tomllib.loads(node_file(manifests))
    check("console: in the node's network on one address", toml["console"]["listen"] == "${POD_IP}:8443", toml)
    refused("a console without a certificate", "console.tlsSecret", "--set", "console.enabled=true")
    configuration("console with the cluster's accounts", template_of("pod", "--set", "console.enabled=true,console.tlsSecret=web")[1])
    refused("a console at a SIP port", "or the console", "--set", on + ",console.port=5060")
    refused("a console at the port of the metrics", "console.port is", "--set", on + ",console.port=9090")


def recordings():
    """Recordings get a limit or a storage only from the values."""
    def section(what, values):
        template, manifests = template_of("pod", "--set", "recording.enabled=true" + values)
        configuration(f"recordings {what}", manifests)
        return template, tomllib.loads(node_file(manifests))["recording"]

    _, toml = section("by default", "")
    check("recordings: nothing is deleted by default", set(toml) == {"directory"}, toml)
    _, toml = section("with limits", ",recording.days=90,recording.maxMebibytes=5000000,recording.alarmFreePercent=0")
    limits = [toml[key] for key in ("days", "max-bytes", "alarm-free-percent")]
    check("recordings: their limits", limits == [90, 5000000 << 20, 0], toml)
    s3 = ",recording.s3.url=https://s3.example,recording.s3.bucket=calls,recording.s3.prefix=west"
    template, toml = section("in S3", s3 + ",recording.s3.existingSecret=keys,recording.s3.virtualHost=true")
    sources = next(v for v in template["spec"]["volumes"] if v["name"] == "config")["projected"]["sources"]
    items = [i for s in sources if s.get("secret", {}).get("name") == "keys" for i in s["secret"]["items"]]
    files = {item["key"]: "${file:/etc/sbc/" + item["path"] + "}" for item in items}
    expected = {"url": "https://s3.example", "bucket": "calls", "prefix": "west", "virtual-host": True, **files}
    check("recordings: the keys of S3 come from their Secret", toml["s3"] == expected, toml)
    refused("S3 without keys", "recording.s3.existingSecret", "--set", "recording.enabled=true" + s3)
    refused("S3 with a limit", "lifecycle rule", "--set", "recording.enabled=true,recording.days=9,recording.s3.existingSecret=k" + s3)


def allowed():
    """With a list of sources, the pod of `helm test` may still call."""
    _, manifests = template_of("pod", "--set", "networkPolicy.sipFrom[0].ipBlock.cidr=198.51.100.0/24")
    sources = one(manifests, "NetworkPolicy")["spec"]["ingress"][0]["from"]
    labels = one(manifests, "Pod", "voice-sbc-test-call")["metadata"]["labels"].items()
    found = [source for source in sources if source.get("podSelector", {}).get("matchLabels", {}).items() <= labels]
    check("sipFrom: the list and the test are let in", len(sources) == 2 and sources[1] in found, sources)


def roles():
    """Without the chart's Role a pod can still ask, so that an operator's own Role is enough."""
    template, manifests = template_of("host", "--set", "rbac.create=false")
    check("own Role: the chart makes none", not [m for m in manifests if "Role" in m["kind"]])
    check("own Role: the pod has a token", template["spec"]["automountServiceAccountToken"] is True)
    hook = template["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    check("own Role: it asks for its StatefulSet", "--statefulset=voice-sbc" in hook, hook)


def rights():
    """Floating addresses work without media in the kernel, and ports below 1024 can be bound."""
    for more, wanted in [
        (["host", "--set", "kernelMedia.enabled=false"], {"NET_ADMIN", "NET_RAW"}),
        (["host", "--set", "kernelMedia.capabilities={BPF}"], {"BPF", "NET_ADMIN", "NET_RAW"}),
        (["single", "--set", "interfaces[0].listen[0]=tcp:443", "--set", "interfaces[0].name=i"], {"NET_BIND_SERVICE"}),
        (["pod"], set()),
    ]:
        context = template_of(*more)[0]["spec"]["containers"][0]["securityContext"]
        given = context["capabilities"].get("add", [])
        check(f"{more}: what the pod is given", set(given) == wanted and len(given) == len(wanted), given)
        check(f"{more}: by the file's capabilities", context["allowPrivilegeEscalation"] is bool(wanted))


def listed():
    """In the node's network a pod takes its entry of a list by its own name, not by the host's."""
    more = ["--set", "interfaces[0].advertise.from=list", "--set",
            "interfaces[0].advertise.list={203.0.113.1,203.0.113.2,203.0.113.3,203.0.113.4,203.0.113.5}"]
    _, manifests = template_of("host", *more)
    configuration("host, list", manifests)


# Values that cannot work, with a part of the answer.
WRONG = [
    ("a port that is none", "Does not match pattern", "interfaces[0].listen[0]=udp:sip"),
    ("a port above 65535", "Does not match pattern", "interfaces[0].listen[0]=udp:65536"),
    ("port 0", "Does not match pattern", "interfaces[0].listen[0]=udp:0"),
    ("a transport that does not exist", "Does not match pattern", "interfaces[0].listen[0]=sctp:5060"),
    ("media ports above 65535", "Does not match pattern", "interfaces[0].media.ports=20000-70000"),
    ("media ports that end before they begin", "does not end after it begins", "interfaces[0].media.ports=29999-20000"),
    ("media ports of another interface", "also those of interface inside", "interfaces[1].media.ports=25000-39999"),
    ("SIP ports of another interface", "same address and port", "interfaces[1].listen={tcp:5060}"),
    ("the port of the metrics", "of the cluster or of the metrics", "interfaces[0].listen={tcp:9090}"),
    ("one port for cluster and metrics", "are the same", "cluster.port=9090"),
    ("two interfaces of one name", "two of this name", "interfaces[1].name=inside"),
    ("an interface with the name of a fixed Service", "interfaces.0.name", "interfaces[0].name=metrics"),
    ("a name in upper case", "Does not match pattern", "interfaces[0].name=Inside"),
    ("a name that is too long", "fullnameOverride", "fullnameOverride=" + "a" * 53),
    ("an address that is none", "Does not match pattern", "interfaces[0].bind=eth0"),
    ("a source range without its length", "Does not match pattern",
     "interfaces[1].service.loadBalancerSourceRanges={198.51.100.7}"),
    ("a size without a unit that exists", "Does not match pattern", "cluster.persistence.size=2GB"),
    ("a Secret's name with a blank", "Does not match pattern", "existingSecret=my secret"),
    ("call records outside of the volume", "Does not match pattern", "cdr.file=/var/log/cdr.jsonl"),
]

# The checks of checkov that the chart does not pass, with the reasons.
EXCEPT = [
    "CKV_K8S_11",  # CPU limits throttle the media threads, which is heard; requests are set
    "CKV_K8S_35",  # secrets are files already
    "CKV_K8S_38",  # the account's token is for one read: whether the ordinal is still wanted
]
EXCEPT_OF = {
    # This mode is about using the node's network, and media in the kernel needs its capabilities,
    # which a user other than root gets from the file's capabilities.
    "host": ["CKV_K8S_19", "CKV_K8S_20", "CKV_K8S_25"],
}


def checkov(program):
    """One run for all modes, because its start takes seconds."""
    by_mode = {mode: [m for m in manifests_of(render(mode))
                      if "helm.sh/hook" not in m["metadata"].get("annotations", {})] for mode in [*MODES, "witness"]}
    with tempfile.TemporaryDirectory() as place:
        for mode, manifests in by_mode.items():
            with open(os.path.join(place, f"{mode}.yaml"), "w") as out:
                # Names of its own keep the objects of one mode from passing a check for another.
                out.write(yaml.safe_dump_all(manifests).replace("voice", mode))
        done = subprocess.run(
            [program, "--skip-check", ",".join(EXCEPT), "--framework", "kubernetes", "--compact", "--output", "json",
             "--skip-download", "-d", place],
            capture_output=True, text=True)
    check("checkov has a report", done.stdout.startswith("{"), done.stdout + done.stderr[-500:])
    results = json.loads(done.stdout)["results"]
    for mode in by_mode:
        passed, failed = ({each["check_id"] for each in results[kind] if each["file_path"] == f"/{mode}.yaml"}
                          for kind in ("passed_checks", "failed_checks"))
        check(f"{mode}: checkov", passed and failed <= set(EXCEPT_OF.get(mode, [])), failed)


def main():
    print(helm("version", "--short").stdout.strip())
    for mode in MODES:
        linted = helm("lint", "--strict", CHART, "-f", values_of(mode))
        check(f"{mode}: helm lint", linted.returncode == 0, linted.stdout + linted.stderr)
        done = render(mode)
        check(f"{mode}: helm template", done.returncode == 0, done.stderr)
        manifests = manifests_of(done)
        for version in KUBERNETES:
            for manifest in manifests:
                if manifest["kind"] not in CUSTOM:
                    kubernetes_validate.validate(manifest, version, strict=True)
        check(f"{mode}: {len(manifests)} manifests fit the API of Kubernetes {', '.join(KUBERNETES)}", True)
        promises(mode, manifests, lambda: manifests_of(render(mode)))
        configuration(mode, manifests)
        checked(mode, manifests)
        if mode == "multus":
            ordinals(manifests)
    done = render("pod", "--set", "ipFamily=IPv6", "--set-string", "config=")
    manifests = manifests_of(done)
    configuration("pod, IPv6", manifests, "2001:db8::5")
    families = [m["spec"]["ipFamilies"] for m in manifests if m["kind"] == "Service" and "ipFamilies" in m["spec"]]
    check("pod, IPv6: and so are the Services", families and all(f == ["IPv6"] for f in families), families)
    old = manifests_of(helm("template", "voice", CHART, "-f", values_of("host"), "--kube-version", "1.20.2"))
    sts = one(old, "StatefulSet", "voice-sbc")
    check("an old API is not asked for what it lacks", "persistentVolumeClaimRetentionPolicy" not in sts["spec"])
    scaled()
    shared()
    rendered_jobs()
    check_variables()
    active()
    clouds()
    ordered()
    rights()
    listed()
    spread()
    merged()
    same_ports()
    encrypted()
    cdrs_fit()
    console()
    recordings()
    allowed()
    roles()
    witness_objects.run()
    fleet_objects.run()
    manual()
    refused("an even number of replicas", "use an odd number", "--set", "replicas=4")
    refused("floating addresses of pods", "pod addresses cannot move", "--set", "cluster.failover=address")
    refused("a key that does not exist", "Additional property replica is not allowed", "--set", "replica=3")
    refused("a section that the chart writes", "[cluster.join]", "--set", "config=[cluster.join]")
    for what, message, value in WRONG:
        refused(what, message, "--set", value)
    refused("a sysctl of the node's network", "set it there", "--set",
            "network.mode=hostNetwork,sysctls[0].name=net.ipv4.tcp_rmem,sysctls[0].value=4096 8192")


if len(sys.argv) > 4:
    checkov(sys.argv[4])
else:
    main()
print(f"{rendering.checks} checks")
