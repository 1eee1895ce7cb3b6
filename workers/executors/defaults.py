"""Common parts of executors: calls that follow from other calls, and the answers of executors without an engine.

To add an executor:

* Subclass `BaseExecutor`. Set its `name`, of at most 16 small letters, digits and hyphens, and its `abilities`. The
  constructor gets `node_did` and `home`.
* Implement `check_availability`, `start`, `inspect`, `list_executions`, `watch`, `stop`, `kill` and `remove`, and the
  methods that its abilities need. `workers.executors.base` describes them. Without abilities, it gets no addresses,
  connections, files or results, and the fields of its `execution` are not checked.
* Name the class in the entry points `dmsweb.executors`, install the package on every machine of the site, and restart
  them. If the package is faulty, the log says so, and the site runs without it. A built-in executor goes into
  `BUILT_IN_EXECUTORS` and `workers.executors.registry` instead.

An executor must follow these rules:

* Starting an execution that already exists adopts it, and every execution that ends reports a `Cause`.
* `prepare` refuses only workloads that certainly cannot start, and `start` works without a previous `prepare`.
* Each process of a site creates its own instance, so the state of executions belongs in files or in an engine.
* It confines the workload and opens the public `ports` of the request itself. The site connects to the `priv_addr` of
  an execution over a local bridge, or through `open_tunnel` if `has_remote_bridges` returns True.

Other code asks for an ability, and never compares the name of an executor. Executors from packages have these limits:

* The client package, the JSON Schema for editors and `run --executor` do not know them. Deploy with the server's `dms`,
  the dashboard or the REST API.
* With `accepts_connections` but without `is_behind_firewall`, a node declines ensembles with `egress`, and work that
  its firewall would have to guard.
"""

import os
import socket
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from deployments.ensemble.workload.hooks import LifecycleHook
from deployments.formats.entries import BundleEntry
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece, iter_raw_log_text
from deployments.networks.rules.names import NameLayout
from deployments.secrets.rules.masking import SecretMasks
from deployments.worker_interfaces import ExecCommand, Terminal
from node.firewall.rules.policy import Egress
from workers.executors import commands
from workers.executors.base import (
    Cause,
    ExecutionStats,
    Executor,
    ExecutorError,
    ExternalContainer,
    NetworkMembership,
    StrayPaths,
)
from workers.executors.order import ExecutionRequest, UnnamedVolumeFactory

if TYPE_CHECKING:
    from deployments.networks.rules.wire import Report


class BaseExecutor(Executor):
    """Implements the calls of the port that most executors answer in the same way."""

    def prepare(self, request: ExecutionRequest) -> None:
        """Do nothing, because a start needs nothing."""

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        """Return nothing, because the executions are not measured."""
        return {}

    def measure_disk_usage(self, execution_id: str) -> int:
        """Return 0, because the executions have no disk of their own."""
        return 0

    def read_log_pieces(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool] = lambda: False
    ) -> Iterator[list[LogPiece]]:
        """Yield nothing, because the executions have no log."""
        return iter(())

    def keep_log_live(self, execution_id: str, covers: SecretMasks) -> None:
        """Do nothing, because the log does not depend on this process."""

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Raise ExecutorError, because no command runs inside the executions."""
        raise ExecutorError(Cause.START_FAILED, f"the executor {self.name} has no terminals")

    def kill_terminal(self, execution_id: str, handle: str) -> None:
        """Do nothing, because there are no terminals."""

    def rescue_volumes(
        self, execution_id: str, unnamed: UnnamedVolumeFactory, alive: Callable[[], None]
    ) -> None:
        """Do nothing, because the executions have no volumes but those of the node."""

    def remember_cause(self, execution_id: str, cause: Cause, detail: str) -> bool:
        """Store nothing, because the executions write nothing that they could save."""
        return False

    def run_pre_stop_hooks(
        self,
        execution_id: str,
        hooks: Sequence[LifecycleHook],
        *,
        within_s: float,
        covers: SecretMasks,
        cancelled: Callable[[], bool],
    ) -> str:
        """Do nothing, because the executions have no hooks."""
        return ""

    def describe_overlap_obstacle(self, request: ExecutionRequest) -> str:
        """Return nothing, because the executions share nothing."""
        return ""

    def apply_layout(self, deployment_id: str, layout: NameLayout) -> None:
        """Do nothing, because the executions have no network."""

    def join_network(self, membership: NetworkMembership) -> Report:
        """Refuse, because the executions have no network."""
        raise ExecutorError(Cause.START_FAILED, f"the executor {self.name} has no network")

    def leave_network(self, deployment_id: str) -> None:
        """Do nothing, because the executions have no network."""

    def list_joined_deployments(self) -> list[str]:
        """Return nothing, because the executions have no network."""
        return []

    def drain(self, execution_id: str, within_s: float, quiet_s: float, alive: Callable[[], None]) -> None:
        """Do nothing, because the executions have no connections."""

    def find_listening_ports(self, execution_id: str) -> frozenset[str] | None:
        """Return None, because the executions have no ports."""
        return None

    def has_remote_bridges(self) -> bool:
        """Return False, because the executions have no bridges."""
        return False

    def open_tunnel(self, execution_id: str, address: str, port: int, timeout_s: float) -> socket.socket:
        """Raise ExecutorError, because the executions have no ports."""
        raise ExecutorError(Cause.START_FAILED, f"not asked: the executor {self.name} has no network")

    def dial(self, execution_id: str, host: str, port: int, timeout_s: float) -> socket.socket:
        """Raise the same."""
        return self.open_tunnel(execution_id, host, port, timeout_s)

    def list_deployments(self, node_did: str) -> list[str]:
        """Return nothing, because the executions share nothing."""
        return []

    def set_egress(self, deployment_id: str, egress: Egress) -> None:
        """Do nothing, because the executions have no network."""

    def prepare_deployment(self, deployment_id: str) -> None:
        """Do nothing, because the executions share nothing."""

    def keep_spare_network(self, *, wanted: bool) -> None:
        """Do nothing, because the executions share nothing."""

    def remove_deployment(self, deployment_id: str, kept: Sequence[str] = ()) -> None:
        """Do nothing, because the executions share nothing."""

    def find_fullest_folder(self, execution_id: str) -> str:
        """Return nothing, because the own disk of an execution is one folder."""
        return ""

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Raise ExecutorError, because the executions have no files."""
        raise ExecutorError(Cause.GONE, f"the executor {self.name} has no files")

    def open_changes(
        self, execution_id: str, folder: str, is_skipped: Callable[[bytes], bool]
    ) -> tuple[str, Generator[bytes], Collection[str]]:
        """Return the whole folder, because only its content shows what has changed."""
        return *self.open_archive(execution_id, folder), ()

    def find_stray_paths(self, execution_id: str, given: Collection[str]) -> StrayPaths:
        """Return nothing, because the executions run no scripts."""
        return StrayPaths()

    def list_unchanged_files(self, execution_id: str, folder: str) -> Mapping[str, os.stat_result]:
        """Return nothing, because only its content shows whether a file has changed."""
        return {}

    def remember_results(self, execution_id: str, files: Mapping[str, BundleEntry], read_at_ns: int) -> None:
        """Do nothing, because no execution gets the files of another."""

    def list_external_containers(self, node_did: str) -> list[ExternalContainer]:
        """Return nothing, because there is no engine."""
        return []

    def read_logs(
        self,
        execution_id: str,
        *,
        stream: str,
        tail: int | None = None,
        follow: bool = False,
        stopped: Callable[[], bool] = lambda: False,
    ) -> Iterator[bytes]:
        """Yield chunks of stdout, stderr or both; with `follow` until the execution ends or `stopped()` is true."""
        return iter_raw_log_text(
            self.read_log_pieces(execution_id, LogQuery(stream=stream, tail=tail, follow=follow), stopped)
        )

    def run_inside(
        self,
        execution_id: str,
        argv: Sequence[str],
        *,
        timeout_s: float,
        max_bytes: int,
        user: str | None = None,
    ) -> tuple[int, bytes]:
        """Run a command through `open_terminal`, without a TTY and without input."""
        terminal = self.open_terminal(execution_id, ExecCommand(argv=tuple(argv), user=user or ""))
        return commands.wait_for_command(terminal, timeout_s=timeout_s, max_bytes=max_bytes)
