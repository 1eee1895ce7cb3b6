"""Translate the options that a container has in compose and in ensembles alike."""

from __future__ import annotations

from typing import Any

from deployments.spec.ensemble import units
from deployments.spec.ensemble.names import is_host_name
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.spec.ensemble.workload.model import GRACE, GRACE_MAX_S, Workload
from deployments.spec.ensemble.workload.options import LIMITS
from deployments.spec.translate.allowed import to_allow
from deployments.spec.translate.notes import Section
from deployments.spec.translate.sizing import shared_memory


def read_container(service: Section, label_files: dict[str, str]) -> dict[str, Any]:
    """Return the options in the form of the ensemble. `label_files` has the labels of `label_file`.

    In compose the image's own program is process 1 unless `init` is true, and some images insist on that.
    """
    found: dict[str, Any] = {"init": service.true("init")}
    if service.true("read_only"):
        found["read_only"] = True
    found |= shared_memory(service)
    if folders := service.texts("tmpfs"):
        found["tmpfs"] = folders
    if limits := _ulimits(service):
        found["ulimits"] = limits
    if text := service.text(GRACE):
        found |= _grace(service, text)
    if is_host_name(name := service.text("hostname")):
        found["hostname"] = name
    elif name:
        service.lost("hostname", f"{name[:60]!r} is no host name", "letters, digits, and inner - and .")
    if hosts := _hosts(service):
        found["extra_hosts"] = hosts
    if service.true("stdin_open"):
        found["stdin_open"] = True
    found |= _as_written(service)
    if labels := label_files | _pairs(service, "labels"):
        found["labels"] = labels
    return found | _owners(service)


def _as_written(service: Section) -> dict[str, str | list[str]]:
    """Return the members that a service and a workload have alike."""
    given: dict[str, str | list[str]] = {}
    for key, declared in Workload.members().items():
        if declared.as_in_compose:
            # `dns: ${UNSET}` asks for nothing.
            listed = declared.form.default == ()
            given[key] = list(filter(None, service.texts(key))) if listed else service.text(key)
    return {key: value for key, value in given.items() if value}


def _owners(service: Section) -> dict[str, Any]:
    """Return the options that the node's owner must allow, and note them."""
    found: dict[str, Any] = {}
    if devices := [text for path, row in service.rows("devices") if (text := _device(service, path, row))]:
        found["devices"] = devices
    for key in ("device_cgroup_rules", "security_opt"):
        rows = service.texts(key)
        # Many files turn SELinux off for mounted folders. The node sets the labels of its volumes itself.
        if kept := [text for text in rows if not text.startswith("label")]:
            found[key] = kept
        if len(kept) < len(rows):
            service.lost(key, "SELinux labels: those of the node apply")
    if settings := _pairs(service, "sysctls"):
        found["sysctls"] = settings
    for key, allowance in (
        ("devices", "devices"),
        ("device_cgroup_rules", "devices"),
        ("security_opt", "security_options"),
        ("sysctls", "security_options"),
    ):
        if key in found and not all(str(text).startswith("no-new-privileges") for text in found[key]):
            to_allow(service, key, allowance)
    return found


def _device(service: Section, path: str, row: Tree) -> str:
    """Return a device as `source:target:permissions`."""
    if isinstance(row, Mapping):
        part = Section(service.notes, path, row)
        texts = [part.text(key) for key in ("source", "target", "permissions")]
        part.rest()
        # A device that CDI names has no path.
        return ":".join(filter(None, texts)) if texts[0].startswith("/") else texts[0]
    return row.text if isinstance(row, Scalar) else ""


def _pairs(service: Section, key: str) -> dict[str, str]:
    """Return a map, or a list of NAME=TEXT, as a map."""
    node = service.take(key)
    if isinstance(node, Mapping):
        return {name: "" if item.value is None else item.text for name, item in service.pairs(key).items()}
    texts = [text.partition("=") for text in service.texts(key)]
    return {name: text for name, _, text in texts}


def _grace(service: Section, text: str) -> dict[str, str]:
    try:
        longer = units.duration_ns(text) > GRACE_MAX_S * 1e9
    except units.UnitFault as fault:
        service.lost(GRACE, str(fault), "such as 1m30s")
        return {}
    if longer:
        service.lost(GRACE, f"{text[:40]} is too long: it is {GRACE_MAX_S:g}s here")
    return {GRACE: f"{GRACE_MAX_S:g}s" if longer else text}


def _ulimits(service: Section) -> dict[str, Any]:
    limits = service.part("ulimits")
    found: dict[str, Any] = {}
    for name in limits.node.items if limits else ():
        assert limits is not None
        node = limits.take(name)
        both = limits.part(name) if isinstance(node, Mapping) else None
        soft, hard = (_number(both.take(key) if both else node) for key in ("soft", "hard"))
        if name not in LIMITS:
            limits.lost(name, f"the limit {name[:20]}: a workload cannot set it")
        elif soft is None and hard is None:
            limits.lost(name, "a limit is a number, or a map with soft and hard")
        else:
            found[name] = {"soft": hard if soft is None else soft, "hard": soft if hard is None else hard}
    return found


def _number(node: object) -> int | None:
    text = node.text if isinstance(node, Scalar) else ""
    try:
        return int(text)
    except ValueError:
        return None


def _hosts(service: Section) -> list[str]:
    """Return NAME:ADDRESS for each address. A row may have several, and brackets around one of IPv6."""
    rows = (text.partition("=" if "=" in text else ":") for text in service.texts("extra_hosts"))
    return [f"{name}:{one.strip('[]')}" for name, _, addresses in rows for one in addresses.split(",")]
