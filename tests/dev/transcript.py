"""A `console` block of the manual: commands after `$ `, each followed by the output that the page shows.

`Operator.types` and `Stranger.types` recognize such a block by its first `$ `. They run its commands in one
shell, so `export` and `cd` last, compare each output, and return all that was printed. A test with another
way to run commands uses `parse_steps` and `assert_shown`, or `strip_output` to get the bare script.

Commands:

- A command continues after a final backslash, and to the end of a here-document.
- It must exit with 0. It may fail if the page shows a line that begins with `Error`, and it must exit with N
  if it ends with the comment `# exits with N`.
- If the page shows nothing below it, its output is not compared.

Output, which is standard output and standard error together, is compared line by line:

- Blank lines and the width of spaces do not count.
- A line `...` stands for any number of lines, and `...` within a line for any text.
- Where the page shows a value that differs between runs, any value of that kind matches: a date, a time, a
  duration, a size, a percentage, a version, `host:port`, an absolute path, a random id, token or password.
  `VARYING` has the patterns.
- Everything else must be equal, also plain numbers such as offsets. Write `...` for a number that varies.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

PROMPT = "$ "
OMITTED = "..."
END_OF_STEP = "=== end of step, exit code"

NUMBER = r"\d[\d,]*(?:\.\d+)?"
CLOCK = r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d| UTC)?"
DATE = rf"\d{{4}}-\d\d-\d\d(?:[T ]{CLOCK})?|\d{{8}}T\d{{6}}Z?"
TIME_SPAN = rf"{NUMBER} ?(?:ms|s|m|min|h|d|(?:second|minute|hour|day)s?)"
DURATION = rf"{TIME_SPAN}(?: ?{TIME_SPAN})*"
SIZE = rf"{NUMBER} ?(?:[kKMGT]i?B|B|bytes?)"
UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"

VARYING = (
    (DATE, DATE),
    (UUID, UUID),
    (r"(?:[A-Za-z][\w.-]*|\d+(?:\.\d+){3}):\d{4,5}", r"\S+:\d+"),
    (CLOCK, CLOCK),
    (r"(?<![/:.~>])/[\w.-]+(?:/[\w.-]+)*(?<!\.)", r"/\S+"),
    (r"\d+\.\d+\.\d+(?:\.\w+)?", r"\d+\.\d+\.\d+\S*"),
    (r"\d{10,}", r"\d+"),  # Times since the epoch.
    (r"(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{8,}", r"[0-9a-f]+"),
    (r"(?=[\w+-]*[a-z])(?=[\w+-]*[A-Z])(?=[\w+-]*\d)[\w+-]{16,}", r"\S+"),
    (r"(?=[a-z]*\d)[a-z2-7]{16}", r"[a-z2-7]{16}"),  # The id of an API token.
    (DURATION, DURATION),
    (SIZE, SIZE),
    (rf"{NUMBER} ?%", rf"{NUMBER} ?%"),
)
"""Pairs of patterns: a value as a page shows it, and what a command may print in its place."""

_PLACEHOLDER = re.compile(
    "|".join([re.escape(OMITTED), *(rf"(?<!\w)({shown})(?!\w)" for shown, _ in VARYING)])
)


class Step(NamedTuple):
    """One command of a block, and the output that the page shows below it."""

    command: str
    shown: str


def is_transcript(block: str) -> bool:
    """Whether the block has prompts and output, and is no plain script."""
    return block.startswith(PROMPT)


def parse_steps(block: str) -> list[Step]:
    """The commands of a `console` block, in their order."""
    assert is_transcript(block), block
    lines = block.splitlines()
    steps = []
    while lines:
        command = [lines.pop(0).removeprefix(PROMPT)]
        while command[-1].endswith("\\"):
            command.append(lines.pop(0))
        if here_document := re.search(r"<<-? *['\"]?(\w+)", "\n".join(command)):
            while command[-1].strip() != here_document[1]:
                command.append(lines.pop(0))
        shown = []
        while lines and not lines[0].startswith(PROMPT):
            shown.append(lines.pop(0))
        steps.append(Step("\n".join(command), "\n".join(shown).strip("\n")))
    return steps


def strip_output(block: str) -> str:
    """The commands of a block as a script. A block without prompts is returned as it is."""
    if not is_transcript(block):
        return block
    return "".join(f"{step.command}\n" for step in parse_steps(block))


def matches_shown(shown: str, printed: str) -> bool:
    """Whether the output is what the page shows, by the rules of this module."""
    pattern = "".join(_build_line_pattern(line) for line in _normalize_lines(shown))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in _normalize_lines(printed))) is not None


def assert_shown(shown: str, printed: str, command: str = "") -> None:
    """Fail with both texts unless the output is what the page shows."""
    assert matches_shown(shown, printed), f"{command}\n--- the page shows\n{shown}\n--- printed\n{printed}"


def run_transcript(block: str, run_script: Callable[[str], str], *, last_code: int = 0) -> str:
    """Run a block, check each command's exit code and output, and return all output.

    `run_script` runs a script with `sh -e` and returns its standard output.
    """
    steps = parse_steps(block)
    codes = [_find_expected_code(step) for step in steps]
    if last_code:
        codes[-1] = last_code
    script = ["exec 2>&1", "set +e"]
    for step, code in zip(steps, codes, strict=True):
        script += [step.command, f'step_code=$?; echo; echo "{END_OF_STEP} $step_code"']
        if code is not None:
            script.append(f'[ "$step_code" = {code} ] || exit 0')  # Later commands rely on this one.
    parts = re.split(rf"\n{END_OF_STEP} (\d+)\n", run_script("\n".join(script)))
    outputs, exits = parts[:-1:2], parts[1::2]
    for step, code, printed, exited in zip(steps, codes, outputs, exits, strict=False):
        assert code in (None, int(exited)), f"{step.command}\nexited with {exited}\n{printed}"
        if step.shown:
            assert_shown(step.shown, printed, step.command)
    assert len(exits) == len(steps), f"the shell ended in: {steps[len(exits)].command}\n{parts[-1]}"
    return "".join(outputs)


def _find_expected_code(step: Step) -> int | None:
    """None if the page shows an error, which any code may accompany."""
    if comment := re.search(r"# exits with (\d+)", step.command):
        return int(comment[1])
    return None if re.search(r"^error\b", step.shown, re.MULTILINE | re.IGNORECASE) else 0


def _normalize_lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def _build_line_pattern(line: str) -> str:
    if line == OMITTED:
        return r"(?:.*\n)*?"
    pattern, position = "", 0
    for found in _PLACEHOLDER.finditer(line):
        accepted = VARYING[found.lastindex - 1][1] if found.lastindex else ".*"
        pattern += f"{re.escape(line[position : found.start()])}(?:{accepted})"
        position = found.end()
    return f"{pattern}{re.escape(line[position:])}\n"
