"""The stand-in for the official Python image, and a local index for the projects' packages."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import docker

from bench.homes import HomeSite
from dmsweb.testbed.rules import INTERNET
from tests.support import package_server
from tests.support.namespaces import Namespace
from tests.support.programs import PATIENCE_S
from tests.support.python_jobs import PYTHON_FOR_TORCH

INDEX_PORT = 8801


def format_index_url(address: str) -> str:
    """Return the URL of the index that `serve_index` runs at an address."""
    return f"http://{address}:{INDEX_PORT}/simple"


IMAGE = replace(
    PYTHON_FOR_TORCH,
    layout=f"ENV UV_DEFAULT_INDEX={format_index_url(INTERNET)}\n{PYTHON_FOR_TORCH.layout}",
)


@contextmanager
def serve_index(wheels: Path, namespace: Namespace, address: str) -> Iterator[None]:
    """Offer a folder of wheels in a namespace."""
    command = [sys.executable, package_server.__file__, str(wheels), address, str(INDEX_PORT)]
    with namespace.entered():
        server = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    with server:
        try:
            next(iter(server.stdout or ()))
            yield
        finally:
            server.kill()


def offer_machine(site: HomeSite, disk_mib: int) -> None:
    """Onboard a site's machine, with the image under its official name."""
    with (
        closing(docker.from_env(timeout=PATIENCE_S)) as source,
        closing(docker.DockerClient(f"unix://{site.machine.socket}", timeout=PATIENCE_S)) as target,
    ):
        (image,) = target.images.load(b"".join(source.images.get(IMAGE.build()).save()))
        image.tag(IMAGE.official)
    site.cli("machines", "onboard", "--disk", f"{disk_mib}MiB", "--no-gpu")
    site.cli("machines", "allow", "images", IMAGE.official)
