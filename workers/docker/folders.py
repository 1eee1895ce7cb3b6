"""Measures, changes and deletes folders that the site's own user may not enter, as root of a short-lived container.

A site that does not run as root can neither read nor delete files that, for example, a database in a container has
closed to other users.
"""

import uuid
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from django.conf import settings
from docker.errors import APIError

from capabilities.config.numbers import NUMBERS
from deployments.formats.entries import format_mtime
from workers.docker.engine import Engine
from workers.docker.rules.confinement import UNCONFINED
from workers.executors.base import Cause, ExecutorError
from workers.images import base
from workers.images.engine_requests import post_and_wait

MOUNT_POINT = "/volumes"
ENGINE = Engine()


def measure_folder_as_root(folder: Path) -> int:
    """Return the disk space used below `folder`, in bytes."""
    text = _run_as_root(folder, ["du", "-s", "-k", MOUNT_POINT])
    return int(text.split()[0]) * 1024


def set_mode_and_mtime_as_root(folder: Path, path: str, mode: int, modified_ns: int) -> bool:
    """Change a file inside a folder, and return whether that worked."""
    script = 'chmod "$1" "$3" && touch -c -d "@$2" "$3"'
    arguments = (f"{mode:o}", format_mtime(modified_ns), f"{MOUNT_POINT}/{path}")
    with suppress(ExecutorError):
        _run_as_root(folder, ["sh", "-c", script, "sh", *arguments])
        return True
    return False


def remove_folder_as_root(folder: Path) -> None:
    """Delete a folder and its content."""
    remove_paths_as_root(folder.parent, [folder.name])


def remove_paths_as_root(folder: Path, paths: Sequence[str]) -> None:
    """Delete these files and folders inside a folder."""
    _run_as_root(folder, ["rm", "-rf", *(f"{MOUNT_POINT}/{path}" for path in paths)])


def _run_as_root(folder: Path, argv: Sequence[str]) -> str:
    """Run a command in a container that sees only `folder`, at PLACE, and return its output."""
    with ENGINE.translate_errors(f"reading {folder}", Cause.ENGINE_UNREACHABLE):
        client = ENGINE.client()
        bind = client.create_host_config(
            binds={str(folder): {"bind": MOUNT_POINT, "mode": "rw"}},
            network_mode="none",
            security_opt=[UNCONFINED],
        )
        create = partial(
            client.create_container,
            base.WITH_PYTHON,
            entrypoint=list(argv),
            command=[],
            host_config=bind,
            user="0:0",
            use_config_proxy=False,
            name=f"dms-volume-{uuid.uuid4().hex[:12]}",
        )
        container = base.run_with_helper_image(
            client, settings.DMS_HOME.path("run", "base-image.lock"), create
        )
        try:
            client.start(container)
            response = post_and_wait(
                ENGINE, f"/containers/{container['Id']}/wait", within_s=NUMBERS.volume_rooted_s
            )
            code = int(response["StatusCode"])
            output = bytes(client.logs(container, stdout=True, stderr=False)).decode(errors="replace")
            if code and not output:
                stderr = (
                    bytes(client.logs(container, stdout=False, stderr=True)).decode(errors="replace").strip()
                )
                detail = f"{argv[0]} in {folder} failed with exit code {code}: {stderr[:500]}"
                raise ExecutorError(Cause.EXIT_CODE, detail)
            return output
        finally:
            with suppress(APIError):
                client.remove_container(container, force=True)
