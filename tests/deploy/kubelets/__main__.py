"""Runs the chart with a real kubelet, and with calls up.

Usage, as root: FORMER=COMMIT PYTHONPATH=tests/deploy python3 -m kubelets BINARIES
FORMER is the commit of the last release, and FORMER_BIN a folder with its binaries. Without that folder they are built
from the commit. ONLY="NAME …" chooses among those of `stories.py` and `fleet`.
Prints one line per check and ends with "N checks"; exits 1 at the first that fails.

Everything runs in namespaces of its own: the network has no way out, and all processes end with this one.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile

import control_plane

from . import fleet, images, stories
from .machine import Machine
from .phones import Phones
from .release import FORMER_TREE, Release

ROOT = pathlib.Path(__file__).resolve().parents[3]
STORIES = {**stories.STORIES, "fleet": fleet.story}


def former_binaries(commit, tree):
    """Without FORMER_BIN they are built once, in the folder that `tests/systemd/former.sh` uses too."""
    if given := os.environ.get("FORMER_BIN"):
        return given
    target = ROOT / "target/former" / commit
    if not all((target / "debug" / name).exists() for name in ("sbc-node", "sbcctl")):
        build = ["cargo", "build", "--locked", "--target-dir", target, "-p", "sbc-node", "-p", "sbcctl", "--bins"]
        subprocess.run(build, cwd=tree, env={**os.environ, "CARGO_PROFILE_DEV_DEBUG": "false"}, check=True)
    return target / "debug"


def prepare(binaries, commit, place):
    """Writes the images and the tree of the last release into `place`."""
    tree = place / FORMER_TREE
    tree.mkdir()
    archive = subprocess.run(["git", "-C", ROOT, "archive", commit], check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    images.build(ROOT, binaries, former_binaries(commit, tree), place)


def container_groups():
    """The cgroups of containers, which are the only thing that outlives the namespaces."""
    patterns = ["k8s.io", "k8s.io/*/", "*/k8s.io", "*/k8s.io/*/"]
    return {group for pattern in patterns for group in pathlib.Path("/sys/fs/cgroup").glob(pattern)}


def outside(binaries):
    if os.geteuid() != 0:
        sys.exit("kubelets: a kubelet needs root")
    commit = os.environ.get("FORMER") or sys.exit("kubelets: FORMER is not set: run make test-kubelets")
    before = container_groups()
    with tempfile.TemporaryDirectory(prefix="sbc-kubelet-") as place:
        prepare(binaries, commit, pathlib.Path(place))
        apart = ["unshare", "--net", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child"]
        try:
            return subprocess.run([*apart, sys.executable, "-B", "-m", "kubelets", "--inside", place]).returncode
        finally:
            for group in sorted(container_groups() - before, reverse=True):
                with contextlib.suppress(OSError):
                    group.rmdir()


def inside(place):
    if os.getpid() != 1:
        sys.exit("kubelets: --inside is for the first process of the test's namespaces")
    # The first process inherits all orphans, and containerd waits until they are reaped.
    if child := os.fork():
        while (ended := os.wait())[0] != child:
            pass
        return os.waitstatus_to_exitcode(ended[1])
    machine = Machine(ROOT, pathlib.Path(place))
    release = Release(ROOT, machine)
    try:
        machine.start()
        phones = Phones()
        for name in os.environ.get("ONLY", "").split() or STORIES:
            STORIES[name](release, phones)
            release.remove()
    except BaseException:
        machine.print_logs()
        raise
    print(f"{control_plane.checks} checks")
    return 0


match sys.argv[1:]:
    case ["--inside", place]:
        sys.exit(inside(place))
    case [binaries]:
        sys.exit(outside(binaries))
    case _:
        sys.exit(__doc__)
