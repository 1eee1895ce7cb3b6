"""The files in which all processes of a node find the egress of each deployment, and what the table holds now."""

import json
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from ipaddress import IPv4Network
from pathlib import Path

from node.firewall.rules.egress import Egress, FirewallOpening, Reach
from workers.executors.base import Cause, ExecutorError


@dataclass(frozen=True, slots=True)
class EgressPolicy:
    """The egress of a deployment. One that is `spared` began before the firewall existed, and goes on without it."""

    egress: Egress
    spared: bool = False

    @property
    def effective_egress(self) -> Egress:
        """The egress that the table gives it."""
        return Egress() if self.spared or not self.egress.guarded else self.egress


@dataclass(frozen=True, slots=True)
class LoadedTable:
    """The table that a `shift` of the watchdog keeps: a digest of its rules, and one of each network by its name."""

    shift: str = ""
    digest: str = ""
    networks: Mapping[str, str] = field(default_factory=dict)


class FirewallStore:
    """The firewall's files in `folder`. A damaged file counts as missing."""

    def __init__(self, folder: Path) -> None:
        self._orders = folder / "deployments"
        self._loaded = folder / "loaded.json"

    def find_policy(self, deployment_id: str) -> EgressPolicy | None:
        """Return the order of a deployment."""
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            stored = json.loads((self._orders / deployment_id).read_text())
            openings = (
                FirewallOpening(IPv4Network(opening["addresses"]), opening["port"], opening["protocol"])
                for opening in stored["egress"]["openings"]
            )
            return EgressPolicy(Egress(Reach(stored["egress"]["reach"]), tuple(openings)), stored["spared"])
        return None

    def save_policy(self, deployment_id: str, policy: EgressPolicy) -> None:
        """Store the order of a deployment."""
        self._write(self._orders / deployment_id, asdict(policy))

    def delete_policy(self, deployment_id: str) -> None:
        """Forget the order of a deployment."""
        (self._orders / deployment_id).unlink(missing_ok=True)

    def list_deployments(self) -> list[str]:
        """Return the deployments that have an order."""
        return [file.name for file in self._orders.glob("*")]

    def read_table_state(self) -> LoadedTable | None:
        """Return what the table holds; None if the node has none."""
        try:
            return LoadedTable(**json.loads(self._loaded.read_text()))
        except FileNotFoundError:
            return None
        except ValueError, TypeError:
            return LoadedTable()

    def record_table_state(self, loaded: LoadedTable | None) -> None:
        """Store what the table holds."""
        if loaded is None:
            self._loaded.unlink(missing_ok=True)
        else:
            self._write(self._loaded, asdict(loaded))

    def mark_table_unknown(self) -> None:
        """Say that there may be a table with unknown rules. This needs no room on the disk."""
        self._loaded.parent.mkdir(parents=True, exist_ok=True)
        self._loaded.write_bytes(b"")

    def _write(self, file: Path, document: Mapping[str, object]) -> None:
        temporary = self._loaded.with_name(f"{uuid.uuid4().hex}.new")
        try:
            file.parent.mkdir(parents=True, exist_ok=True)
            temporary.write_text(json.dumps(document, default=str))
            temporary.replace(file)
        except OSError as error:
            with suppress(OSError):
                temporary.unlink()
            detail = f"the machine could not store a file of its firewall: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error
