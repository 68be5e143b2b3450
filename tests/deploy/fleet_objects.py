"""The objects of a release with `fleet.enabled`, for `chart.py`."""

import tomllib

import kubernetes_validate
from rendering import (
    CUSTOM,
    KUBERNETES,
    check,
    config_map,
    configuration,
    manifests_of,
    one,
    refused,
    render,
    rendered_with,
)

FRONT, CELLS = "voice-sbc", ["voice-sbc-cell-a", "voice-sbc-cell-b"]
SHARED = ["fleet", "trunk", "route", "registrar"]


def selected(manifests, selector):
    sets = [m for m in manifests if m["kind"] == "StatefulSet"]
    return [m["metadata"]["name"] for m in sets
            if selector.items() <= m["spec"]["template"]["metadata"]["labels"].items()]


def files_of(manifests):
    return {name: tomllib.loads(config_map(manifests, name)["sbc.toml"]) for name in [FRONT, *CELLS]}


def objects(manifests):
    names = [(m["kind"], m["metadata"]["name"]) for m in manifests]
    check("fleet: no object is there twice", len(names) == len(set(names)), names)
    for manifest in manifests:
        if manifest["kind"] not in CUSTOM:
            kubernetes_validate.validate(manifest, KUBERNETES[-1], strict=True)
    sizes = {m["metadata"]["name"]: m["spec"]["replicas"] for m in manifests if m["kind"] == "StatefulSet"}
    check("fleet: a front and two cells, each with its values", sizes == {FRONT: 3, CELLS[0]: 3, CELLS[1]: 5}, sizes)
    for service in [m for m in manifests if m["kind"] == "Service"]:
        name, sets = service["metadata"]["name"], selected(manifests, service["spec"]["selector"])
        own = name.rsplit("-", 1)[0] if service["spec"].get("clusterIP") == "None" else FRONT
        check(f"fleet: {name} leads only to {own}", sets == [own], sets)
    check("fleet: its alerts are there once", one(manifests, "PrometheusRule") is not None)
    for name in [FRONT, *CELLS]:
        rules = one(manifests, "NetworkPolicy", name)["spec"]["ingress"]
        [rule] = [rule for rule in rules if {"port": 5090, "protocol": "UDP"} in rule["ports"]]
        senders = selected(manifests, rule["from"][0]["podSelector"]["matchLabels"])
        check(f"fleet: the link of {name} is for the release", sorted(senders) == [FRONT, *CELLS], rule)
        sources = one(manifests, "StatefulSet", name)["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"]
        secrets = [source["secret"]["name"] for source in sources if "secret" in source]
        check(f"fleet: {name} has the fleet's key and a join key of its own",
              secrets[:2] == [f"{name}-join", "voice-sbc-fleet"])
        managers = [found for rule in rules if {"port": "admin", "protocol": "TCP"} in rule["ports"]
                    for found in selected(manifests, rule["from"][0]["podSelector"]["matchLabels"])]
        check(f"fleet: only the front may manage {name}", managers == [FRONT] and "voice-sbc-admin" in secrets, rules)
        maps = [source["configMap"]["name"] for source in sources if "configMap" in source]
        check(f"fleet: {name} has the fleet's file if it is the front", ("voice-sbc-fleet" in maps) == (name == FRONT))


def management(manifests, files):
    listed = tomllib.loads(one(manifests, "ConfigMap", "voice-sbc-fleet")["data"]["fleet.toml"])
    nodes = {cluster["name"]: cluster["nodes"] for cluster in listed["front"] + listed["cell"]}
    check("fleet: its file lists all pods", [len(each) for each in nodes.values()] == [3, 3, 5], nodes)
    check("fleet: by their names",
          nodes["b"][4] == "https://voice-sbc-cell-b-4.voice-sbc-cell-b-peers.voice.svc.cluster.local:7443", nodes)
    check("fleet: each cluster keeps versions", all(f["node"]["configuration"] == "cluster" for f in files.values()))
    consoles = [file.get("console", {}).get("fleet") for file in files.values()]
    check("fleet: only the front has a console, for all cells", consoles == ["fleet.toml", None, None], consoles)
    check("fleet: all keep the history for it", all("history" in file for file in files.values()))


def further_cell():
    def pods(cells):
        _, manifests, front = rendered_with("pod", {"fleet": {"enabled": True, "cells": [{"name": n} for n in cells]}})
        return [one(manifests, "StatefulSet", name)["spec"]["template"] for name in [FRONT, CELLS[0]]], front

    (before, front), (after, _) = pods("a"), pods("ab")
    check("fleet: a further cell replaces no pod", before == after)
    advertised = [interface.get("advertise") for interface in front["interface"]]
    wanted = ["voice-sbc-inside.voice.svc.cluster.local", "voice-sbc-peers.voice.svc.cluster.local", None]
    check("fleet: the front gives peers no address of a pod", advertised == wanted, advertised)
    contacts = front["fleet"]["addresses"]
    check("fleet: nor do the cells", contacts == {"inside": wanted[0], "outside": f"{wanted[1]}:5080"}, contacts)
    given = {"enabled": True, "addresses": {"outside": "sip.example:5061"}}
    contacts = rendered_with("pod", {"fleet": given})[2]["fleet"]["addresses"]
    check("fleet: a value replaces one of them", contacts == {"inside": wanted[0], **given["addresses"]}, contacts)


def single_sign_on():
    config = '[console.oidc]\nissuer = "https://id.example"\nclient-id = "sbc"\nview = ["staff"]\n'
    _, manifests, _ = rendered_with("fleet", {"config": config, "fleet": {"cells": [{"name": "a"}]}})
    configuration("a cell whose front has single sign-on", manifests, name=CELLS[0])


def run():
    done = render("fleet")
    check("fleet: rendered", done.returncode == 0, done.stderr)
    manifests = manifests_of(done)
    objects(manifests)
    files = files_of(manifests)
    for name, file in files.items():
        check(f"fleet: {name} has the shared sections", all(file[key] == files[FRONT][key] for key in SHARED))
        configuration(name, manifests, name=name)
    check("fleet: each cell knows its name", [file["node"].get("cell") for file in files.values()] == [None, "a", "b"])

    management(manifests, files)
    further_cell()
    single_sign_on()

    def floating(host):
        return {"cluster": {"addresses": [{"address": f"192.0.2.{host}", "device": "lo"}]},
                "interfaces": [{"name": "outside", "bind": f"192.0.2.{host}", "listen": ["udp:5060"],
                                "media": {"ports": "30000-39999"}}]}

    cells = [{"name": "a", "values": floating(20)}, {"name": "b", "values": floating(30)}]
    values = {"network": {"mode": "hostNetwork"}, "cluster": {"failover": "address"}, "config": "",
              "fleet": {"cells": cells, "frontValues": floating(10), "keys": ["next", "key"]}}
    _, manifests, front = rendered_with("fleet", values)
    links = [front["fleet"]["front"], *(cell["peers"] for cell in front["fleet"]["cell"])]
    check("fleet: floating addresses carry the link", links == [["192.0.2.10"], ["192.0.2.20"], ["192.0.2.30"]], links)
    check("fleet: and are in Contact", front["fleet"]["addresses"] == {"outside": "192.0.2.10"}, front["fleet"])
    check("fleet: the chart makes each key",
          sorted(one(manifests, "Secret", "voice-sbc-fleet")["data"]) == ["key", "next"])
    for name in [FRONT, CELLS[0]]:
        configuration(f"{name} with floating addresses", manifests, name=name)
    refused("a certificate for only the front", "need the same one", "--set",
            "fleet.enabled=true,fleet.frontValues.admin.existingSecret=own")
    refused("two cells of one name", "two of the name", "--set",
            "fleet.enabled=true,fleet.cells[0].name=a,fleet.cells[1].name=a")
