"""The registry of behaviors: each is declared once, with its path, request, response and handler.

This one declaration yields the behavior's capability (the path), its REST endpoint, its OpenAPI entry, its CLI
sub-command, its sentence in the audit log, its level in a share and its documentation.

    @behavior("/dms/node/onboarding/status", request=Empty, response=OnboardStatusResponse)
    def onboarding_status(call: Call, request: Empty) -> OnboardStatusResponse:
        \"\"\"Return whether this machine is onboarded.\"\"\"
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from node.actors.rules.headers import IdempotencyKey
from node.actors.rules.message import Message
from node.actors.rules.phrases import Phrase

if TYPE_CHECKING:
    from capabilities.models import Identity
    from node.actors.impact import Impact
    from node.models import Node

ENSEMBLE = "/dms/ensemble/"
ENSEMBLE_ID_MAX = 64


@dataclass(frozen=True, slots=True)
class Call:
    """One invocation: the invoker, the node, the time, and the `source` (`web`, `rest`, `cli`, `admin` or `peer`).

    `path`: the path of the behavior. `no_reply`: the invoker wants no reply. `impact` collects warnings about the work
    that the call affects, if the invoker can be shown any.
    """

    invoker: Identity
    node: Node
    now: datetime
    source: str = "rest"
    remote_addr: str = ""
    request_id: str = ""
    expires_at: datetime | None = None
    is_root: bool = False
    path: str = ""
    no_reply: bool = False
    impact: Impact | None = None
    idempotency_key: IdempotencyKey | None = None

    @property
    def ensemble_id(self) -> str:
        """The ensemble that `path` names: `/dms/ensemble/<id>/...`; empty for other paths."""
        if not self.path.startswith(ENSEMBLE):
            return ""
        return self.path.removeprefix(ENSEMBLE).partition("/")[0]


@dataclass(frozen=True, slots=True)
class Behavior:
    """One entry of the registry.

    `changes`: the audit log also records allowed invocations. `public`: everybody may invoke the behavior, and the
    limiter bounds how often. `topic`: the broadcast topic on which it listens. `max_ahead_s`: how far ahead an
    envelope may expire; None: the general limit. `audit`: what the audit log says of a call. `share`: the lowest
    level at which somebody with whom a deployment is shared may call it; without one it is for the owner.
    `repeatable`: a second run does no harm, so a request with an Idempotency-Key runs again after a crash.
    `outlasts_agreement`: every site that is or was a peer may invoke it without a token, so the handler must check
    that the request concerns that site's own work. `is_audited_later`: says of a request that the work which it
    begins writes its own entry, so the allowed invocation needs none. `granted_with`: the capability that the sender of
    an envelope needs, if that is not the behavior's own path.

    A path with `{id}` declares the behavior for every ensemble, with a capability for each. `template` is then this
    declared path, and `path` has the id.
    """

    path: str
    request: type[Message]
    response: type[Message]
    handler: Callable[[Call, Any], Message]
    changes: bool = False
    topic: str = ""
    max_ahead_s: float | None = None
    audit: Phrase = ""
    share: str = ""
    repeatable: bool = False
    outlasts_agreement: bool = False
    is_audited_later: Callable[[Any], bool] | None = None
    granted_with: str = ""
    template: str = ""

    @property
    def declared_path(self) -> str:
        """The path as declared: with `{id}` where `path` has the id of an ensemble."""
        return self.template or self.path

    @property
    def doc(self) -> str:
        """The first paragraph of the handler's docstring, on one line."""
        docstring = (self.handler.__doc__ or "").strip()
        first_paragraph = docstring.split("\n\n")[0]
        return " ".join(first_paragraph.split())

    @property
    def public(self) -> bool:
        """Whether everybody who may talk to the node may call it."""
        return self.path.startswith(("/public/", "/broadcast/"))


@dataclass
class Registry:
    """All behaviors by exact path; paths are unique."""

    entries: dict[str, Behavior] = field(default_factory=dict)

    def add(self, entry: Behavior) -> None:
        """Add `entry`. Raise ValueError when its path is taken or its handler has no docstring."""
        if entry.path in self.entries:
            raise ValueError(f"behavior {entry.path} is declared twice")
        if not entry.doc:
            raise ValueError(f"behavior {entry.path}: its handler has no docstring")
        self.entries[entry.path] = entry

    def get(self, path: str) -> Behavior | None:
        """Return the behavior of this path; for the path of an ensemble, the one that was declared with `{id}`."""
        entry = self.entries.get(path)
        if entry is None and path.startswith(ENSEMBLE):
            ensemble, slash, rest = path.removeprefix(ENSEMBLE).partition("/")
            declared = self.entries.get(f"{ENSEMBLE}{{id}}{slash}{rest}")
            if declared is not None and ensemble.isalnum() and len(ensemble) <= ENSEMBLE_ID_MAX:
                entry = replace(declared, path=path, template=declared.path)
        return entry

    def __iter__(self) -> Iterator[Behavior]:
        return iter(sorted(self.entries.values(), key=lambda entry: entry.path))


REGISTRY = Registry()


def behavior[Request: Message, Response: Message](
    path: str,
    *,
    request: type[Request],
    response: type[Response],
    changes: bool = False,
    topic: str = "",
    max_ahead_s: float | None = None,
    audit: Phrase = "",
    share: str = "",
    repeatable: bool = False,
    outlasts_agreement: bool = False,
    is_audited_later: Callable[[Request], bool] | None = None,
    granted_with: str = "",
) -> Callable[[Callable[[Call, Request], Response]], Callable[[Call, Request], Response]]:
    """Declare the decorated function as the handler of `path`."""

    def declare(handler: Callable[[Call, Request], Response]) -> Callable[[Call, Request], Response]:
        REGISTRY.add(
            Behavior(
                path=path,
                request=request,
                response=response,
                handler=handler,
                changes=changes,
                topic=topic,
                max_ahead_s=max_ahead_s,
                audit=audit,
                share=share,
                repeatable=repeatable,
                outlasts_agreement=outlasts_agreement,
                is_audited_later=is_audited_later,
                granted_with=granted_with,
            )
        )
        return handler

    return declare


def load_behaviors(package: str) -> None:
    """Import each module of a package whose name ends in `behaviors`, or that lies in a package of that name.

    The import registers the behaviors, so a new module needs no other entry.
    """
    folder = Path(import_module(package).__path__[0])
    for file in sorted((*folder.rglob("*behaviors.py"), *folder.rglob("behaviors/[!_]*.py"))):
        import_module(".".join((package, *file.relative_to(folder).with_suffix("").parts)))
