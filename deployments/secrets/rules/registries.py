"""Logins for image registries: secrets whose names say for which registry, and whose values are `USER:PASSWORD`."""

import re
from itertools import takewhile
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import RegistryLogin

HUB: Final = "docker.io"
PREFIX: Final = "login."
# Other names of Docker's own registry.
_HUBS: Final = frozenset({"", "index.docker.io", "registry-1.docker.io", "hub.docker.com"})
_HOST: Final = re.compile(r"[a-z0-9](?:[a-z0-9.-]{0,80}[a-z0-9])?(?::[0-9]{1,5})?")
_FROM: Final = re.compile(r"(?:^--|[=,])from=([^,]*)", re.IGNORECASE)
_BACKTICK: Final = re.compile(r"^#[ \t]{0,20}escape[ \t]{0,20}=[ \t]{0,20}`", re.IGNORECASE | re.MULTILINE)


def parse_image_registry(image: str) -> str:
    """Return the registry of an image: the part before the first slash if it is a host, else Docker's own."""
    first, slash, _ = image.partition("/")
    is_host = bool(slash) and ("." in first or ":" in first or first == "localhost" or first != first.lower())
    return HUB if not is_host or first in _HUBS else first


def find_workload_login(workload: Workload, image: str) -> RegistryLogin | None:
    """Return the login of a workload if it is for the registry of an image. A password goes to no other registry."""
    login = workload.registry_login
    return (
        login
        if login and parse_image_registry(image) == (login.registry or parse_image_registry(workload.image))
        else None
    )


def list_dockerfile_registries(dockerfile: str) -> list[str]:
    """Return the registries of the images on which a Dockerfile rests."""
    return list(
        dict.fromkeys(
            parse_image_registry(image) for image in list_dockerfile_images(dockerfile) if "$" not in image
        )
    )


def list_dockerfile_images(dockerfile: str) -> list[str]:
    """Return the images and stages that a Dockerfile names."""
    lines = (line.rstrip() for line in dockerfile.lstrip("\ufeff").splitlines())
    joined = "\n".join(line for line in lines if line and not line.lstrip().startswith("#"))
    escape = "`" if _BACKTICK.search(dockerfile) else "\\"
    images = []
    # Word by word: a pattern for the whole text takes square time for many empty lines.
    for line in joined.replace(f"{escape}\n", "").splitlines():
        word, *rest = [token for token in line.split() if token.upper() != "ONBUILD"] or [""]
        if word.upper() == "FROM":
            images += [token for token in rest if not token.startswith("--")][:1]
        elif word.upper() in ("COPY", "RUN"):
            options = takewhile(lambda token: token.startswith("--"), rest)
            images += [name for token in options for name in _FROM.findall(re.sub("[\"']", "", token))]
    return list(filter(None, images))


def format_login_secret_name(registry: str) -> str:
    """Return the name of the secret with the login for a registry. Raise Refusal if that is no host."""
    host = registry.lower().removeprefix("https://").rstrip("/")
    host = HUB if host in _HUBS else host
    if not _HOST.fullmatch(host):
        raise Refusal(
            "invalid_request",
            f"{registry[:80]!r} is no registry",
            hint="HOST or HOST:PORT, such as ghcr.io",
        )
    return PREFIX + host.replace(":", "_")


def parse_login_registry(name: str) -> str:
    """Return the registry of a login by the name of its secret; empty if it is another secret."""
    host, underline, port = name.removeprefix(PREFIX).rpartition("_")
    if not name.startswith(PREFIX):
        return ""
    return f"{host}:{port}" if underline else port
