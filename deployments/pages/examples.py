"""The example ensembles that the editor offers: the files in `examples/`, described by their first comments."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "examples"


@dataclass(frozen=True, slots=True)
class Example:
    """One example: its name, a description and the text of the ensemble."""

    name: str
    about: str
    source: str


def extract_leading_comment(source: str) -> str:
    """Return the first paragraph of the comment at the top of a file, on one line."""
    lines = []
    for line in source.splitlines():
        if not line.startswith("#"):
            break
        text = line.lstrip("# ").strip()
        if not text:
            break
        lines.append(text)
    return " ".join(lines).strip()


@cache
def load_examples() -> tuple[Example, ...]:
    """Return the examples, sorted by name. Each process reads them only once."""
    if not FOLDER.is_dir():
        return ()
    return tuple(
        Example(file.stem, extract_leading_comment(text), text)
        for file in sorted(FOLDER.glob("*.yaml"))
        if (text := file.read_text(encoding="utf-8"))
    )
