"""The story of a release with `fleet.enabled`. Its front and its first cell have three pods, and the others one."""

import contextlib
import http.cookiejar
import json
import re
import signal
import ssl
import subprocess
import threading
import urllib.parse
import urllib.request

from control_plane import NS, check, wait_for

from .release import ROLL_SECONDS
from .stories import CONFIG, PARTNER, succeeds

THROUGH_FRONT = CONFIG.replace("peers =", "through-front = true\npeers =")
FRONT_HOST = f"voice-sbc-peers.{NS}.svc.cluster.local"
SBCCTL = ("exec", "--stdin", "voice-sbc-0", "--", "sbcctl", "--fleet", "/etc/sbc/fleet.toml")


class Fleet:
    def __init__(self, release, phones):
        self.release, self.phones = release, phones
        self.certificate = release.machine.place / "console.crt"
        phones.services[FRONT_HOST] = self.front_address

    def make_certificate(self):
        key = self.certificate.with_suffix(".key")
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                        "-subj", "/CN=console", "-keyout", key, "-out", self.certificate],
                       check=True, capture_output=True)
        secret = ["create", "secret", "tls", "console", "--cert", self.certificate, "--key", key]
        succeeds("the console's Secret is made", self.release.kubectl(*secret))

    def upgrade(self, cells, *more):
        cells = [{"name": name, "values": {"replicas": 3 if name == "a" else 1}} for name in cells]
        values = {"fleet": {"enabled": True, "cells": cells}, "console": {"enabled": True, "tlsSecret": "console"}}
        file = self.release.machine.write("fleet.json", json.dumps(values))
        succeeds(f"helm with {len(cells)} cells {more}", self.release.upgrade(THROUGH_FRONT, "-f", file, *more))

    def sbcctl(self, *words, given=""):
        return self.release.kubectl(*SBCCTL, *words, given=given)

    def ready_pods(self, *names):
        pods = self.release.pods(*names).items()
        return {pod["status"]["podIP"]: name for name, pod in pods if "deletionTimestamp" not in pod["metadata"]
                and pod["status"].get("containerStatuses", [{}])[0].get("ready")}

    def front_address(self, call_id):
        """Chooses a pod as a load balancer does: the same one, as long as it is ready."""
        return max(self.ready_pods("sbc"), key=lambda address: hash((call_id, address)))

    def carriers(self):
        """The pods that have calls."""
        pods = self.ready_pods()
        return {pods.get(address) for address in self.phones.carriers()}

    def call_until(self, pod):
        """Adds calls until one is in a pod whose name begins so."""
        def has_call():
            self.phones.call(FRONT_HOST)
            return any(name and name.startswith(pod) for name in self.carriers())

        wait_for(f"a call reaches {pod}", has_call)
        self.phones.check_audio(f"calls in {pod}")

    @contextlib.contextmanager
    def load(self, when):
        """Makes a call a second meanwhile. Each must be answered and ended."""
        is_over, made = threading.Event(), []

        def run():
            while not is_over.wait(1):
                made.append(False)
                self.phones.hang_up_one(self.phones.call(FRONT_HOST))
                made[-1] = True

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        yield
        is_over.set()
        thread.join()
        check(f"{when}: none of {len(made)} calls has failed", made and all(made) and not self.phones.refusals,
              self.phones.refusals)
        self.phones.forget_ended(len(made))

    def overview(self):
        added = self.release.sbcctl("voice-sbc-0", "accounts", "add", "ada", "--role", "view", "--random")
        address = self.release.pods()["voice-sbc-0"]["status"]["podIP"]
        context = ssl.create_default_context(cafile=self.certificate)
        context.check_hostname = False
        browser = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context),
            urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))
        origin = f"https://{address}:8443"
        form = urllib.parse.urlencode({"name": "ada", "password": added.strip()}).encode()
        return browser.open(urllib.request.Request(f"{origin}/login", form, {"Origin": origin})).read().decode()

    def check_management(self, when):
        pods = list(self.release.pods())

        def has_all():
            done = self.sbcctl("status")
            return done.returncode == 0 and not done.stderr and all(pod in done.stdout for pod in pods)

        wait_for(f"{when}: the status has all pods, and no difference", has_all)
        # A page waits only 2 s for a cell.
        wait_for(f"{when}: the console has all pods", lambda: f"<b>{len(pods)} of {len(pods)}</b>" in self.overview())
        check(f"{when}: one command and one console show {len(pods)} pods", True)


def install(fleet):
    fleet.make_certificate()
    fleet.upgrade("ab", "--wait")
    fleet.check_management("the install")
    for cell in "ab":
        fleet.call_until(f"voice-sbc-cell-{cell}")


def change(fleet):
    def have_partner():
        return {"partner" in fleet.release.sbcctl(pod, "trunks", "list") for pod in fleet.release.pods()}

    maps = fleet.release.config_maps().items()
    [document] = [data["sbc.toml"] + PARTNER for name, data in maps if re.fullmatch("voice-sbc-[0-9a-f]{10}", name)]
    succeeds("one command applies", fleet.sbcctl("config", "apply", "/dev/stdin", "--watch", "1s", given=document))
    check("all pods have the change", have_partner() == {True})
    succeeds("one command takes it back", fleet.sbcctl("config", "rollback"))
    check("no pod has it", have_partner() == {False})


def kills(fleet):
    fleet.release.signal("voice-sbc-1", signal.SIGKILL)
    fleet.phones.check_audio("a killed node of the front")
    fleet.release.signal(min(fleet.carriers()), signal.SIGKILL)
    fleet.phones.check_audio("a killed node of a cell")
    fleet.phones.hang_up()


def new_addresses(fleet):
    """The calls of the first cell outlive all its pods, and all of the front."""
    succeeds("the cell without a standby drains", fleet.sbcctl("cell", "drain", "b"))
    fleet.call_until("voice-sbc-cell-a")
    before = fleet.ready_pods()
    with fleet.load("an update"):
        fleet.upgrade("ab", "--set", "log.format=pretty")
        for name in ("voice-sbc", "voice-sbc-cell-a", "voice-sbc-cell-b"):
            wait_for(f"{name} is new", lambda name=name: fleet.release.is_settled(name), ROLL_SECONDS)
    check("all pods have new addresses", not before.items() & fleet.ready_pods().items())
    fleet.phones.check_audio("an update")
    succeeds("the drain ends", fleet.sbcctl("cell", "drain", "b", "--undo"))
    fleet.call_until("voice-sbc-cell-b")
    fleet.phones.hang_up()


def further_cell(fleet):
    before = fleet.release.identities()
    with fleet.load("a further cell"):
        fleet.upgrade("abc", "--set", "log.format=pretty")
        fleet.check_management("a further cell")
    fleet.call_until("voice-sbc-cell-c")
    fleet.phones.hang_up()
    with fleet.load("its removal"):
        succeeds("it drains", fleet.sbcctl("cell", "drain", "c"))
        fleet.upgrade("ab", "--set", "log.format=pretty")
        wait_for("no other pod was replaced", lambda: fleet.release.identities() == before)
        fleet.check_management("its removal")


def story(release, phones):
    fleet = Fleet(release, phones)
    for step in (install, change, kills, new_addresses, further_cell):
        step(fleet)
