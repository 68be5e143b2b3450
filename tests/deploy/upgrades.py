"""Upgrades the chart in a Kubernetes API, from each released chart and between its own values.

Usage: upgrades.py ROOT HELM
ROOT is the source tree, HELM a Helm 3 binary. `merging.py` is the API; `apiserver.py` runs
the same upgrades in a real one. SEEDS sets how many sequences of random values are tried. Prints one line
per check and ends with "N checks"; exits 1 at the first that fails.
"""

import itertools
import os
import pathlib
import random
import subprocess
import sys
import tempfile

import yaml


def released(root, place):
    """Unpacks the chart of each fixture in tests/released. Returns their folders by commit."""
    charts = {}
    for archive in sorted(pathlib.Path(root, "tests", "released").glob("*/files.tar.xz")):
        commit = archive.parent.name
        folder = os.path.join(place, commit)
        os.mkdir(folder)
        subprocess.run(["tar", "-xf", archive, "-C", folder, "chart"], check=True)
        charts[commit] = os.path.join(folder, "chart")
    assert len(charts) >= 3, charts
    return charts


class Upgrades:
    """`helm(*words)` runs Helm in the namespace, `services()` gives all Services, `check` is the caller's.
    `addresses` says whether load balancers get addresses."""

    def __init__(self, place, chart, helm, services, check, addresses=True):
        self.place, self.chart, self.helm, self.services, self.check = place, chart, helm, services, check
        self.addresses = addresses

    def to(self, what, chart, outside=None, inside=None, more=None):
        """Installs or upgrades to a chart, with values for the two interfaces and others."""
        values = []
        if outside or inside:
            values = os.path.join(self.place, "values.yaml")
            with open(os.path.join(chart, "values.yaml")) as file:
                interfaces = yaml.safe_load(file)["interfaces"]
            for interface, changed in zip(interfaces, [inside or {}, outside or {}]):
                interface.update(changed)
                if "service" in changed:
                    interface["service"] = dict(enabled=True, **changed["service"])
            with open(values, "w") as file:
                yaml.safe_dump({"interfaces": interfaces, **(more or {})}, file)
            values = ["-f", values]
        done = self.helm("upgrade", "--install", "--disable-openapi-validation", "voice", chart, *values)
        self.check(what, done.returncode == 0, done.stderr)

    def ports(self, interface):
        """The ports of an interface's Services, by their names."""
        return {service["metadata"]["name"]: {(p["port"], p["protocol"]) for p in service["spec"]["ports"]}
                for service in self.services() if service["metadata"]["name"].startswith(f"voice-sbc-{interface}")}

    def carried(self, what, interface, listen):
        """Each listener is reached by one Service, and no Service has another port."""
        wanted = sorted({(int(port), "UDP" if kind == "udp" else "TCP") for kind, port in
                         (listener.split(":") for listener in listen)})
        found = self.ports(interface)
        self.check(f"{what}: {interface} has all its ports", sorted(itertools.chain(*found.values())) == wanted, found)
        return found

    def from_release(self, commit, chart):
        """Default values; and from there to one Service for both protocols, and to two."""
        listen = ["udp:5080", "tcp:5080"]
        for name, outside in [
            ("default values", None),
            ("a Service for both protocols", {"service": {"type": "LoadBalancer", "splitProtocols": False}}),
            ("a Service for each protocol", {"service": {"type": "LoadBalancer", "splitProtocols": True}}),
        ]:
            what = f"{commit} to {name}"
            self.to(f"{commit} is installed", chart)
            before = self.ports("outside")
            self.to(f"{what}: helm upgrade", self.chart, outside)
            after = self.carried(what, "outside", listen)
            if outside is None and self.addresses:
                self.check(f"{what}: the load balancers keep their addresses", before == after, (before, after))
            inside = self.carried(what, "inside", ["udp:5060", "tcp:5060"])
            self.check(f"{what}: phones find the Service that they know", list(inside) == ["voice-sbc-inside"], inside)
            self.to(f"{what}: and the same again", self.chart, outside)
            again = self.carried(what, "outside", listen)
            self.check(f"{what}: then nothing changes", after == again, (after, again))
            done = self.helm("rollback", "voice", "1")
            self.check(f"{what}: helm rollback", done.returncode == 0, done.stderr)
            self.check(f"{what}: all is as before", self.ports("outside") == before, self.ports("outside"))
            self.helm("uninstall", "voice")

    def grown(self, commit, chart):
        """More replicas with the values of before, as the manual says: these lack the new chart's own."""
        what = f"{commit} to five pods with --reuse-values"
        self.to(f"{commit} is installed", chart)
        before = self.ports("outside")
        done = self.helm("upgrade", "--disable-openapi-validation", "voice", self.chart, "--reuse-values", "--set",
                         "replicas=5")
        self.check(what, done.returncode == 0, done.stderr)
        self.check(f"{what}: the Services stay", self.ports("outside") == before, self.ports("outside"))
        manifest = self.helm("get", "manifest", "voice").stdout
        for part in ["replicas: 5", "automountServiceAccountToken: true", "--statefulset=voice-sbc"]:
            self.check(f"{what}: {part}", part in manifest, manifest)
        done = self.helm("upgrade", "--disable-openapi-validation", "voice", self.chart, "--reuse-values", "--set",
                         "console.enabled=true,console.tlsSecret=web,console.accountsSecret=people")
        self.check(f"{what}: and with a console", done.returncode == 0, done.stderr)
        found = self.ports("console")
        self.check(f"{what}: which has its default port", found == {"voice-sbc-console": {(8443, "TCP")}}, found)
        self.helm("uninstall", "voice")

    def between_values(self, steps, seed):
        """Any change of listeners and Services leaves each listener reachable."""
        chance = random.Random(seed)
        self.to("installed", self.chart)
        modes = ["pod", "hostNetwork"]
        for step in range(steps):
            kinds = ["udp:5060", "tcp:5060", "udp:5070", "tcp:5070", "ws:5070", "udp:5080", "tcp:5080"]
            listen = chance.sample(kinds, chance.randint(1, len(kinds)))
            service = {"type": chance.choice(["ClusterIP", "LoadBalancer"])}
            split = chance.choice([None, True, False])
            if split is not None:
                service["splitProtocols"] = split
            what = f"seed {seed}, step {step}: {' '.join(listen)}, {service}"
            # The other interface must not have the same ports at the same address.
            self.to(what, self.chart, {"listen": listen, "service": service}, {"listen": ["udp:5059"]},
                    {"network": {"mode": chance.choice(["pod", "hostNetwork"])}})
            self.carried(what, "outside", listen)
        self.helm("uninstall", "voice")


def main():
    import merging

    root, helm = sys.argv[1:3]
    checks = 0

    def check(what, true, shown=""):
        nonlocal checks
        checks += 1
        print(f"{'ok' if true else 'FAILED'} {what}{'' if true else f': {shown}'}", flush=True)
        if not true:
            sys.exit(1)

    with tempfile.TemporaryDirectory() as place:
        api = merging.Api(place)
        env = dict(os.environ, KUBECONFIG=api.kubeconfig, HOME=place)

        def run(*words):
            return subprocess.run([helm, "-n", "voice", *words], env=env, capture_output=True, text=True)

        def services():
            return [found for found in api.objects.values() if found["kind"] == "Service"]

        upgrades = Upgrades(place, os.path.join(root, "helm", "sbc"), run, services, check)
        charts = released(root, place)
        for commit, chart in charts.items():
            upgrades.from_release(commit, chart)
            upgrades.grown(commit, chart)
        # A cloud that refuses a load balancer with both protocols has given it no address.
        api.address = lambda mixed: not mixed
        upgrades.to("a load balancer without an address", charts["a382893"])
        upgrades.to("is replaced", upgrades.chart)
        found = upgrades.carried("by two that have one", "outside", ["udp:5080", "tcp:5080"])
        check("by two that have one", len(found) == 2, found)
        run("uninstall", "voice")
        api.address = lambda mixed: True
        for seed in range(int(os.environ.get("SEEDS", "3"))):
            upgrades.between_values(8, seed)
        api.stop()
    print(f"{checks} checks")


if __name__ == "__main__":
    main()
