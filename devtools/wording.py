"""The linter's rule about wording: sentences in the code name their subject."""

import re
import sys
from collections.abc import Iterator

from capabilities.rules.product import ROOT
from dmsweb.launch.bytecode import PACKAGES

# Docstrings, comments and help texts with one of these first words leave out what they are about.
HEADLESS = re.compile(
    r'^[ \t]*(?:"""|# )(?:Of|Who|Whom|What) .*|(?:help|help_text|description)=\s*f?"(?:Of|Who|Whom|What) .*',
    re.MULTILINE,
)


def faults(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line and the text of each sentence without a subject."""
    for match in HEADLESS.finditer(source):
        yield source.count("\n", 0, match.start()) + 1, match[0].strip()


def main() -> None:
    """Exit with the list of faults, if there are any."""
    files = (
        path
        for room in (*PACKAGES, "devtools")
        for path in (ROOT / room).rglob("*.py")
        if "migrations" not in path.parts
    )
    lines = [
        f"{path.relative_to(ROOT)}:{line}: begin with the subject of the sentence: {text}"
        for path in sorted(files)
        for line, text in faults(path.read_text(encoding="utf-8"))
    ]
    sys.exit("\n".join(lines) or None)


if __name__ == "__main__":
    main()
