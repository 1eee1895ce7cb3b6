"""The allowances that exist, how they are written, and which needs of a workload an allowance covers.

An allowance is a name, such as `privileged`. Two can name a single path: `host_paths /srv/media`, or `host_paths
/srv/media:ro` for reading, and `devices /dev/dri`. In the same place, `images thesis:1` names a single image. The needs
of a workload have the same form, so that they can be compared.
"""

import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from node.images.rules import normalize_image_name

HOST_PATHS: Final = "host_paths"
DEVICES: Final = "devices"
DEFAULT_RIGHTS: Final = "default_rights"
DOCKER_SOCKET: Final = "docker_socket"
PUBLIC_PORTS: Final = "public_ports"
IMAGES: Final = "images"
# The site's own people do not need these, so they are always for everybody.
FOR_GUESTS: Final = (PUBLIC_PORTS, IMAGES)
IMAGE_NAME: Final = re.compile(r"[A-Za-z0-9][\w.:/@-]{0,499}", re.ASCII)
DEVICE_FOLDER: Final = "/dev/"
# The bid request of another site does not name its paths. The commit does, and is checked again.
UNNAMED: Final = " ?"
SOME_PATH: Final = f"{HOST_PATHS}{UNNAMED}"
WITH_PATH: Final = (HOST_PATHS, DEVICES, IMAGES)
READ_ONLY, READ_WRITE = ":ro", ":rw"
PATH_MAX: Final = 500
EVERYBODY: Final = "everybody"


@dataclass(frozen=True, slots=True)
class AllowanceDescription:
    """The words for an allowance: `lets` says what a workload may do with it, `instead` how to do without it."""

    lets: str
    instead: str


ALLOWANCES: Final[Mapping[str, AllowanceDescription]] = {
    "privileged": AllowanceDescription(
        lets="run containers with every right on the machine",
        instead="run the workload without privileges",
    ),
    "host_namespaces": AllowanceDescription(
        lets="join the machine's network and other namespaces",
        instead="leave the namespace out, or use one of: bridge, none, private",
    ),
    DEVICES: AllowanceDescription(
        lets="use devices of the machine: all of them, or one",
        instead="leave the device out; ask for GPUs under resources.gpus",
    ),
    DOCKER_SOCKET: AllowanceDescription(
        lets="mount the container engine's socket, which gives the whole machine away",
        instead="leave the engine's socket out",
    ),
    HOST_PATHS: AllowanceDescription(
        lets="mount folders of the machine: all of them, or one",
        instead="use a named volume (src: data), which is in the owner's folder",
    ),
    "kernel_capabilities": AllowanceDescription(
        lets="add kernel capabilities",
        instead="do not add kernel capabilities; dropping some is allowed",
    ),
    "security_options": AllowanceDescription(
        lets="change seccomp, AppArmor and other confinement",
        instead="leave the option out",
    ),
    DEFAULT_RIGHTS: AllowanceDescription(
        lets="have Docker's default rights in place of the tight set, as chroot, sudo and ping need them",
        instead="do without raw sockets, chroot, device files and setuid programs",
    ),
    PUBLIC_PORTS: AllowanceDescription(
        lets="open ports in the machine's network as a guest",
        instead="use the service's web address, or forward its port",
    ),
    IMAGES: AllowanceDescription(
        lets="run and read the owner's images as a guest: all that were added by hand, or one",
        instead="use an image from a registry, or send a build",
    ),
}


def parse_allowance_name(allowance: str) -> str:
    """Return the name of an allowance without its path."""
    return allowance.partition(" ")[0]


def describe_allowance(allowance: str) -> str:
    """Return what an allowance lets a workload do."""
    name, _, path = allowance.partition(" ")
    if path:
        return f"{'mount' if name == HOST_PATHS else 'use'} {path}"
    meaning = ALLOWANCES.get(name)
    return meaning.lets if meaning else "use an allowance that this release does not know"


def describe_allowance_alternative(allowance: str) -> str:
    """Return how a workload does without `allowance`, whose name may come from a site with a later release."""
    meaning = ALLOWANCES.get(parse_allowance_name(allowance))
    return meaning.instead if meaning else "leave it out"


def build_path_allowance(source: str, *, read_only: bool) -> str:
    """Return the allowance that mounting `source` needs: for this path, or for all paths if `source` is not plain."""
    path = normalize_allowance_path(source)
    return f"{HOST_PATHS} {path}{READ_ONLY if read_only else ''}" if path else HOST_PATHS


def build_device_allowance(device: str) -> str:
    """Return the allowance for a device as an ensemble asks for it: for its path, or for all devices."""
    path = normalize_allowance_path(device.partition(":")[0])
    return f"{DEVICES} {path}" if path.startswith(DEVICE_FOLDER) else DEVICES


def build_image_allowance(image: str) -> str:
    """Return the allowance that offers the image of this name to guests."""
    return f"{IMAGES} {normalize_image_name(image)}"


def normalize_allowance_path(text: str) -> str:
    """Return an absolute path in its shortest form; an empty text if it is not absolute or is ambiguous."""
    if not text.startswith("/") or ".." in text.split("/") or ":" in text or not text.isprintable():
        return ""
    path = "/" + posixpath.normpath(text).lstrip("/")
    return path if len(path) <= PATH_MAX else ""


def has_allowance(allowances: Collection[str], needed: str) -> bool:
    """Say whether one of `allowances` covers the allowance `needed`.

    An allowance for a folder does not cover its subfolders: somebody who may write to the folder could put a link there
    and mount its target.
    """
    if parse_allowance_name(needed) in allowances or needed in allowances:
        return True
    if needed.endswith(UNNAMED):
        return any(
            parse_allowance_name(allowance) == parse_allowance_name(needed) for allowance in allowances
        )
    return needed.endswith(READ_ONLY) and needed.removesuffix(READ_ONLY) in allowances


def drop_redundant_allowances(needed: Iterable[str]) -> list[str]:
    """Return the needs once each, without those that another one covers."""
    distinct = dict.fromkeys(allowance.removesuffix(UNNAMED) for allowance in needed)
    return [allowance for allowance in distinct if not _list_broader_allowances(allowance) & distinct.keys()]


def _list_broader_allowances(needed: str) -> set[str]:
    return {parse_allowance_name(needed), needed.removesuffix(READ_ONLY)} - {needed}


def parse_allowance_arguments(arguments: Sequence[str]) -> list[tuple[str, str]]:
    """Return name and path of each allowance in the words of a command, where several paths may follow a name."""
    allowances: list[tuple[str, str]] = []
    for argument in arguments:
        name, path = allowances[-1] if allowances else ("", "")
        if not allowances or argument in ALLOWANCES or not (name in WITH_PATH or argument.startswith("/")):
            allowances.append((argument, ""))
        elif path:
            # As a further path, an empty word would mean all paths. Its quotes make it an invalid one.
            allowances.append((name, argument.strip() or repr(argument)))
        else:
            allowances[-1] = (name, argument)
    return allowances


def parse_allowance(name: str, path: str = "") -> tuple[str, tuple[Reason, ...]]:
    """Return the allowance for a name and a path as people type them, and the reasons why they are invalid."""
    name, path = name.strip(), path.strip()
    if name not in ALLOWANCES:
        message = f"there is no allowance {name[:40]!r}" if name else "no allowance is given"
        return "", (Reason("allowance", message, "Allowance", hint=f"use one of {', '.join(ALLOWANCES)}"),)
    if not path:
        return name, ()
    if name not in WITH_PATH:
        message = f"the allowance {name} takes no path"
        return "", (Reason("allowance", message, "Path", hint=f"only {', '.join(WITH_PATH)} take one"),)
    if name == IMAGES:
        if not IMAGE_NAME.fullmatch(path):
            message = f"{path[:80]!r} is not the name of an image"
            return "", (Reason("allowance", message, "Path", hint="give a name such as thesis:1"),)
        return build_image_allowance(path), ()
    if name == DEVICES:
        allowance = build_device_allowance(path)
        if ":" in path or allowance == DEVICES:
            message = f"{path[:80]!r} is no device"
            return "", (Reason("allowance", message, "Path", hint="give a path such as /dev/dri"),)
        return allowance, ()
    read_only = path.endswith(READ_ONLY)
    plain = normalize_allowance_path(path.removesuffix(READ_ONLY).removesuffix(READ_WRITE))
    if not plain:
        message = f"{path[:80]!r} is not a plain absolute path"
        return "", (
            Reason("allowance", message, "Path", hint="give a path such as /srv/media or /srv/media:ro"),
        )
    return f"{HOST_PATHS} {plain}{READ_ONLY if read_only else ''}", ()


@dataclass(frozen=True, slots=True)
class AllowanceHint:
    """The way to a missing allowance: `by` can give it, with a command that names `whom`.

    `node` is the node that the command names; it is empty if the site has only one.
    """

    whom: str = "NAME"
    by: str = "an administrator of the machine"
    node: str = ""

    def to(self, *needed: str) -> str:
        """Return the hint for the allowances `needed`: whom to ask, and for which command."""
        return f"ask {self.by} to run: {self.format_command(needed)}"

    def format_command(self, needed: Iterable[str]) -> str:
        """Return the command that gives the allowances."""
        words = [DMS, "machines", "allow"]
        paths: dict[str, list[str]] = {}
        for allowance in drop_redundant_allowances(needed):
            name, *path = allowance.split(" ", 1)
            paths.setdefault(name, []).extend(path)
        words += (word for name, allowed_paths in paths.items() for word in (name, *allowed_paths))
        for option, value in (("--for", self.whom), ("--node", self.node)):
            words += [option, value] if value else []
        return shlex.join(words)
