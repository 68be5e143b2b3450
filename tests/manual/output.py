"""Compares the output of a command with the output that a page shows."""

import re

# The parts of a line that differ from run to run, each with the pattern that replaces it.
VARYING = {
    "omission": (r" ?\.\.\.(?!\.) ?", r".*"),
    "date": (r"\b\d{4}-\d\d-\d\d(?!\d)", r"\d{4}-\d\d-\d\d"),
    "time": (r"(?<![\d.:])\d\d?:\d\d(?::\d\d)?(?:\.\d+)?(?!\d)", r"\d+:[\d:.]+"),
    "duration": (r"(?<![\w.])\d+(?:\.\d+)? ?m?s\b", r"[\d.]+ ?(?:m?s|m ?\d+s)"),
    # A measured value, such as a MOS. A whole number with ".0" is a count.
    "fraction": (r"(?<![\w.])\d+\.(?!0\b)\d+(?![\w.])", r"\d+(?:\.\d+)?"),
    "port": (r"(?<=\d):\d{5}\b", r":\d+"),
    "space": (r"\s+", r"\s+"),
    "rule": (r"[-─]{3,}", r"[-─]+"),
    # An ID, a token or a password: a long word in which letters and digits alternate.
    "random": (r"\b(?=[A-Za-z0-9]{10})[A-Za-z]*(?:\d+[A-Za-z]+){2,}\d*\b", r"(\S+)"),
}
TOKEN = re.compile("|".join(f"(?P<{name}>{pattern})" for name, (pattern, _) in VARYING.items()))


class Examples:
    """The IDs and passwords that a page shows, each with the value that it has in this run."""

    def __init__(self):
        self.values = {}

    def substitute(self, text):
        for example, value in self.values.items():
            text = text.replace(example, value)
        return text

    def match(self, shown, actual):
        """Whether `actual` is the output that the lines `shown` describe. A match binds their examples."""
        pattern, examples = "", []
        for line in filter(None, map(str.strip, shown)):
            pattern += r"(?:.*\n)*?" if line == "..." else self.line_pattern(line, examples) + r"\n"
        found = re.fullmatch(pattern, "".join(line.strip() + "\n" for line in actual.splitlines() if line.strip()))
        if found:
            self.values.update(zip(examples, found.groups(), strict=True))
        return found is not None

    def line_pattern(self, line, examples):
        pattern, end = "", 0
        for token in TOKEN.finditer(line):
            pattern += re.escape(line[end : token.start()])
            end = token.end()
            if token[0] in self.values:
                pattern += re.escape(self.values[token[0]])
                continue
            if token.lastgroup == "random":
                examples.append(token[0])
            pattern += VARYING[token.lastgroup][1].replace(r"\s+", r"[ \t]+")
        return pattern + re.escape(line[end:])
