#!/usr/bin/env python3
"""Writes the fixture of a release, to which the test `released` holds every later build.

    make.py CHECKOUT COMMIT               as root; CHECKOUT is a checkout of COMMIT with its binaries in target/debug
    make.py offers CHECKOUT BIN_DIR OUT   writes into the folder OUT only the lists that need no running node

A fixture is a folder beside this script:

    *.txt           the release's interfaces, one name a line
    files.tar.xz    state/ (the directory of a killed node), sbc.toml (its configuration), examples/ and chart/
    stored.json     the content of that state: answered calls, registrations, users, bans, and numbers in the history

The node runs in a network namespace of its own."""

import json
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
SCENARIOS = HERE.parent / "scenarios"
SPACE = "released"
STORED = {
    "calls": 3,
    "registrations": [f"phone{number}@example.org" for number in range(20)],
    "users": ["ada", "grace"],
    "bans": ["198.51.100.0/25", "192.0.2.66"],
    "history": ["77700"],
}


def output(*command, said=None):
    done = subprocess.run([*map(str, command)], input=said, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{command}: {done.stderr}")
    return done.stdout


def commands(help_of, words):
    """Each command with its options, a line each. `help_of(words)` is the help text of a command."""
    text = help_of(words)
    options = sorted(set(re.findall(r"(?m)^  (?:-\w, |    )(--[a-z][a-z0-9-]+)", text)))
    yield f"{' '.join(words)}: {' '.join(options)}"
    below = re.search(r"(?ms)^Commands:\n(.*?)\n\n", text)
    for word in re.findall(r"(?m)^  ([a-z][a-z-]*)", below.group(1) if below else ""):
        if word != "help":
            yield from commands(help_of, (*words, word))


def fields(value, path=""):
    """Paths of the fields of a CDR."""
    if isinstance(value, dict):
        for key, below in value.items():
            yield from fields(below, f"{path}.{key}".strip("."))
    elif isinstance(value, list):
        for below in value:
            yield from fields(below, path)
    else:
        yield path


def keys(schema):
    """Paths of the keys that a JSON Schema names."""

    def walk(node, path, followed):
        if isinstance(node, list):
            for inner in node:
                yield from walk(inner, path, followed)
        elif isinstance(node, dict):
            # A definition may refer to itself.
            if (reference := node.get("$ref")) and reference not in followed:
                _, section, name = reference.split("/")
                yield from walk(schema[section][name], path, followed | {reference})
            for key, inner in node.get("properties", {}).items():
                yield path + key
                yield from walk(inner, f"{path}{key}.", followed)
            for word in ("items", "anyOf", "oneOf", "allOf"):
                yield from walk(node.get(word), path, followed)

    return walk(schema, "", frozenset())


def management(text):
    """Methods, fields with their numbers and enum values of a .proto file, each with its service or type."""
    places = []
    for part in re.findall(r"[^;{}]+[;{]|\}", re.sub(r"//.*", "", text)):
        part = " ".join(part.split())
        if part.endswith("{"):
            places.append(part.split()[1])
        elif part == "}":
            del places[-1:]
        elif places and not part.startswith(("option ", "reserved ")):
            yield f"{'.'.join(places)}: {part.rstrip(';')}"


def routes(text):
    """Methods and paths of the HTTP API that a Rust file routes. The pages of the console are not part of it."""
    for path, handlers in re.findall(r'\.route\(\s*"(/v1/[^"]*|/metrics|/healthz|/readyz)",\s*(.*)', text):
        for method in re.findall(r"\b(get|post|put|patch|delete)\(", handlers):
            yield f"{method.upper()} {re.sub(r'{[^}]*}', '*', path)}"
    if "fn endpoints(" in text:
        for request in re.findall(r'"([A-Z]+ /v1/[^"]*)"', text):
            yield re.sub(r"{[^}]*}", "*", request)


def write(folder, name, lines):
    (folder / name).write_text("".join(f"{line}\n" for line in sorted(set(lines))))


def offers_in_sources(checkout, folder):
    protos = (checkout / "proto/proto").glob("admin*.proto")
    write(folder, "management.txt", [line for file in protos for line in management(file.read_text())])
    sources = (checkout / "sbc-node").glob("**/src/**/*.rs")
    write(folder, "http.txt", [line for file in sources for line in routes(file.read_text())])
    write(folder, "values.txt", keys(json.loads((checkout / "helm/sbc/values.schema.json").read_text())))


def offers(checkout, binaries, folder):
    def help_of(words):
        return output(binaries / words[0], *words[1:], "--help")

    offers_in_sources(checkout, folder)
    write(folder, "keys.txt", keys(json.loads(output(binaries / "sbc-node", "schema"))))
    write(folder, "commands.txt", [*commands(help_of, ("sbc-node",)), *commands(help_of, ("sbcctl",))])


def pack(folder, checkout, state, config):
    """Writes the archive, without the owners and times of this machine."""

    def plain(entry):
        if entry.name.endswith((".lock", ".sock", "-shm", "/sbc.toml")) and entry.name.startswith("state/"):
            return None
        entry.uid = entry.gid = entry.mtime = 0
        entry.uname = entry.gname = ""
        return entry

    with tarfile.open(folder / "files.tar.xz", "w:xz") as archive:
        archive.add(state, "state", filter=plain)
        archive.add(config, "sbc.toml", filter=plain)
        archive.add(checkout / "deploy/examples", "examples", filter=plain)
        archive.add(checkout / "helm/sbc", "chart", filter=plain)


def request(source, port, method, uri, sender, more=()):
    """Sends a request from an address of the namespace, and returns the status of its final response."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as phone:
        phone.bind((source, 5060))
        phone.settimeout(5)
        user = sender.partition("@")[0]
        lines = [
            f"{method} {uri} SIP/2.0",
            f"Via: SIP/2.0/UDP {source}:5060;branch=z9hG4bK{user}",
            f"From: <sip:{sender}>;tag={user}",
            f"To: <{f'sip:{sender}' if method == 'REGISTER' else uri}>",
            f"Call-ID: released-{user}",
            f"CSeq: 1 {method}",
            f"Contact: <sip:{user}@{source}>",
            "Max-Forwards: 70",
            *more,
            "Content-Length: 0",
        ]
        phone.sendto("\r\n".join([*lines, "", ""]).encode(), ("127.0.0.1", port))
        while (status := int(phone.recv(65_536).split()[1])) < 200:
            pass
        return status


def phones():
    """Runs in the namespace: phones register, and a stranger's call is refused, which leaves it in the history."""
    for aor in STORED["registrations"]:
        assert request("127.0.0.7", 5070, "REGISTER", "sip:example.org", aor, ["Expires: 300000000"]) == 200
    for number in STORED["history"]:
        assert request("127.0.0.77", 5060, "INVITE", f"sip:{number}@127.0.0.1", "stranger@127.0.0.77") == 403


def wait_for(what, condition):
    for _ in range(200):
        try:
            if condition():
                return
        except RuntimeError:  # The node does not answer yet.
            pass
        time.sleep(0.1)
    sys.exit(f"waited in vain for {what}")


def record(checkout, folder, state, begin):
    """Fills a node, kills it and packs its state. Then ends its calls, for the fields of their CDRs."""
    binaries = checkout / "target/debug"

    def sbcctl(*words, said=None):
        return output(binaries / "sbcctl", "--socket", state / "sbc.sock", "-o", "json", *words, said=said)

    def calls():
        return json.loads(sbcctl("calls", "list"))["calls"]

    def records():
        return [json.loads(line) for line in (state / "cdr.jsonl").read_text().splitlines()]

    (state / "sbc.toml").write_text((HERE / "sbc.toml").read_text().replace("@DIR@", str(state)))
    (state / "users").touch()
    node = begin(binaries / "sbc-node", "run", "--config", state / "sbc.toml")
    wait_for("the node", lambda: sbcctl("status"))
    for user in STORED["users"]:
        sbcctl("users", "add", user, said="a secret of some length\n")
    sbcctl("bans", "add", *STORED["bans"], "--for", "3650d")
    output("ip", "netns", "exec", SPACE, sys.executable, __file__, "phones")
    begin("sipp", "-sf", SCENARIOS / "uas-answer.xml", "-i", "127.0.0.3", "-p", 5060, "-nostdin")
    caller = ["-i", "127.0.0.2", "-p", 5060, "-m", STORED["calls"], "-s", 100, "-nostdin", "127.0.0.1:5060"]
    begin("sipp", "-sf", SCENARIOS / "uac-wait-bye.xml", *caller)
    wait_for("the calls", lambda: len(calls()) == STORED["calls"])
    wait_for("the history", lambda: all(number in sbcctl("calls", "search", number) for number in STORED["history"]))
    # The last ACK is stored a moment after the call is listed.
    time.sleep(1)
    write(folder, "metrics.txt", [row["name"] for row in json.loads(sbcctl("stats"))["stats"]])
    node.kill()
    node.wait()
    pack(folder, checkout, state, HERE / "sbc.toml")
    (folder / "stored.json").write_text(json.dumps(STORED, indent=2) + "\n")

    before = len(records())
    begin(binaries / "sbc-node", "run", "--config", state / "sbc.toml")
    wait_for("the restored calls", lambda: len(calls()) == STORED["calls"])
    for call in calls():
        sbcctl("calls", "hangup", call["id"])
    wait_for("their CDRs", lambda: len(records()) == before + STORED["calls"])
    write(folder, "records.txt", fields(records()[before:]))


def main(checkout, commit):
    folder = HERE / commit
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    processes = []

    def begin(*command):
        command = ["ip", "netns", "exec", SPACE, *map(str, command)]
        processes.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        return processes[-1]

    offers(checkout, checkout / "target/debug", folder)
    output("ip", "netns", "add", SPACE)
    with tempfile.TemporaryDirectory() as state:
        try:
            output("ip", "-n", SPACE, "link", "set", "lo", "up")
            record(checkout, folder, pathlib.Path(state), begin)
        finally:
            for process in processes:
                process.kill()
                process.wait()
            output("ip", "netns", "del", SPACE)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["offers", checkout, binaries, out]:
            offers(pathlib.Path(checkout), pathlib.Path(binaries), pathlib.Path(out))
        case ["phones"]:
            phones()
        case [checkout, commit]:
            main(pathlib.Path(checkout).resolve(), commit)
        case _:
            sys.exit(__doc__)
