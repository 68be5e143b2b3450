#!/usr/bin/env python3
"""Follows a page of the manual as a reader would: play.py [--show] BIN_DIR PAGE

--show prints the output of each command, and goes on where it differs from the page.
The page runs in namespaces of its own (bin/lab), and all of its processes end with this one.
"""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import page
from output import Examples

HERE = Path(__file__).resolve().parent
PATIENCE_S = 60
# A reader repeats these commands until the node has caught up. They change nothing.
READ_ONLY = re.compile(
    r"(sbcctl (\w+ )?(status|list|search|explain|show|report|alarms|refusals|stats|audit|versions|history|agents)"
    r"|journalctl|ip|ls|curl -s http\S+)(\s|$)"
)


class Mismatch(Exception):
    """The product does not do what the page says."""


def run(arguments, stdin=""):
    # A daemon that a step starts inherits its output, and would keep a pipe open.
    with open(Path(os.environ["LAB"]) / "output", "w+", errors="replace") as output:
        done = subprocess.run(
            arguments, input=stdin.encode(), stdout=output, stderr=output, timeout=3 * PATIENCE_S, check=False
        )
        output.seek(0)
        return done.returncode, output.read()


def must(place, arguments, stdin=""):
    status, output = run(arguments, stdin)
    if status != 0:
        raise Mismatch(f"{place}: `{arguments[-1]}` failed:\n{output}")
    return output


def replace_once(place, lines, old, new):
    """A page may leave out the comments at the ends of the lines that it quotes."""

    def bare(some):
        return [re.sub(r"\s+# .*", "", line).strip() for line in some]

    starts = [at for at in range(len(lines)) if bare(lines[at : at + len(old)]) == bare(old)]
    if len(starts) != 1:
        raise Mismatch(f"{place}: the file contains these lines {len(starts)} times:\n" + "\n".join(old))
    lines[starts[0] : starts[0] + len(old)] = new


class Reader:
    def __init__(self, shows):
        self.shows = shows
        self.examples = Examples()
        self.differences = 0

    def follow(self, step):
        if isinstance(step, page.Command):
            self.type(step)
        elif isinstance(step, page.PeerAction):
            must(step.place, ["bash", "-ec", self.examples.substitute(step.line)])
        elif isinstance(step, page.Write):
            script = f"{{ echo; cat; }} >>{step.path}" if step.append else f"cat >{step.path}"
            must(step.place, ["on", step.machine, script], self.examples.substitute(step.text))
        else:
            lines = must(step.place, ["on", step.machine, f"cat {step.path}"]).splitlines()
            for old, new in step.hunks:
                old, new = ([self.examples.substitute(line) for line in side] for side in (old, new))
                replace_once(step.place, lines, old, new)
            must(step.place, ["on", step.machine, f"cat >{step.path}"], "\n".join(lines) + "\n")

    def type(self, step):
        line = self.examples.substitute(step.line)
        patience_s = 5 if self.shows else PATIENCE_S
        deadline = time.monotonic() + (patience_s if READ_ONLY.match(line) else 0)
        while True:
            status, output = run(["on", step.machine, line])
            is_right = status == 0 and (not step.output or self.examples.match(step.output, output))
            if is_right or time.monotonic() >= deadline:
                break
            time.sleep(0.2)
        if self.shows:
            verdict = "" if is_right else f"    <<< DIFFERS from {step.place}, exit status {status}"
            print(f"{step.machine}$ {line}{verdict}\n{output}", end="", flush=True)
            self.differences += not is_right
        elif not is_right:
            shown = "\n".join(step.output)
            raise Mismatch(f"{step.place}: `{line}` ended with {status} and printed\n{output}\nThe page shows\n{shown}")


def main():
    shows = "--show" in sys.argv
    binaries, path = (Path(word).resolve() for word in sys.argv[1:] if word != "--show")
    if "MANUAL_LAB" not in os.environ:
        os.execv(HERE / "bin/lab", ["lab", str(binaries), sys.executable, "-B", str(HERE / "play.py"),
                                    *["--show"] * shows, str(binaries), str(path)])
    reader = Reader(shows)
    try:
        steps = page.steps(path)
        if not any(isinstance(step, page.Command) and step.output for step in page.own_steps(path, True)[1]):
            raise page.BadPage(f"{path.name} shows no output to verify")
        for step in steps:
            reader.follow(step)
    except (Mismatch, page.BadPage) as error:
        for log in sorted(Path(os.environ["LAB"]).glob("*/log")):
            print(f"== {log.parent.name}", *log.read_text(errors="replace").splitlines()[-12:], sep="\n")
        sys.exit(f"\n{error}")
    sys.exit(1 if reader.differences else 0)


if __name__ == "__main__":
    main()
