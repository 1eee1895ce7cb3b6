"""Reads the examples of the guide, the manual's written pages, and records and checks the output that they show.

A fenced `sh` block holds commands. A `text` block directly after it shows the output of the last of them. Any other
fenced block is a file, and begins with a comment that has its path. Indented commands need something that a test
lacks, such as a second site, and are only checked for their options.

To show a command's output, add an empty `text` block and record it. `-k PAGE` records fewer pages.

    RECORD_GUIDE=1 ./dms test --soak tests/e2e/test_guide.py -k commands
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from dmsweb.manual.pages import CHANGELOG_PAGE, load_chapters, map_page_sources

# The examples of the REST API and of high availability have their own tests.
OUTSIDE_GUIDE = ("reference/", "site/high-availability", CHANGELOG_PAGE)
FENCED = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
EXAMPLE = re.compile(FENCED.pattern + r"(?:\n\n```text\n(?P<output>.*?)^```$)?", FENCED.flags)
INVITATION_SECRET = re.compile(r"(?<=/invited/)[\w-]+")
# Whether these lines appear depends on the machine's speed or on its container engine.
INCIDENTAL_LINE = re.compile(r"^ *after \d+ s: |^warning: ")
VARIABLE_WORD = re.compile(
    r"""
    .*\d.* | \W*[a-f]{8}\W*  # numbers, times, addresses and ids
    | (?:[KMGT]i)?B\W* | (?:ms|s|min|h|d)\W*
    | Mon|Tue|Wed|Thu|Fri|Sat|Sun | Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec | CES?T
    """,
    re.VERBOSE,
)


@dataclass(frozen=True, slots=True)
class SavedFile:
    """A file that the reader saves."""

    path: str
    text: str


@dataclass(frozen=True, slots=True)
class Command:
    """A command that the reader types, with its output if the page shows that."""

    line: str
    shown_output: str | None = None


def list_guide_pages() -> list[Path]:
    """Return the pages whose examples run on a lone site, in the order of the contents."""
    names = (entry.name for chapter in load_chapters() for entry in chapter.entries)
    return [map_page_sources()[name] for name in names if not name.startswith(OUTSIDE_GUIDE)]


def parse_steps(page: Path) -> Iterator[SavedFile | Command]:
    """Yield what the reader of a page does, in its order."""
    for example in EXAMPLE.finditer(page.read_text(encoding="utf-8")):
        language, text, output = example.groups()
        if language == "sh":
            *earlier_lines, last_line = text.replace("\\\n", "").splitlines()
            yield from map(Command, earlier_lines)
            yield Command(last_line, output)
        else:
            comment = re.match(r"# (\S+)\n", text)
            assert comment, f"{page.name}: a file begins with a comment that has its path"
            assert output is None, f"{page.name}: output belongs after a command"
            yield SavedFile(comment[1], text)


def clean_output(output: str, replacements: Mapping[str, str]) -> str:
    """Return the output as a page shows it: without secrets, incidental lines and this machine's names."""
    for local_text, placeholder in replacements.items():
        output = output.replace(local_text, placeholder)
    lines = INVITATION_SECRET.sub("SECRET", output).splitlines()
    return "".join(f"{line.rstrip()}\n" for line in lines if not INCIDENTAL_LINE.search(line))


def write_outputs(page: Path, outputs: Iterable[str]) -> None:
    """Replace the contents of the page's output blocks, in their order."""
    text = page.read_text(encoding="utf-8")
    spans = [example.span("output") for example in EXAMPLE.finditer(text) if example["output"] is not None]
    for (start, end), output in reversed(list(zip(spans, outputs, strict=True))):
        text = text[:start] + output + text[end:]
    page.write_text(text, encoding="utf-8")


def list_stale_lines(shown_output: str, real_output: str) -> list[str]:
    """Return the shown lines that the command no longer prints, whatever their ids, times and sizes.

    The command may print more lines, and in another order, because events race and machines add their own notes.
    """
    real_shapes = {_mask_variable_words(line) for line in real_output.splitlines()}
    return [line for line in shown_output.splitlines() if _mask_variable_words(line) not in real_shapes]


def _mask_variable_words(line: str) -> str:
    return " ".join("#" if VARIABLE_WORD.fullmatch(word) else word for word in line.split())
