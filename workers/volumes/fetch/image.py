"""Makes an image with Python into `dms.local/fetch:1`: it gets this package, and the site's own clients."""

import ssl
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path
from typing import Final

import certifi
from packaging.requirements import Requirement

from workers.images.base_files import BaseImageLayer, list_shared_libraries

CLIENTS: Final = ("httpx", "huggingface-hub", "minio")
MODULES: Final = ("download.py", "program.py", "s3.py", "web.py")
PLACE: Final = "opt/fetch"
CERTIFICATES: Final = "etc/ssl/certs/ca-certificates.crt"
# The engine passes on the variables of an ensemble, so these are set last.
COMMAND: Final = f"""#!/bin/sh
export PYTHONPATH=/{PLACE} SSL_CERT_FILE=/{CERTIFICATES} HF_HOME=/tmp/hub
export HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_IMPLICIT_TOKEN=1 HF_HUB_DISABLE_PROGRESS_BARS=1 DO_NOT_TRACK=1
exec python3 -u -S -P -m workers.volumes.fetch.program "$@"
"""


def add_fetch_command(layer: BaseImageLayer) -> BaseImageLayer:
    """Add the command `fetch`. It trusts the certificates that the machine does."""
    shared = []
    for package in _collect_distributions(CLIENTS):
        for file in package.files or ():
            if file.parts[0] != ".." and "__pycache__" not in file.parts:
                layer.copy(source := Path(str(file.locate())), f"{PLACE}/{file}")
                shared += [source] if file.suffix == ".so" else []
    for library in list_shared_libraries(shared):
        layer.copy(library)
    layer.copy(Path(ssl.get_default_verify_paths().cafile or certifi.where()), CERTIFICATES)
    for module in MODULES:
        layer.copy(Path(__file__).with_name(module), f"{PLACE}/workers/volumes/fetch/{module}")
    layer.add("bin/fetch", COMMAND.encode(), 0o755)
    return layer


def _collect_distributions(names: Iterable[str]) -> Iterable[metadata.Distribution]:
    packages: dict[str, metadata.Distribution] = {}
    waiting = list(names)
    while waiting:
        if (package := metadata.distribution(waiting.pop())).name not in packages:
            packages[package.name] = package
            needed = map(Requirement, package.requires or ())
            waiting += (
                requirement.name
                for requirement in needed
                if not requirement.marker or requirement.marker.evaluate({"extra": ""})
            )
    return packages.values()
