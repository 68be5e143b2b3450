#!/usr/bin/env python3
"""Writes a CycloneDX 1.5 bill of materials: sbom.py SOURCE ROOTFS EPOCH [KIND]

ROOTFS holds the files of what KIND names:
  image    (the default) every crate of Cargo.lock that the two binaries are built of, with checksum and
           licence, and every shared library of the image with its Debian package and SHA-256
  package  the crates and the binaries
  disk     the crates and every installed Debian package
  chart    every file of the chart, and the image that it runs

Same input, same bytes. Needs no network, and no Rust where the binaries came from elsewhere.
"""

import datetime
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from urllib.parse import quote

source, rootfs, epoch = sys.argv[1], sys.argv[2], int(sys.argv[3])
kind = sys.argv[4] if len(sys.argv) > 4 else "image"
PROGRAMS = ("sbc-node", "sbcctl")


class Missing(Exception):
    """A tool that is not here, or that lacks what it needs."""


def run(*words):
    try:
        return subprocess.run(words, capture_output=True, text=True, cwd=source, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise Missing(f"{' '.join(words)}: {getattr(error, 'stderr', None) or error}".strip()) from error


def locked():
    """Every crate of Cargo.lock: name and version to its checksum (none for our own) and what it names."""
    found = {}
    for block in open(os.path.join(source, "Cargo.lock")).read().split("[[package]]")[1:]:
        fields = dict(l.split(" = ", 1) for l in block.splitlines() if " = " in l and not l.startswith(" "))
        names = re.search(r"^dependencies = \[(.*?)^\]", block, re.S | re.M)
        key = json.loads(fields["name"]), json.loads(fields["version"])
        found[key] = json.loads(fields.get("checksum", "null")), re.findall(r'"([^"]+)"', names[1] if names else "")
    return found


def built():
    """The crates of the binaries on this platform, with licences, from the sources that cargo has."""
    host = next(l.split()[1] for l in run("rustc", "-vV").splitlines() if l.startswith("host: "))
    words = ("--format-version=1", "--locked", "--offline", "--filter-platform", host)
    meta = json.loads(run("cargo", "metadata", *words))
    packages = {p["id"]: p for p in meta["packages"]}
    nodes = {n["id"]: n for n in meta["resolve"]["nodes"]}
    start = [p["id"] for p in meta["packages"] if p["name"] in PROGRAMS]
    seen, todo = set(start), list(start)
    while todo:
        for dep in nodes[todo.pop()]["deps"]:
            # Crates that only tests and build scripts use are not in the image.
            if any(kind["kind"] is None for kind in dep["dep_kinds"]) and dep["pkg"] not in seen:
                seen.add(dep["pkg"])
                todo.append(dep["pkg"])
    return {(packages[i]["name"], packages[i]["version"]): packages[i].get("license") for i in seen}


def not_built_in():
    """The dependencies that our own manifests name for tests and build scripts only."""
    wanted, others = set(), set()
    for folder, _, files in os.walk(source):
        if "Cargo.toml" not in files or "target" in os.path.relpath(folder, source).split(os.sep):
            continue
        section = ""
        for line in open(os.path.join(folder, "Cargo.toml")):
            if line.startswith("["):
                section = line.strip().strip("[]")
            elif name := re.match(r"([A-Za-z0-9_-]+)", line):
                if section.endswith("dev-dependencies") or section.endswith("build-dependencies"):
                    others.add(name[1])
                elif section.endswith("dependencies") and not section.startswith("workspace"):
                    wanted.add(name[1])
    return others - wanted


def named():
    """The crates by Cargo.lock alone, where the crates' sources or cargo are missing: without licences, and
    with those that other platforms and build scripts of others would need."""
    lock, left_out = locked(), not_built_in()
    start = [key for key in lock if key[0] in PROGRAMS]
    seen, todo = set(start), list(start)
    while todo:
        key = todo.pop()
        for text in lock[key][1]:
            name, version = (text.split() + [None])[:2]
            if lock[key][0] is None and name in left_out:
                continue
            found = next(k for k in lock if k[0] == name and version in (None, k[1]))
            if found not in seen:
                seen.add(found)
                todo.append(found)
    return dict.fromkeys(seen)


def crates(found):
    lock = locked()
    for (name, version), licence in sorted(found.items()):
        entry = {"type": "library", "name": name, "version": version, "purl": f"pkg:cargo/{name}@{version}",
                 "bom-ref": f"pkg:cargo/{name}@{version}"}
        if licence:
            entry["licenses"] = [{"expression": licence.replace("/", " OR ")}]
        if lock.get((name, version), (None,))[0]:
            entry["hashes"] = [{"alg": "SHA-256", "content": lock[name, version][0]}]
        yield entry


def spellings(path):
    """The names under which dpkg may know a file of the image."""
    path = os.path.realpath(path)
    return path, path.removeprefix("/usr"), "/usr" + path


def owners(paths):
    """The Debian package of each file that has one. One search takes as long for all files as for one."""
    if not shutil.which("dpkg"):
        return {}
    names = [name for path in paths for name in spellings(path)]
    found = subprocess.run(["dpkg", "-S", *names], capture_output=True, text=True).stdout
    packages = {line.split(": ")[-1]: line.split(":")[0] for line in found.splitlines()}
    return {path: packages[name] for path in paths for name in reversed(spellings(path)) if name in packages}


def all_paths():
    names = [os.path.join(folder, file) for folder, _, files in sorted(os.walk(rootfs)) for file in sorted(files)]
    return ["/" + os.path.relpath(name, rootfs) for name in names]


def file_entry(inside):
    digest = hashlib.sha256(open(rootfs + inside, "rb").read()).hexdigest()
    return {"type": "file", "name": inside, "bom-ref": f"file:{inside}",
            "hashes": [{"alg": "SHA-256", "content": digest}]}


def libraries():
    paths = all_paths()
    shared = [path for path in paths if ".so" in os.path.basename(path)]
    packages = owners(shared)
    for inside in paths:
        if inside not in shared and not inside.startswith("/usr/bin/"):
            continue
        entry = file_entry(inside)
        if package := packages.get(inside):
            entry["version"] = run("dpkg-query", "-W", "-f", "${Version}", package)
            entry["purl"] = f"pkg:deb/debian/{package}@{entry['version']}"
        yield entry


def debian_packages():
    """The packages that are installed in ROOTFS. Scanners look up vulnerabilities by release and source package."""
    release = open(rootfs + "/etc/debian_version").read().strip().split(".")[0]
    fields = "${Package} ${Version} ${Architecture} ${source:Package}\n"
    for line in run("dpkg-query", f"--admindir={rootfs}/var/lib/dpkg", "-W", "-f", fields).splitlines():
        name, number, architecture, origin = line.split()
        # The crates describe our own package, which is not Debian's.
        if name == "sbc":
            continue
        purl = (f"pkg:deb/debian/{quote(name)}@{quote(number)}"
                f"?arch={architecture}&distro=debian-{release}&upstream={quote(origin)}")
        yield {"type": "library", "name": name, "version": number, "purl": purl, "bom-ref": purl}


def own_crates():
    """The entries of the crates, and whether they are exactly those of the binaries."""
    try:
        return list(crates(built())), True
    except Missing as missing:
        print(f"sbom: crates by Cargo.lock alone, without licences: {str(missing).splitlines()[0]}", file=sys.stderr)
        return list(crates(named())), False


def commit():
    try:
        return os.environ.get("SBC_COMMIT") or run("git", "rev-parse", "--short=9", "HEAD").strip()
    except Missing:
        return "unknown"


version = next(l.split('"')[1] for l in open(os.path.join(source, "Cargo.toml")) if l.startswith("version = "))
made = datetime.datetime.fromtimestamp(epoch, datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
if kind == "chart":
    image = {"type": "container", "name": "sbc", "version": version, "bom-ref": "image"}
    components, complete = [image, *map(file_entry, all_paths())], True
else:
    components, complete = own_crates()
    components += {"image": libraries, "package": libraries, "disk": debian_packages}[kind]()
properties = [{"name": "sbc:artefact", "value": kind}, {"name": "sbc:commit", "value": commit()}]
json.dump({
    "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
    "metadata": {"timestamp": made, "component": {"type": "application", "name": "sbc", "version": version,
                                                  "properties": properties,
                                                  "licenses": [{"expression": "GPL-3.0-or-later"}]}},
    "components": components,
    "compositions": [{"aggregate": "complete" if complete else "unknown"}],
}, sys.stdout, indent=1, sort_keys=True)
print()
