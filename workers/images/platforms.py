"""Says whether an image runs on the engine's machine: on its processor, or in an emulator. Chooses its platform."""

import json
from pathlib import Path
from typing import Final

from docker.errors import NotFound

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import ARCHITECTURES, parse_platform_architecture
from deployments.rules.images import OWN
from workers.docker.engine import Engine
from workers.docker.rules.documents import Container, Image, merge_fields

# The further architectures that a processor runs.
COMPATIBLE_ARCHITECTURES: Final = {"amd64": {"386"}, "arm64": {"arm"}}
# The numbers of architectures in the header of an ELF program:
# https://refspecs.linuxfoundation.org/elf/gabi4+/ch4.eheader.html
MACHINES: Final = {"386": 3, "arm": 40, "amd64": 62, "arm64": 183, "ppc64le": 21, "s390x": 22, "riscv64": 243}
EMULATORS: Final = Path("/proc/sys/fs/binfmt_misc")
MACHINE_AT: Final = slice(18, 20)


def describe_platform_mismatch(
    image: Image, machine: tuple[str, str], emulators: Path | None = EMULATORS
) -> str:
    """Return why the image (the engine's document) cannot run on `machine` (system, architecture); empty when it can.

    `emulators` is the folder in which the kernel lists them. It is None when the engine runs on another machine, which
    may have an emulator for any architecture.
    """
    ours, theirs = (
        normalize_platform(*machine),
        normalize_platform(image.get("Os"), image.get("Architecture")),
    )
    if not all((*ours, *theirs)) or theirs == ours:
        return ""
    if theirs[0] == ours[0] and (
        theirs[1] in COMPATIBLE_ARCHITECTURES.get(ours[1], ())
        or emulators is None
        or has_emulator(theirs[1], emulators)
    ):
        return ""
    return f"it is made for {'/'.join(theirs)}, and this machine is {'/'.join(ours)}"


def list_runnable_architectures(engine: Engine) -> list[str] | None:
    """Return the architectures whose images run on the engine's machine; None when its kernel is not visible."""
    system, own = normalize_platform(*engine.platform)
    if not own or not engine.address.startswith("unix://"):
        return None
    ours = (system, own)
    return sorted(
        name
        for name in {own, *MACHINES}
        if not describe_platform_mismatch({"Os": system, "Architecture": name}, ours)
    )


def choose_image_platform(engine: Engine, workload: Workload) -> str | None:
    """Return the platform that the engine must be told beside the name of the execution's image, if any.

    With the containerd store a name stands for all platforms, and the engine would take that of its machine.
    """
    engine.client()
    platform = workload.platform
    architecture = parse_platform_architecture(platform)
    if not architecture or not engine.traits.containerd_store or workload.image.startswith(OWN):
        return None
    return "/".join(["linux", architecture, *platform.removeprefix("linux/").split("/")[1:]])


def find_container_platform(container: Container) -> str | None:
    """Return the platform of an inspected container, where the id of its image does not say it."""
    descriptor = (container.get("ImageManifestDescriptor") or {}).get("platform") or {}
    return (
        "/".join(descriptor[key] for key in ("os", "architecture", "variant") if descriptor.get(key)) or None
    )


def inspect_image_for_platform(engine: Engine, image: str, platform: str | None) -> Image:
    """Return the engine's document of an image for a platform from `chosen`. It raises the SDK's exceptions."""
    document: Image = engine.client().inspect_image(image)  # type: ignore[no-untyped-call]
    if platform is None:
        return document
    platform_json = json.dumps(
        dict(zip(("os", "architecture", "variant"), platform.split("/"), strict=False))
    )
    try:
        variant = engine.fetch(
            f"/images/{document['Id']}/json",
            params={"platform": platform_json},
            timeout_s=NUMBERS.docker_timeout_s,
        )
    except NotFound:
        return document  # it shows the platform that is there
    # Containers, lists and the node's records know the image by the id of the whole.
    return merge_fields(
        document, {key: variant.get(key) for key in ("Os", "Architecture", "Variant", "Config", "RootFS")}
    )


def has_emulator(architecture: str, emulators: Path = EMULATORS) -> bool:
    """Say whether the kernel runs programs of the architecture in an emulator (binfmt_misc)."""
    number = MACHINES.get(architecture)
    if number is None:
        return False
    wanted = number.to_bytes(2, "big" if architecture == "s390x" else "little")
    for entry in emulators.glob("*"):
        try:
            lines = entry.read_text().splitlines()
        except OSError:  # the entry `register` is write-only
            continue
        words = dict(line.partition(" ")[::2] for line in lines)
        magic = words.get("magic", "")
        if "enabled" in words and magic.startswith("7f454c46") and bytes.fromhex(magic)[MACHINE_AT] == wanted:
            return True
    return False


def normalize_platform(system: object, architecture: object) -> tuple[str, str]:
    name = str(architecture or "").lower()
    return str(system or "").lower(), ARCHITECTURES.get(name, name)
