"""Reads a page of the manual as a list of steps. docs/internals/testing.md describes the notation."""

import re
from dataclasses import dataclass, field
from pathlib import Path

FIRST_MACHINE = "sbc1"
PROMPT = re.compile(r"(\w*)\$ (.*)")
FILE_HEADING = re.compile(r"(?:#|--|;) (Append to|Save as) (\S+)(?: on (\w+))?")
DIFF_HEADING = re.compile(r"--- (\S+)(?: on (\w+))?")
HIDDEN = re.compile(r"<!-- test: (.*) -->")
# Blocks that a reader enters in another product, or that need the package manager.
NOT_PLAYED = {"text", "powershell", "sh"}
# A page that another page requires is followed only up to one of these lines.
END_OF_SETUP = {"## Verify", "<!-- test: installed -->"}


class BadPage(Exception):
    """The page does not follow the notation."""


@dataclass
class Command:
    """A command that the reader types, with the output that the page shows."""

    place: str
    machine: str
    line: str
    output: list = field(default_factory=list)


@dataclass
class Write:
    """A snippet that the reader saves as a file, or appends to a file."""

    place: str
    machine: str
    path: str
    text: str
    append: bool


@dataclass
class Edit:
    """Changes that the reader makes inside a file: pairs of old and new lines."""

    place: str
    machine: str
    path: str
    hunks: list


@dataclass
class PeerAction:
    """What the page describes in prose, such as a phone that dials."""

    place: str
    line: str


def commands(place, lines):
    steps = []
    for line in lines:
        prompt = PROMPT.fullmatch(line)
        if steps and steps[-1].line.endswith("\\"):
            steps[-1].line += "\n" + line
        elif prompt:
            steps.append(Command(place, prompt[1] or FIRST_MACHINE, prompt[2]))
        elif steps:
            steps[-1].output.append(line)
        else:
            raise BadPage(f"{place}: a console block begins with a prompt")
    return steps


def edit(place, lines):
    heading = DIFF_HEADING.fullmatch(lines[0])
    if not heading:
        raise BadPage(f"{place}: a diff block begins with `--- PATH`")
    hunks = [([], [])]
    for line in lines[1:]:
        if line.startswith("@@"):
            hunks.append(([], []))
            continue
        old, new = hunks[-1]
        if not line.startswith("+"):
            old.append(line[1:])
        if not line.startswith("-"):
            new.append(line[1:])
    return Edit(place, heading[2] or FIRST_MACHINE, heading[1], [hunk for hunk in hunks if any(hunk)])


def write(place, lines):
    heading = FILE_HEADING.fullmatch(lines[0])
    if not heading:
        raise BadPage(f"{place}: a snippet begins with `# Append to PATH` or `# Save as PATH`")
    text = "\n".join(lines[1:]) + "\n"
    return Write(place, heading[3] or FIRST_MACHINE, heading[2], text, heading[1] == "Append to")


def block(place, info, lines):
    language, *flags = info.split() or [""]
    if language in NOT_PLAYED:
        return []
    if language == "console":
        return commands(place, lines)
    if language == "diff":
        return [edit(place, lines)]
    # A comment would become a part of a CSV or JSON file, so the fence may name the file instead.
    for flag in flags:
        if flag.startswith("file="):
            return [Write(place, FIRST_MACHINE, flag.removeprefix("file="), "\n".join(lines) + "\n", False)]
    return [write(place, lines)]


def own_steps(path: Path, with_verification):
    steps, earlier_pages = [], []
    lines = enumerate(path.read_text().splitlines(), 1)
    for number, line in lines:
        place = f"{path.name}:{number}"
        text = line.lstrip()
        hidden = HIDDEN.fullmatch(text)
        if text in END_OF_SETUP:
            if not with_verification:
                break
            continue
        if hidden and hidden[1].startswith("after "):
            earlier_pages.append(path.parent / hidden[1].removeprefix("after "))
        elif hidden:
            steps.append(PeerAction(place, hidden[1]))
        elif text.startswith("```"):
            indent = len(line) - len(text)
            content = []
            for _, inner in lines:
                if inner.strip() == "```":
                    break
                content.append(inner[indent:])
            steps += block(place, text[3:], content)
    return earlier_pages, steps


def steps(path: Path, with_verification=True, seen=None):
    """The steps of a page, after the steps of the pages that it requires. Each page counts once."""
    seen = set() if seen is None else seen
    if path.resolve() in seen:
        return []
    seen.add(path.resolve())
    earlier_pages, own = own_steps(path, with_verification)
    return [step for earlier in earlier_pages for step in steps(earlier, False, seen)] + own
