"""The logging settings as a row, and the thread with which every process notices a change."""

import logging
import threading
from collections.abc import Mapping

from django.db import Error as DatabaseFault
from django.db import close_old_connections, transaction

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.rules.refusal import Refusal
from node.logger.rules.lines import LogOrigin
from node.logger.rules.sender import SENDER
from node.logger.rules.settings import LEVELS, LoggerConfig
from node.logger.rules.spans import TRACES
from node.machines.services.hardware import record_node_event
from node.models import LoggerSettings, Node
from node.selectors import local_node
from node.statements import LoggerConfigured
from node.workers.rules import is_on_worker_node

logger = logging.getLogger(__name__)
_started = threading.Lock()


def load_logger_config(node: Node) -> tuple[LoggerConfig, int]:
    """Return the node's logging settings and their version. Version 0: none are stored, so the environment sets the
    level."""
    row = LoggerSettings.objects.filter(node=node).first()
    if row is None:
        return LoggerConfig(level=logging.getLevelName(logging.getLogger().level).lower()), 0
    if row.sealed_api_key and is_on_worker_node():
        # The API key is encrypted under the site's key, which a worker node does not have. So that node uses the
        # level and sends no lines.
        return LoggerConfig(row.level, row.interval_s), row.version
    key = custody.unseal_secret(bytes(row.sealed_api_key)).decode() if row.sealed_api_key else ""
    return (
        LoggerConfig(
            row.level, row.interval_s, row.url, row.elastic_enabled, row.apm_url, key, row.apm_lines_only
        ),
        row.version,
    )


def update_logger_config(node: Node, changes: Mapping[str, object], *, actor: str) -> LoggerConfig:
    """Change all settings or none: in this process at once, in others within seconds. Raise Refusal with every
    fault."""
    with transaction.atomic():
        # The node's row is the lock: of two changes at once, the second waits for the first.
        Node.objects.select_for_update(of=("self",), no_key=True).get(pk=node.pk)
        before, version = load_logger_config(node)
        new = before.with_changes(changes)
        LoggerSettings.objects.update_or_create(
            node=node,
            defaults={
                "level": new.level,
                "interval_s": new.interval_s,
                "url": new.url,
                "elastic_enabled": new.elastic_enabled,
                "apm_url": new.apm_url,
                "apm_lines_only": new.apm_lines_only,
                "sealed_api_key": custody.seal_secret(new.api_key.encode()) if new.api_key else None,
                "version": version + 1,
            },
        )
        event = LoggerConfigured(new.level, log_target=new.target, trace_target=new.traces)
        record_node_event(node, "logger", event, actor=actor)
    if LogOrigin.node in {"", node.identity.did}:
        apply_logger_config(new)
    return new


def apply_logger_config(config: LoggerConfig) -> None:
    """Make this process log as `config` says."""
    logging.getLogger().setLevel(LEVELS[config.level])
    SENDER.configure(config)
    TRACES.configure(config)


class SettingsWatch(threading.Thread):
    """Reads the row every `logger_look_s` and applies it when it has changed."""

    def __init__(self) -> None:
        super().__init__(name="logger-settings", daemon=True)
        self.seen = 0
        self._node: Node | None = None
        self.stop = threading.Event()

    def run(self) -> None:
        while True:
            self.poll_once()
            close_old_connections()
            if self.stop.wait(NUMBERS.logger_look_s):
                return

    def poll_once(self) -> None:
        """Read the row once. Nothing changes when the database or the node's row is missing."""
        try:
            if self._node is None:
                self._node = local_node()
                LogOrigin.node = self._node.identity.did
            if LoggerSettings.objects.filter(node=self._node).exclude(version=self.seen).exists():
                config, self.seen = load_logger_config(self._node)
                apply_logger_config(config)
        except (DatabaseFault, Refusal) as error:
            logger.debug("the logger's settings cannot be read: %s", error)


def start_settings_watch() -> SettingsWatch | None:
    """Start the thread that notices changes, once in a process."""
    if not _started.acquire(blocking=False):
        return None
    watch = SettingsWatch()
    watch.start()
    return watch
