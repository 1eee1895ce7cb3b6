"""Keeps the key and the UDP port of each router, because the configuration of a client cannot follow a change."""

import base64
import hashlib
import json
import os
import random
import re
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from workers.executors.base import Cause, ExecutorError

PORTS_VARIABLE: Final = "DMS_ROUTER_PORTS"
# The ports that instances get by default begin above these.
PORTS_DEFAULT: Final = "15000-15999"
PORT_MIN, PORT_MAX = 1024, 65535


def read_router_port_range() -> range:
    """Return the UDP ports that the owner leaves to routers. ValueError says what is wrong with the variable."""
    text = os.environ.get(PORTS_VARIABLE, "").strip() or PORTS_DEFAULT
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not PORT_MIN <= first <= last <= PORT_MAX:
        raise ValueError(
            f"{PORTS_VARIABLE} is {text[:40]!r}; give ports from {PORT_MIN} to {PORT_MAX}, such as {PORTS_DEFAULT}"
        )
    return range(first, last + 1)


@dataclass(frozen=True)
class RouterIdentity:
    """A router as the other members know it."""

    deployment_id: str
    port: int
    private_key: str = field(repr=False)

    @property
    def public_key(self) -> str:
        """The key as WireGuard writes it."""
        private = X25519PrivateKey.from_private_bytes(base64.b64decode(self.private_key))
        return base64.b64encode(private.public_key().public_bytes_raw()).decode()


class RouterIdentityStore:
    """The identities of a node's routers, each in a file that only the site's user can read."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def load_or_generate(self, deployment_id: str) -> RouterIdentity:
        """Return the stored identity of the deployment's router, or a new one without a port."""
        identity = _read(self._file(deployment_id))
        if identity is None:
            private_key = base64.b64encode(X25519PrivateKey.generate().private_bytes_raw()).decode()
            identity = RouterIdentity(deployment_id, 0, private_key)
        return identity

    def list_candidate_ports(self, identity: RouterIdentity) -> list[int]:
        """Return the ports to try for a router: its own one first, and none of another router."""
        allowed = read_router_port_range()
        free = list(set(allowed) - {stored.port for stored in self.all()})
        random.shuffle(free)
        return [identity.port, *free] if identity.port in allowed else free

    def save(self, identity: RouterIdentity) -> None:
        """Store an identity."""
        file = self._file(identity.deployment_id)
        try:
            self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            temporary = file.with_suffix(".new")
            temporary.touch(mode=0o600)
            temporary.write_text(json.dumps(asdict(identity)))
            temporary.replace(file)
        except OSError as error:
            detail = f"the machine could not store the key of a router: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error

    def drop(self, deployment_id: str) -> None:
        """Delete the key of the deployment's router."""
        for suffix in (".json", ".new"):
            self._file(deployment_id).with_suffix(suffix).unlink(missing_ok=True)

    def all(self) -> list[RouterIdentity]:
        """Return the stored identities."""
        return [identity for file in self._folder.glob("*.json") if (identity := _read(file))]

    def _file(self, deployment_id: str) -> Path:
        return self._folder / f"{hashlib.sha256(deployment_id.encode()).hexdigest()[:20]}.json"


def _read(file: Path) -> RouterIdentity | None:
    """Return the identity in a file; None if it is missing or damaged."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        identity = RouterIdentity(**json.loads(file.read_text()))
        return identity if identity.public_key else None
    return None
