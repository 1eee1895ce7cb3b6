"""The members in which two documents differ, with values that may be shown."""

import json
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from capabilities.audit.rules import CREDENTIALS
from capabilities.rules.sequences import count_common_prefix
from capabilities.rules.variables import parse_variables
from deployments.ensemble.secrets import LOGIN, REFERENCE_FIELD, VARIABLES
from deployments.ensemble.text.placeholders import SECRET
from deployments.ensemble.workload.files import FILES, MODIFIED
from node.logger.rules.lines import HIDDEN
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_time_span

Path = tuple[str, ...]
VALUE_MAX: Final = 200
# The member that tells the items of a list apart.
_KEYED: Final = {FILES: "path", "volume": "mount_destination", "secrets": "id"}
_UNSHOWN: Final = frozenset({MODIFIED, "formerly", "stands_for"})
# The contents of files, scripts and keys.
_CONTENTS: Final = frozenset({"content", "base64", "dockerfile_inline", "scripts", "keys"})
# People write passwords into variables and arguments, and a difference ends up in the logs of pipelines.
_PRIVATE: Final = re.compile(r"pass|pwd|secret|token|key|credential|auth|salt|private", re.IGNORECASE)
_PRIVATE_OPTION: Final = re.compile(rf"(?:{_PRIVATE.pattern})[\w-]{{0,40}}['\"]?[=: ]", re.IGNORECASE)
_TIMES: Final = re.compile(
    r"max_runtime|sleep_after|drain_period|autoscale\.shrink_after|backup\.timeout|"
    r"(?:healthcheck|restart|update|rollback)\.(?!max$|port$|retries$|par|max_f).*"
)
_LABELS: Final = tuple(
    (re.compile(path), words)
    for path, words in {
        "image": "Image",
        "cmd": "Command",
        rf"(?:environment|{VARIABLES})\.(.+)": r"Variable \1",
        r"resources\.cpu\.cores": "Cores",
        r"resources\.ram\.size": "Memory",
        r"resources\.disk\.size": "Disk",
        "ports": "Public ports",
        "expose": "Port to open",
        "peer": "Machine",
        r"volume\.(.+)\.src": r"Volume at \1",
    }.items()
)


@dataclass(frozen=True, slots=True)
class Member:
    """A field that differs. `before` is None if it comes, and `after` if it goes."""

    path: str
    before: str | None = None
    after: str | None = None

    @property
    def label(self) -> str:
        """The word of the form for it; empty if no form has it."""
        return next(
            (match.expand(template) for path, template in _LABELS if (match := path.fullmatch(self.path))), ""
        )


def diff_fields(
    before: Mapping[str, Any], after: Mapping[str, Any], *, values: bool = True
) -> tuple[Member, ...]:
    """Return the members that differ. Without `values`, all of them are hidden."""
    old, new = dict(_iter_leaves(before, ())), dict(_iter_leaves(after, ()))

    def format_leaf(path: Path, leaves: Mapping[Path, Any]) -> str | None:
        if path not in leaves:
            return None
        return _format_value(path, leaves[path]) if values else HIDDEN

    differing = (path for path in old | new if old.get(path) != new.get(path))
    return tuple(
        Member(".".join(path), *_cut_excerpts(format_leaf(path, old), format_leaf(path, new)))
        for path in differing
    )


def _cut_excerpts(*texts: str | None) -> Iterator[str | None]:
    """Yield the texts, each cut to a length that people read. The first word that differs stays in view."""
    same = count_common_prefix(*(text or "" for text in texts))
    is_long = any(len(text or "") > VALUE_MAX for text in texts) and same > VALUE_MAX // 2
    start = same - VALUE_MAX // 4 if is_long and len(set(texts)) > 1 else 0
    for text in texts:
        if text is not None:
            text = (
                "..." * bool(start)
                + text[start : start + VALUE_MAX]
                + "..." * (len(text) > start + VALUE_MAX)
            )
        yield text


def _iter_leaves(value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    if isinstance(value, list | tuple) and path:
        value = _index_by_key(path[-1], value) or list(value)
    if not isinstance(value, Mapping):
        if value not in (None, []):
            yield path, value
        return
    for key, item in value.items():
        if not (key in _UNSHOWN and path[:1] and path[0] in _KEYED):
            yield from _iter_leaves(item, (*path, str(key)))


def _index_by_key(name: str, items: list[Any] | tuple[Any, ...]) -> dict[str, Any]:
    """Return a list whose items have names as a map, so that one changed item is one difference."""
    if name in ("environment", VARIABLES):
        return parse_variables(map(str, items))
    if (key := _KEYED.get(name)) and all(isinstance(item, Mapping) and key in item for item in items):
        return {item[key]: {name: value for name, value in item.items() if name != key} for item in items}
    return {}


def _format_value(path: Path, value: Any) -> str:
    only_name = path[0] == VARIABLES and SECRET.fullmatch(str(value))
    names_a_secret = only_name or (path[-1] == REFERENCE_FIELD and path[0] in (FILES, LOGIN, "build"))
    if not _CONTENTS.isdisjoint((path[0], path[-1])) or (_PRIVATE.search(path[-1]) and not names_a_secret):
        return HIDDEN
    if isinstance(value, int) and path[-1] in ("size", "shm_size"):
        return format_byte_size(value)
    if isinstance(value, int) and _TIMES.fullmatch(".".join(path)):
        return format_time_span(value / 1e9)
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        value = (
            shlex.join(value) if path[-1] in ("cmd", "entrypoint", "exec", "command") else ", ".join(value)
        )
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    if not names_a_secret and _PRIVATE_OPTION.search(text):
        return HIDDEN
    return CREDENTIALS.sub(rf"\1:{HIDDEN}@", text).replace("\n", "\\n")
