"""Turns the events of a pull into one percentage, and its failure into a named cause."""

import re
from collections.abc import Sequence

from docker.utils import parse_repository_tag

from capabilities.rules.product import DMS
from node.machines.rules.quantities import format_mebibytes
from workers.docker.engine import FULL_HINT
from workers.docker.rules.documents import EngineEvent
from workers.executors.base import Cause, EngineFaultError, ExecutorError

DOWNLOAD_FRACTION = 0.8  # the fraction of the download in a layer's progress; the rest is unpacking
DONE = {
    "Already exists": 1.0,
    "Pull complete": 1.0,
    "Download complete": DOWNLOAD_FRACTION,
    "Verifying Checksum": DOWNLOAD_FRACTION,
}

OTHER_MACHINES = ("no matching manifest", "no image found in ")  # Docker's words, and Podman's
FULL = "no space left on device"
# The kinds of a failure: codes of the registry protocol, errors of the network, and what engines make of them. Only
# whole words count, and only outside the names in the message.
_MISSING = re.compile(
    r"\b(manifest unknown|name unknown|repository name not known|not found|invalid (reference|tag) format)\b"
)
_UNAUTHORIZED = re.compile(
    r"\b(unauthorized|authentication required|no basic auth credentials|(access|is) denied|authorization failed"
    r"|incorrect username or password|40[13] (unauthorized|forbidden)|status:? 40[13])\b|^denied$"
)
_UNREACHABLE = re.compile(
    r"\b(connection re(fused|set)|no such host|timeout|deadline exceeded|eof|no route to host"
    r"|network is unreachable|temporary failure in name resolution|server gave http response to https client"
    r"|x509|tls|broken pipe)\b|^5\d\d\b"
)
_RATE_LIMITED = re.compile(r"\b(toomanyrequests|429 too many requests)\b")
_KINDS = (
    (Cause.IMAGE_MISSING, _MISSING),
    (Cause.IMAGE_UNAUTHORIZED, _UNAUTHORIZED),
    (Cause.REGISTRY_UNREACHABLE, _UNREACHABLE),
)
# For engines that name the kind by the status of their answer.
_STATUS = {
    400: Cause.IMAGE_MISSING,
    401: Cause.IMAGE_UNAUTHORIZED,
    403: Cause.IMAGE_UNAUTHORIZED,
    404: Cause.IMAGE_MISSING,
} | dict.fromkeys((502, 503, 504), Cause.REGISTRY_UNREACHABLE)


class PullProgress:
    """Turns the events of one pull into a percentage that never falls, and into amounts that change with each advance.

    `retrying` is true while the engine waits before it tries a layer again.
    """

    def __init__(self) -> None:
        self._layers: dict[str, float] = {}
        self._percent = 0
        self._sizes: dict[str, int] = {}
        self._downloaded_bytes: dict[str, int] = {}
        self._unpacking = ""
        self._queued: set[str] = set()
        self.last = ""
        self.retrying = False

    @property
    def min_bytes(self) -> int:
        """The compressed size of the layers that the engine has begun to download, so the image is larger."""
        return sum(self._sizes.values())

    @property
    def downloaded_bytes(self) -> int:
        """The bytes that have arrived. The count falls when the engine begins a layer again."""
        return sum(self._downloaded_bytes.values())

    @property
    def is_queued(self) -> bool:
        """Whether all layers that it lacks wait for their turn. The engine downloads only a few at a time."""
        lacking = {layer for layer, fraction in self._layers.items() if fraction < DOWNLOAD_FRACTION}
        return bool(lacking) and lacking <= self._queued

    def describe(self) -> str:
        """Return the progress for people. A percent of a large image can take longer than a deadline."""
        downloaded = f"{format_mebibytes(self.downloaded_bytes)} downloaded" if self.downloaded_bytes else ""
        return ", ".join(filter(None, (f"image {self._percent} %", downloaded, self._unpacking)))

    def feed(self, event: EngineEvent) -> int | None:
        """Take an event; return the new percentage when it has risen, else None."""
        layer, status = str(event.get("id") or ""), str(event.get("status") or "")
        detail = event.get("progressDetail") or {}
        self.last = f"{layer}: {status}" if layer else status
        if status.startswith("Retrying in"):
            self.retrying = True
        elif status == "Downloading" or status in DONE:
            self.retrying = False
        if status == "Pulling fs layer":
            self._layers.setdefault(layer, 0.0)
        if layer not in self._layers and status not in DONE:
            return None
        current, total = float(detail.get("current") or 0), float(detail.get("total") or 0)
        self._queued.discard(layer)
        if status == "Waiting":
            self._queued.add(layer)
        if status == "Downloading":
            self._sizes[layer], self._downloaded_bytes[layer] = int(total), int(current)
        elif status == "Extracting" and current:
            # With containerd's store, the engine counts seconds and has no total.
            self._unpacking = (
                f"unpacking {format_mebibytes(int(current))}" if total else f"unpacking for {current:g} s"
            )
        elif status in DONE:
            self._downloaded_bytes[layer] = self._sizes.get(layer, 0)
            self._unpacking = "" if status == "Pull complete" else self._unpacking
        fraction = DONE.get(status, 0.0)
        if total > 0 and status == "Downloading":
            fraction = DOWNLOAD_FRACTION * min(current / total, 1.0)
        elif total > 0 and status == "Extracting":
            fraction = DOWNLOAD_FRACTION + (1 - DOWNLOAD_FRACTION) * min(current / total, 1.0)
        self._layers[layer] = max(self._layers.get(layer, 0.0), fraction)
        percent = int(100 * sum(self._layers.values()) / len(self._layers))
        if percent <= self._percent:
            return None
        self._percent = percent
        return percent


def build_pull_error(image: str, text: str, login_problem: str = "", status: int = 0) -> ExecutorError:
    """Return the error for a pull that failed with the engine's message `text` and the status of its answer.

    `login_problem` says why the operator's login could not be read and was therefore not sent.
    """
    parts = [part.strip().casefold() for part in _strip_names(image, text).split(": ")]
    if any(phrase in part for part in parts for phrase in OTHER_MACHINES):
        return ExecutorError(Cause.IMAGE_MISSING, f"image {image} is not made for this machine: {text}")
    if FULL in parts[-1]:
        detail = f"image {image} could not be pulled: {text}; {FULL_HINT}"
        return ExecutorError(Cause.START_FAILED, detail)
    if status == 429 or any(map(_RATE_LIMITED.search, parts)):
        detail = (
            f"the registry of {image} limits the rate of pulls: {text}; try later, "
            f"or raise the limit with a login: {DMS} secrets registry login HOST keeps one for your deployments"
        )
        return ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
    kind = _classify_error(parts) or _STATUS.get(status)
    if kind is Cause.IMAGE_MISSING:
        return ExecutorError(kind, f"image {image} does not exist: {text}")
    if kind is Cause.IMAGE_UNAUTHORIZED:
        hint = (
            f"it does not exist or needs a login: {DMS} secrets registry login HOST keeps one for your deployments; "
            "otherwise set registry_login, or let this machine's operator use docker login"
        )
        if login_problem:
            hint = f"{hint}; the operator's login cannot be read: {login_problem}"
        return ExecutorError(kind, f"the registry refuses image {image}: {text}; {hint}")
    if kind is Cause.REGISTRY_UNREACHABLE:
        return ExecutorError(kind, f"the registry of {image} cannot be reached: {text}", transient=True)
    return EngineFaultError(Cause.START_FAILED, f"image {image} could not be pulled: {text}")


def _classify_error(parts: Sequence[str]) -> Cause | None:
    """Return the kind of a chain of errors. The last ones are the causes of those before."""
    for part in reversed(parts):
        for cause, pattern in _KINDS:
            if pattern.search(part):
                return cause
    return None


def _strip_names(image: str, text: str) -> str:
    """Return the message without quoted texts, addresses, and the names of the image: they may contain any word."""
    repository, tag = parse_repository_tag(image)
    path, tag = re.escape(repository.rpartition("/")[2]), re.escape(tag or "latest")
    text = re.sub(r'"[^"]*"', " ", text)
    text = re.sub(rf"\S*/{path}(?![\w.-])(:{tag}|[^\s:])*", " ", text)
    text = re.sub(rf"(?<![\w.-]){path}:{tag}(?![\w.-])|(?<=for ){path}(?![\w.-])", " ", text)
    return re.sub(r"https?://\S*[^\s:]|\S+:\d+(?![\w.-])", " ", text)
