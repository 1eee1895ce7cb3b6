"""The images that the compose files of a folder name, with the ports that each of them publishes."""

import os
from pathlib import Path

from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.compose.ports import read_ports
from deployments.compose.project.reader import ProjectReader
from deployments.compose.project.variables import DOTENV, load_project_variables
from dmsweb.client.uploads.compose import make_bytes_reader, translate_compose_files

PATTERNS = ("compose.y*ml", "docker-compose.y*ml")


def files(folder: Path) -> list[Path]:
    """Return the compose files below a folder."""
    return sorted({file for pattern in PATTERNS for file in folder.rglob(pattern)})


def images(file: Path) -> dict[str, set[int]]:
    """Return the images of a file, those of all its profiles, with the ports that they must answer on."""
    done = translate_compose_files([str(file)], file.parent, profiles=["*"])
    if done.ensemble is None:
        print(f"{file}: {done.errors[0].message}")
        return {}
    ports_by_image: dict[str, set[int]] = {}
    users = {}
    for name, allocation in done.ensemble.allocations.items():
        users[name] = str(allocation.workload.document()["image"])
        ports_by_image.setdefault(users[name], set())
    for node in done.ensemble.nodes.values():
        for port in node.ports:
            ports_by_image[users[port.allocation]].add(port.private)
    return ports_by_image


def published(file: Path) -> dict[str, tuple[str, int, str]]:
    """Return the ports that a file publishes, as it names them: {"127.0.0.1:8080": (address, port, protocol)}."""
    notes, beside = TranslationNotes(), make_bytes_reader(file.parent)
    dotenv = beside(DOTENV)
    environ = load_project_variables([] if dotenv is None else [(DOTENV, dotenv)], os.environ, notes)
    model = ProjectReader(notes, beside).read_project([("", file.read_bytes())], environ)
    assert model is not None, notes.errors
    services = ComposeSection(notes, "", model.tree).read_section("services")
    found = {}
    for name in services.node.items if services else ():
        service = services and services.read_section(name)
        if service is None or service.take("profiles") is not None:
            continue
        for port in read_ports(service):
            if port.published:
                text = f"{port.address}:" * bool(port.address) + f"{port.published}/{port.protocol}"
                found[text] = (port.address, port.published, port.protocol)
    return found
