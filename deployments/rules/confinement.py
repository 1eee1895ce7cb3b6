"""Options of a workload that need an allowance of the node's owner, such as host networking.

The options are found in every spelling (`network_mode`, `NetworkMode`, `networkMode`, `network-mode`, nested as in
`HostConfig`), so that a spelling that only one executor understands is checked too. Paths are checked as text;
`workers.volumes.folders` resolves links before anything is mounted.
"""

import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from capabilities.rules.refusal import Reason
from deployments.ensemble.workload.options import SHARED_NETWORK
from deployments.rules.host_paths import classify_host_path, exposes_engine_socket, is_engine_socket
from node.allowances.rules import (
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
RestrictedOption = tuple[str, str, str]

_DEFAULT_REMEDY: Final = AllowanceHint()
# The parser limits ensembles to 32 levels; anything deeper than this is refused without a check.
_DEPTH_MAX: Final = 40


def _split_names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_SAFE_NAMESPACES: Final = frozenset({"", "none", "bridge", "default", "private", "shareable", "false", "no"})
_NAMESPACE_KEYS: Final = _split_names(
    """networkmode net network networks pid pidmode ipc ipcmode uts utsmode userns usernsmode cgroupns
    cgroupnsmode cgroup namespace namespaces networknamespace pidnamespace ipcnamespace utsnamespace
    usernamespace"""
)
_HOST_FLAGS: Final = _split_names("hostnetwork hostpid hostipc hostuts hostusers hostuserns sharenet")
_DEVICE_KEYS: Final = _split_names(
    "devices device devicerequests devicecgrouprules devicerules gpus gpu blockdevices"
)
_CAPABILITY_KEYS: Final = _split_names(
    "capadd capsadd addcap addcaps capabilities addcapabilities kernelcapabilities caps"
)
_SECURITY_KEYS: Final = _split_names(
    """securityopt securityopts securityoption securityoptions securitycontext sysctl sysctls cgroupparent
    groupsadd additionalgroups supplementalgroups apparmor apparmorprofile seccomp seccompprofile
    selinux selinuxoptions maskedpaths readonlypaths oomkilldisable
    credentialspec allowprivilegeescalation"""
)
# Capabilities that every container has unless it drops them: adding one after dropping ALL gives nothing new.
USUAL_CAPABILITIES: Final = _split_names(
    "CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID"
)
SAFE_SECURITY: Final = _split_names("no-new-privileges no-new-privileges:true no-new-privileges=true")
_SAFE_RUNTIMES: Final = frozenset({"", "default", "runc", "kata"})
_SOURCE_KEYS: Final = _split_names("src source hostpath host device from")
_VOLUME_KEYS: Final = _split_names("volume volumes bind binds mount mounts volumemounts hostmounts")
_FILE_KEYS: Final = _split_names("envfile envfiles environmentfile labelfile cidfile secretfile")
_UNREAD: Final = _split_names(
    """environment env labels annotations metadata cmd command commands args entrypoint healthcheck
    workingdirectory workingdir workdir dnsname hostname provision scripts image user"""
)
"""Members whose content is the workload's own text, never an option."""


def list_execution_violations(
    params: Mapping[str, Any],
    volumes: Sequence[Mapping[str, Any]],
    allowances: Collection[str],
    *,
    path: str,
    owner_folder: str = "",
    way: AllowanceHint = _DEFAULT_REMEDY,
) -> tuple[Reason, ...]:
    """Return a reason for each option of an execution that `allowances` does not cover.

    `params` has the execution's parameters, `volumes` the allocation's volumes, and `path` is the allocation's place in
    the document. Absolute sources inside `owner_folder`, if given, are not host paths. `way` tells how to get a missing
    allowance.
    """
    restricted = [
        *_scan_options(params, f"{path}.execution.params", owner_folder),
        *_scan_volumes(volumes, f"{path}.volumes", owner_folder),
    ]
    return _build_reasons(restricted, allowances, way)


def list_ensemble_violations(
    document: Mapping[str, Any], allowances: Collection[str], remedy: AllowanceHint = _DEFAULT_REMEDY
) -> tuple[Reason, ...]:
    """Return every violation in a V1 ensemble: `allocations.<name>.execution` and `.volume(s)`."""
    return _build_reasons(_list_restricted_options(document), allowances, remedy)


def _list_restricted_options(document: Mapping[str, Any]) -> list[RestrictedOption]:
    body = _find_field(document, "v1")
    allocations = _find_field(body if isinstance(body, Mapping) else document, "allocations")
    restricted: list[RestrictedOption] = []
    if isinstance(allocations, Mapping):
        for name, allocation in allocations.items():
            if not isinstance(allocation, Mapping):
                continue
            for key, value in allocation.items():
                where = f"allocations.{name}.{key}"
                if _normalize_key(key) == "execution":
                    restricted.extend(_scan_options(value, where, ""))
                elif _normalize_key(key) in _VOLUME_KEYS:
                    restricted.extend(_scan_volumes(value, where, ""))
    return restricted


def list_needed_allowances(document: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    """Return each allowance that a V1 ensemble needs, with the path that needs it."""
    return tuple(dict.fromkeys((needed, where) for needed, where, _ in _list_restricted_options(document)))


def list_missing_allowances(document: Mapping[str, Any], allowances: Collection[str]) -> list[str]:
    """Return the allowances that a V1 ensemble needs beside `allowances`."""
    return drop_redundant_allowances(
        needed for needed, _, _ in _list_restricted_options(document) if not has_allowance(allowances, needed)
    )


def explain_missing_allowances(
    needed: Sequence[tuple[str, str]], allowances: Collection[str], remedy: AllowanceHint = _DEFAULT_REMEDY
) -> tuple[Reason, ...]:
    """Return a reason for each allowance from `list_needed_allowances` that is missing in `allowances`."""
    restricted = [
        (item, where, f"this machine does not allow {parse_allowance_name(item)}") for item, where in needed
    ]
    return _build_reasons(restricted, allowances, remedy)


def _build_reasons(
    restricted: Sequence[RestrictedOption], allowances: Collection[str], remedy: AllowanceHint
) -> tuple[Reason, ...]:
    """Return a reason for each option that is not covered. The first one has the command that allows them all."""
    refused = dict.fromkeys(item for item in restricted if not has_allowance(allowances, item[0]))
    missing = drop_redundant_allowances(allowance for allowance, _, _ in refused)
    hints = [describe_allowance_alternative(allowance) for allowance, _, _ in refused]
    if len(missing) > 1:
        hints[0] = f"do without these options; or, for all {len(missing)} allowances, {remedy.to(*missing)}"
    elif missing:
        hints[0] += f"; or {remedy.to(*missing)}"
    return tuple(
        Reason(
            check=f"confinement.{parse_allowance_name(allowance)}",
            message=message,
            path=where,
            needed=f"the machine's allowance {allowance}",
            available=", ".join(sorted(allowances)) or "no allowances",
            hint=hint,
        )
        for (allowance, where, message), hint in zip(refused, hints, strict=True)
    )


def _scan_options(value: Any, path: str, folder: str, depth: int = 0) -> Iterator[RestrictedOption]:
    """Yield (allowance, path, message) for each option in `value` and below that needs an allowance."""
    if depth > _DEPTH_MAX:
        yield "security_options", path, "nested too deep to be checked"
        return
    if isinstance(value, Mapping):
        for key, item in value.items():
            where, name = f"{path}.{key}", _normalize_key(key)
            restricted = list(_check_option(name, item, where, folder))
            yield from restricted
            if not restricted and name not in _UNREAD:
                yield from _scan_options(item, where, folder, depth + 1)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _scan_options(item, f"{path}[{index}]", folder, depth + 1)


def _check_option(name: str, value: Any, where: str, folder: str) -> Iterator[RestrictedOption]:
    if name in ("privileged", "isprivileged", "privilegedmode", "privilegeddocker") and _is_enabled(value):
        yield "privileged", where, "privileged mode gives the workload every right on the machine"
    elif name in _HOST_FLAGS and _is_enabled(value):
        yield "host_namespaces", where, "it asks for a namespace of the host"
    elif name in _NAMESPACE_KEYS:
        for text in _iter_strings(value):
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
    elif name in _DEVICE_KEYS and _is_set(value):
        yield "devices", where, "it asks for devices of the host"
    elif name in _CAPABILITY_KEYS and _is_set(value) and not _are_default_capabilities(value):
        yield "kernel_capabilities", where, "it adds kernel capabilities"
    elif name == "volumesfrom" and _is_set(value):
        yield "host_paths", where, "it asks for the volumes of another workload"
    elif name == "oomscoreadj":
        if not _is_safe_oom_score(value):
            yield "security_options", where, "it would end after other programs of the machine"
    elif name in _SECURITY_KEYS and _is_set(value) and not _contains_only(value, SAFE_SECURITY):
        yield "security_options", where, "it changes the confinement of the workload"
    elif name == "runtime" and not all(t.strip().casefold() in _SAFE_RUNTIMES for t in _iter_strings(value)):
        yield "security_options", where, "it asks for another runtime than runc or kata"
    elif name in _VOLUME_KEYS:
        yield from _scan_volumes(value, where, folder)
    elif name in _FILE_KEYS:
        for text in _iter_strings(value):
            yield from _check_source(text, where, folder)


def _scan_volumes(value: Any, path: str, folder: str, depth: int = 0) -> Iterator[RestrictedOption]:
    """Yield the same for volumes in any form: V1 objects, `src:dst` and `type=bind,src=..` texts, maps."""
    if depth > _DEPTH_MAX:
        yield "host_paths", path, "nested too deep to be checked"
    elif isinstance(value, str):
        yield from _check_source(_parse_volume_source(value), path, folder)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _scan_volumes(item, f"{path}[{index}]", folder, depth + 1)
    elif isinstance(value, Mapping):
        read_only = any(_normalize_key(key) == "readonly" and item is True for key, item in value.items())
        for key, item in value.items():
            where = f"{path}.{key}"
            yield from _check_source(str(key), where, folder)
            if _normalize_key(key) in _SOURCE_KEYS:
                for text in _iter_strings(item):
                    yield from _check_source(text, where, folder, read_only)
            elif isinstance(item, Mapping | list | tuple):
                yield from _scan_volumes(item, where, folder, depth + 1)


def _parse_volume_source(text: str) -> str:
    """Return the source of a volume written as text."""
    if "=" in text:
        for part in text.split(","):
            key, _, source = part.partition("=")
            if _normalize_key(key) in _SOURCE_KEYS:
                return source
    scheme = text.find("://")
    if scheme > 0:
        return text
    if len(text) > 2 and text[1] == ":" and text[2] in "\\/":
        return text
    return text.split(":", 1)[0]


def _check_source(text: str, where: str, folder: str, read_only: bool = False) -> Iterator[RestrictedOption]:
    inside = bool(folder) and classify_host_path(text, folder) == "inside"
    if exposes_engine_socket(text) and not inside:
        message = f"{text!r} leads to the container engine's socket, which gives the whole machine away"
        yield DOCKER_SOCKET, where, message
    if not inside and not is_engine_socket(text) and classify_host_path(text, folder):
        needed = build_path_allowance(text, read_only=read_only)
        yield needed, where, f"{text!r} is a path of the host outside the owner's folder"


def _normalize_key(key: object) -> str:
    """Return a key without case, blanks and punctuation, so that all spellings are equal."""
    folded = unicodedata.normalize("NFKC", str(key)).casefold()
    return "".join(letter for letter in folded if letter.isalnum())


def _find_field(document: Mapping[str, Any], name: str) -> Any:
    return next((value for key, value in document.items() if _normalize_key(key) == name), None)


def _is_enabled(value: Any) -> bool:
    if isinstance(value, str):
        return value.strip().casefold() not in {"", "false", "no", "off", "0", "null", "none"}
    return bool(value)


def _is_set(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(_is_set(item) for item in value.values())
    if isinstance(value, list | tuple):
        return bool(value)
    return _is_enabled(value)


def _contains_only(value: Any, harmless: frozenset[str]) -> bool:
    """Return whether a value is a list of only `harmless` texts."""
    return isinstance(value, list | tuple) and all(
        isinstance(element, str) and element in harmless for element in value
    )


def _are_default_capabilities(value: Any) -> bool:
    texts = (
        [str(capability).upper().removeprefix("CAP_") for capability in value]
        if isinstance(value, list | tuple)
        else ["?"]
    )
    return _contains_only(texts, USUAL_CAPABILITIES)


def _is_safe_oom_score(value: Any) -> bool:
    """Return whether the workload would end sooner than others when the machine is short of memory, or as soon."""
    return value is None or (isinstance(value, int) and value >= 0)


def _iter_strings(value: Any) -> Iterator[str]:
    """Yield every text in a value: itself, members of lists, keys and members of maps."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield str(key)
            if not isinstance(item, Mapping):
                yield from _iter_strings(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _iter_strings(item)
    elif value is not None:
        yield str(value)
