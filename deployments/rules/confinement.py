"""Options of a workload that need an allowance of the node's owner, such as host networking.

The options are found in every spelling (`network_mode`, `NetworkMode`, `networkMode`, `network-mode`, nested as in
`HostConfig`), so that a spelling that only one executor understands is checked too. Paths are checked as text;
`workers.storage.volume.folders` resolves links before anything is mounted.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from capabilities.rules.refusal import Reason
from deployments.rules.host_paths import host_path, means_engine, reaches_engine
from deployments.spec.ensemble.workload.options import SHARED_NETWORK
from node.allowance.rules import (
    DOCKER_SOCKET,
    AllowanceHint,
    build_device_allowance,
    build_path_allowance,
    describe_allowance_alternative,
    drop_redundant_allowances,
    has_allowance,
    parse_allowance_name,
)

# A forbidden option: the allowance that it needs, its path in the document, and a message.
Found = tuple[str, str, str]

_ANY_WAY: Final = AllowanceHint()
# The parser limits ensembles to 32 levels; anything deeper than this is refused without a check.
_DEPTH_MAX: Final = 40


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_SAFE_NAMESPACES: Final = frozenset({"", "none", "bridge", "default", "private", "shareable", "false", "no"})
_NAMESPACE_KEYS: Final = _names(
    """networkmode net network networks pid pidmode ipc ipcmode uts utsmode userns usernsmode cgroupns
    cgroupnsmode cgroup namespace namespaces networknamespace pidnamespace ipcnamespace utsnamespace
    usernamespace"""
)
_HOST_FLAGS: Final = _names("hostnetwork hostpid hostipc hostuts hostusers hostuserns sharenet")
_DEVICE_KEYS: Final = _names(
    "devices device devicerequests devicecgrouprules devicerules gpus gpu blockdevices"
)
_CAPABILITY_KEYS: Final = _names(
    "capadd capsadd addcap addcaps capabilities addcapabilities kernelcapabilities caps"
)
_SECURITY_KEYS: Final = _names(
    """securityopt securityopts securityoption securityoptions securitycontext sysctl sysctls cgroupparent
    groupsadd additionalgroups supplementalgroups apparmor apparmorprofile seccomp seccompprofile
    selinux selinuxoptions maskedpaths readonlypaths oomkilldisable
    credentialspec allowprivilegeescalation"""
)
# Capabilities that every container has unless it drops them: adding one after dropping ALL gives nothing new.
USUAL_CAPABILITIES: Final = _names(
    "CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID"
)
SAFE_SECURITY: Final = _names("no-new-privileges no-new-privileges:true no-new-privileges=true")
_SAFE_RUNTIMES: Final = frozenset({"", "default", "runc", "kata"})
_SOURCE_KEYS: Final = _names("src source hostpath host device from")
_VOLUME_KEYS: Final = _names("volume volumes bind binds mount mounts volumemounts hostmounts")
_FILE_KEYS: Final = _names("envfile envfiles environmentfile labelfile cidfile secretfile")
_UNREAD: Final = _names(
    """environment env labels annotations metadata cmd command commands args entrypoint healthcheck
    workingdirectory workingdir workdir dnsname hostname provision scripts image user"""
)
"""Members whose content is the workload's own text, never an option."""


def violations(
    params: Mapping[str, Any],
    volumes: Sequence[Mapping[str, Any]],
    allowances: Collection[str],
    *,
    path: str,
    owner_folder: str = "",
    way: AllowanceHint = _ANY_WAY,
) -> tuple[Reason, ...]:
    """Return a reason for each option of an execution that `allowances` does not cover.

    `params` has the execution's parameters, `volumes` the allocation's volumes, and `path` is the allocation's place in
    the document. Absolute sources inside `owner_folder`, if given, are not host paths. `way` tells how to get a missing
    allowance.
    """
    found = [
        *_options(params, f"{path}.execution.params", owner_folder),
        *_volumes(volumes, f"{path}.volumes", owner_folder),
    ]
    return _reasons(found, allowances, way)


def ensemble_violations(
    document: Mapping[str, Any], allowances: Collection[str], way: AllowanceHint = _ANY_WAY
) -> tuple[Reason, ...]:
    """Return every violation in a V1 ensemble: `allocations.<name>.execution` and `.volume(s)`."""
    return _reasons(_asked(document), allowances, way)


def _asked(document: Mapping[str, Any]) -> list[Found]:
    body = _member(document, "v1")
    allocations = _member(body if isinstance(body, Mapping) else document, "allocations")
    found: list[Found] = []
    if isinstance(allocations, Mapping):
        for name, allocation in allocations.items():
            if not isinstance(allocation, Mapping):
                continue
            for key, value in allocation.items():
                where = f"allocations.{name}.{key}"
                if _plain(key) == "execution":
                    found.extend(_options(value, where, ""))
                elif _plain(key) in _VOLUME_KEYS:
                    found.extend(_volumes(value, where, ""))
    return found


def allowances_needed(document: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    """Return each allowance that a V1 ensemble needs, with the path that needs it."""
    return tuple(dict.fromkeys((needed, where) for needed, where, _ in _asked(document)))


def allowances_missing(document: Mapping[str, Any], allowances: Collection[str]) -> list[str]:
    """Return the allowances that a V1 ensemble needs beside `allowances`."""
    return drop_redundant_allowances(
        needed for needed, _, _ in _asked(document) if not has_allowance(allowances, needed)
    )


def lacking(
    needed: Sequence[tuple[str, str]], allowances: Collection[str], way: AllowanceHint = _ANY_WAY
) -> tuple[Reason, ...]:
    """Return a reason for each allowance from `allowances_needed` that is missing in `allowances`."""
    found = [
        (item, where, f"this node does not allow {parse_allowance_name(item)}") for item, where in needed
    ]
    return _reasons(found, allowances, way)


def _reasons(found: Sequence[Found], allowances: Collection[str], way: AllowanceHint) -> tuple[Reason, ...]:
    """Return a reason for each option that is not covered. The first one has the command that allows them all."""
    refused = dict.fromkeys(item for item in found if not has_allowance(allowances, item[0]))
    missing = drop_redundant_allowances(allowance for allowance, _, _ in refused)
    hints = [describe_allowance_alternative(allowance) for allowance, _, _ in refused]
    if len(missing) > 1:
        hints[0] = f"do without these options; or, for all {len(missing)} allowances, {way.to(*missing)}"
    elif missing:
        hints[0] += f"; or {way.to(*missing)}"
    return tuple(
        Reason(
            check=f"confinement.{parse_allowance_name(allowance)}",
            message=message,
            path=where,
            needed=f"the node's allowance {allowance}",
            available=", ".join(sorted(allowances)) or "no allowances",
            hint=hint,
        )
        for (allowance, where, message), hint in zip(refused, hints, strict=True)
    )


def _options(value: Any, path: str, folder: str, depth: int = 0) -> Iterator[Found]:
    """Yield (allowance, path, message) for each option in `value` and below that needs an allowance."""
    if depth > _DEPTH_MAX:
        yield "security_options", path, "nested too deep to be checked"
        return
    if isinstance(value, Mapping):
        for key, item in value.items():
            where, name = f"{path}.{key}", _plain(key)
            found = list(_option(name, item, where, folder))
            yield from found
            if not found and name not in _UNREAD:
                yield from _options(item, where, folder, depth + 1)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _options(item, f"{path}[{index}]", folder, depth + 1)


def _option(name: str, value: Any, where: str, folder: str) -> Iterator[Found]:
    if name in ("privileged", "isprivileged", "privilegedmode", "privilegeddocker") and _on(value):
        yield "privileged", where, "privileged mode gives the workload every right on the machine"
    elif name in _HOST_FLAGS and _on(value):
        yield "host_namespaces", where, "it asks for a namespace of the host"
    elif name in _NAMESPACE_KEYS:
        for text in _texts(value):
            # The executor finds the other container itself, among those of the same deployment.
            if name == "networkmode" and text.startswith(SHARED_NETWORK):
                continue
            if text.strip().casefold() not in _SAFE_NAMESPACES:
                yield (
                    "host_namespaces",
                    where,
                    f"{text!r} joins a namespace of the host or of another workload",
                )
    elif name == "devices" and isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield (
                build_device_allowance(str(item)),
                f"{where}[{index}]",
                f"{str(item)[:80]!r} is a device of the host",
            )
    elif name in _DEVICE_KEYS and _given(value):
        yield "devices", where, "it asks for devices of the host"
    elif name in _CAPABILITY_KEYS and _given(value) and not _usual(value):
        yield "kernel_capabilities", where, "it adds kernel capabilities"
    elif name == "volumesfrom" and _given(value):
        yield "host_paths", where, "it asks for the volumes of another workload"
    elif name == "oomscoreadj":
        if not _sooner(value):
            yield "security_options", where, "it would end after other programs of the machine"
    elif name in _SECURITY_KEYS and _given(value) and not _within(value, SAFE_SECURITY):
        yield "security_options", where, "it changes the confinement of the workload"
    elif name == "runtime" and not all(t.strip().casefold() in _SAFE_RUNTIMES for t in _texts(value)):
        yield "security_options", where, "it asks for another runtime than runc or kata"
    elif name in _VOLUME_KEYS:
        yield from _volumes(value, where, folder)
    elif name in _FILE_KEYS:
        for text in _texts(value):
            yield from _source(text, where, folder)


def _volumes(value: Any, path: str, folder: str, depth: int = 0) -> Iterator[Found]:
    """Yield the same for volumes in any form: V1 objects, `src:dst` and `type=bind,src=..` texts, maps."""
    if depth > _DEPTH_MAX:
        yield "host_paths", path, "nested too deep to be checked"
    elif isinstance(value, str):
        yield from _source(_source_of(value), path, folder)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _volumes(item, f"{path}[{index}]", folder, depth + 1)
    elif isinstance(value, Mapping):
        read_only = any(_plain(key) == "readonly" and item is True for key, item in value.items())
        for key, item in value.items():
            where = f"{path}.{key}"
            yield from _source(str(key), where, folder)
            if _plain(key) in _SOURCE_KEYS:
                for text in _texts(item):
                    yield from _source(text, where, folder, read_only)
            elif isinstance(item, Mapping | list | tuple):
                yield from _volumes(item, where, folder, depth + 1)


def _source_of(text: str) -> str:
    """Return the source of a volume written as text."""
    if "=" in text:
        for part in text.split(","):
            key, _, source = part.partition("=")
            if _plain(key) in _SOURCE_KEYS:
                return source
    scheme = text.find("://")
    if scheme > 0:
        return text
    if len(text) > 2 and text[1] == ":" and text[2] in "\\/":
        return text
    return text.split(":", 1)[0]


def _source(text: str, where: str, folder: str, read_only: bool = False) -> Iterator[Found]:
    inside = bool(folder) and host_path(text, folder) == "inside"
    if reaches_engine(text) and not inside:
        said = f"{text!r} leads to the container engine's socket, which gives the whole machine away"
        yield DOCKER_SOCKET, where, said
    if not inside and not means_engine(text) and host_path(text, folder):
        needed = build_path_allowance(text, read_only=read_only)
        yield needed, where, f"{text!r} is a path of the host outside the owner's folder"


def _plain(key: object) -> str:
    """Return a key without case, blanks and punctuation, so that all spellings are equal."""
    folded = unicodedata.normalize("NFKC", str(key)).casefold()
    return "".join(letter for letter in folded if letter.isalnum())


def _member(document: Mapping[str, Any], name: str) -> Any:
    return next((value for key, value in document.items() if _plain(key) == name), None)


def _on(value: Any) -> bool:
    if isinstance(value, str):
        return value.strip().casefold() not in {"", "false", "no", "off", "0", "null", "none"}
    return bool(value)


def _given(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(_given(item) for item in value.values())
    if isinstance(value, list | tuple):
        return bool(value)
    return _on(value)


def _within(value: Any, harmless: frozenset[str]) -> bool:
    """Return whether a value is a list of only `harmless` texts."""
    return isinstance(value, list | tuple) and all(isinstance(one, str) and one in harmless for one in value)


def _usual(value: Any) -> bool:
    texts = (
        [str(one).upper().removeprefix("CAP_") for one in value] if isinstance(value, list | tuple) else ["?"]
    )
    return _within(texts, USUAL_CAPABILITIES)


def _sooner(value: Any) -> bool:
    """Return whether the workload would end sooner than others when the machine is short of memory, or as soon."""
    return value is None or (isinstance(value, int) and value >= 0)


def _texts(value: Any) -> Iterator[str]:
    """Yield every text in a value: itself, members of lists, keys and members of maps."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield str(key)
            if not isinstance(item, Mapping):
                yield from _texts(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _texts(item)
    elif value is not None:
        yield str(value)
