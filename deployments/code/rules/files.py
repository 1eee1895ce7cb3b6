"""Tells a project's code and settings from its data, and from what its runs have written.

Names are compared in lower case, because many file systems do so.
"""

import os
import re
from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass
from itertools import accumulate
from typing import Final, Self
from urllib.parse import quote, unquote

from deployments.formats.entries import FILE, FOLDER, BundleEntry, decode_file_name
from deployments.formats.paths import iter_path_prefixes
from deployments.scripts.images import VERSION_FILE

# `.pth` is missing on purpose: outside of an environment, such a file is a checkpoint of PyTorch.
_CODE_NAME: Final = re.compile(
    r".*\.(py[cwix]?|ipynb|so|dylib|dll|pyd|exe|(ba|z|k|c)?sh|fish|bat|cmd|ps1|[cm]?[jt]sx?|rb|pl|lua|r|jl|go|rs"
    r"|java|php|c|cc|cpp|cuh?|h|hpp|mk|cmake|nix|toml|lock|dockerfile|code-workspace|desktop)"
    r"|(gnu)?makefile|justfile|snakefile|pipfile|(docker|container)file.*|cmakelists\.txt|package(-lock)?\.json"
    r"|(requirements|constraints).*\.(txt|in)|(setup|pytest|tox|mypy)\.(cfg|ini)"
    r"|((docker-)?compose.*|environment|dvc)\.ya?ml",
    re.DOTALL,
)
_SETTINGS_NAME: Final = re.compile(r".*\.(ya?ml|cfg|ini|conf|gin|jsonnet)|.*config.*\.json", re.DOTALL)
_SETTINGS_FOLDER: Final = re.compile(r"(^|/)(conf|configs?|settings)/")
# Trainers write their settings, and copies of their code, beside their logs. Editors have their own.
_WRITTEN_BY_TOOLS: Final = re.compile(
    r"(^|/)(lightning_logs|wandb/(offline-)?run-[^/]+|mlruns|checkpoint-\d+|\.hydra)/"
    r"|(^|/)\.(ipynb_checkpoints|idea|vscode|\w+_cache)/|/version_\d+/[^/]+\.yaml$|(^|/)runs/.*/args\.yaml$"
)
# JSON is a format of both settings and output.
_OUTPUT_WORD: Final = re.compile(
    r"(?<![a-z])(metric|result|score|log|stat|state|history|summary|report|prediction|out|output|run)s?(?![a-z])"
)
SETTINGS_MAX_BYTES: Final = 1 << 20
# The key in a job's `metadata`.
EARLIER_RESULTS: Final = "earlier_results"
EARLIER_RESULTS_MAX_CHARS: Final = 8_000


def is_code_name(name: str) -> bool:
    return bool(_CODE_NAME.fullmatch(name.lower()))


def is_settings_name(name: str) -> bool:
    return bool(_SETTINGS_NAME.fullmatch(name.lower()))


def is_code_entry(entry: BundleEntry) -> bool:
    """Say whether a file or link of an upload is code or settings, as far as its path and size tell."""
    path = decode_file_name(entry.path).lower()
    name = path.rpartition("/")[2]
    if entry.type == FOLDER or _WRITTEN_BY_TOOLS.search(path):
        return False
    if is_code_name(name) or is_settings_name(name) or name == VERSION_FILE:
        return True
    is_program = entry.type == FILE and entry.mode & 0o100 and "." not in name
    is_input_json = name.endswith(".json") and not _OUTPUT_WORD.search(path)
    return entry.size <= SETTINGS_MAX_BYTES and bool(
        is_program or is_input_json or _SETTINGS_FOLDER.search(path)
    )


@dataclass(frozen=True, slots=True)
class EarlierResultPaths:
    """The files and whole folders of an upload that earlier runs have written. Only a client knows them."""

    tops: frozenset[str] = frozenset()

    @classmethod
    def collect(cls, sent: Collection[str], results: Set[str]) -> Self:
        """Return the fewest paths that have those `sent` paths which are `results`, and none of the others."""
        folders = {above for path in sent for above in iter_path_prefixes(path) if above != path}
        leaves = {path for path in sent if path not in folders}
        own = {above for path in leaves - results for above in iter_path_prefixes(path)}
        tops = (next(top for top in iter_path_prefixes(path) if top not in own) for path in leaves & results)
        return cls(frozenset(filter(None, tops)))

    @classmethod
    def parse(cls, metadata: Mapping[str, str]) -> Self:
        """Return those that the metadata of a job names."""
        words = metadata.get(EARLIER_RESULTS, "").split()
        return cls(frozenset(unquote(word, errors="surrogateescape") for word in words))

    def build_metadata(self) -> dict[str, str]:
        """Return the metadata that names them. If they are too many, it lacks those that look least like code."""

        def rank(path: str) -> tuple[bool, str]:
            name = path.rpartition("/")[2]
            return "." in name and not is_code_entry(BundleEntry(os.fsencode(path), FILE)), path

        words = [quote(path, errors="surrogateescape") for path in sorted(self.tops, key=rank)]
        count = sum(end <= EARLIER_RESULTS_MAX_CHARS for end in accumulate(len(word) + 1 for word in words))
        return {EARLIER_RESULTS: " ".join(words[:count])} if count else {}

    def __contains__(self, path: bytes) -> bool:
        return bool(self.tops) and not self.tops.isdisjoint(iter_path_prefixes(decode_file_name(path)))
