"""Translate the options that a container has in compose and in ensembles alike."""

from typing import Any

from capabilities.rules import units
from deployments.compose.allowance_notes import record_needed_allowance
from deployments.compose.notes import ComposeSection
from deployments.compose.sizing import read_shm_size
from deployments.ensemble.names import is_host_name
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.ensemble.workload.model import GRACE, GRACE_MAX_S, Workload
from deployments.ensemble.workload.options import LIMITS


def read_container(service: ComposeSection, label_files: dict[str, str]) -> dict[str, Any]:
    """Return the options in the form of the ensemble. `label_files` has the labels of `label_file`.

    In compose the image's own program is process 1 unless `init` is true, and some images insist on that.
    """
    options: dict[str, Any] = {"init": service.read_flag("init")}
    if service.read_flag("read_only"):
        options["read_only"] = True
    options |= read_shm_size(service)
    if limits := _read_ulimits(service):
        options["ulimits"] = limits
    if text := service.read_text(GRACE):
        options |= _read_grace_period(service, text)
    if is_host_name(name := service.read_text("hostname")):
        options["hostname"] = name
    elif name:
        service.record_difference(
            "hostname", f"{name[:60]!r} is no host name", "letters, digits, and inner - and ."
        )
    if hosts := _read_extra_hosts(service):
        options["extra_hosts"] = hosts
    if service.read_flag("stdin_open"):
        options["stdin_open"] = True
    options |= _copy_shared_options(service)
    if labels := label_files | _read_pairs(service, "labels"):
        options["labels"] = labels
    return options | _read_restricted_options(service)


def _copy_shared_options(service: ComposeSection) -> dict[str, str | list[str]]:
    """Return the members that a service and a workload have alike."""
    options: dict[str, str | list[str]] = {}
    for key, declared in Workload.get_declared_fields().items():
        if declared.as_in_compose:
            # `dns: ${UNSET}` asks for nothing.
            is_list = declared.form.default == ()
            options[key] = list(filter(None, service.read_texts(key))) if is_list else service.read_text(key)
    return {key: value for key, value in options.items() if value}


def _read_restricted_options(service: ComposeSection) -> dict[str, Any]:
    """Return the options that the node's owner must allow, and note them."""
    options: dict[str, Any] = {}
    if devices := [
        text for path, row in service.read_list("devices") if (text := _read_device(service, path, row))
    ]:
        options["devices"] = devices
    for key in ("device_cgroup_rules", "security_opt"):
        rows = service.read_texts(key)
        # Many files turn SELinux off for mounted folders. The node sets the labels of its volumes itself.
        if kept := [text for text in rows if not text.startswith("label")]:
            options[key] = kept
        if len(kept) < len(rows):
            service.record_difference(key, "SELinux labels: those of the machine apply")
    if settings := _read_pairs(service, "sysctls"):
        options["sysctls"] = settings
    for key, allowance in (
        ("devices", "devices"),
        ("device_cgroup_rules", "devices"),
        ("security_opt", "security_options"),
        ("sysctls", "security_options"),
    ):
        if key in options and not all(str(text).startswith("no-new-privileges") for text in options[key]):
            record_needed_allowance(service, key, allowance)
    return options


def _read_device(service: ComposeSection, path: str, row: Tree) -> str:
    """Return a device as `source:target:permissions`."""
    if isinstance(row, Mapping):
        part = ComposeSection(service.notes, path, row)
        texts = [part.read_text(key) for key in ("source", "target", "permissions")]
        part.report_unread_fields()
        # A device that CDI names has no path.
        return ":".join(filter(None, texts)) if texts[0].startswith("/") else texts[0]
    return row.text if isinstance(row, Scalar) else ""


def _read_pairs(service: ComposeSection, key: str) -> dict[str, str]:
    """Return a map, or a list of NAME=TEXT, as a map."""
    node = service.take(key)
    if isinstance(node, Mapping):
        return {
            name: "" if item.value is None else item.text
            for name, item in service.read_scalar_map(key).items()
        }
    texts = [text.partition("=") for text in service.read_texts(key)]
    return {name: text for name, _, text in texts}


def _read_grace_period(service: ComposeSection, text: str) -> dict[str, str]:
    try:
        longer = units.parse_duration_ns(text) > GRACE_MAX_S * 1e9
    except units.InvalidQuantityError as error:
        service.record_error(GRACE, str(error), "such as 1m30s")
        return {}
    if longer:
        service.record_difference(GRACE, f"{text[:40]} is too long: it is {GRACE_MAX_S:g}s here")
    return {GRACE: f"{GRACE_MAX_S:g}s" if longer else text}


def _read_ulimits(service: ComposeSection) -> dict[str, Any]:
    limits = service.read_section("ulimits")
    ulimits: dict[str, Any] = {}
    for name in limits.node.items if limits else ():
        assert limits is not None
        node = limits.take(name)
        both = limits.read_section(name) if isinstance(node, Mapping) else None
        soft, hard = (_parse_integer(both.take(key) if both else node) for key in ("soft", "hard"))
        if name not in LIMITS:
            limits.record_difference(name, f"the limit {name[:20]}: a workload cannot set it")
        elif soft is None and hard is None:
            limits.record_error(name, "a limit is a number, or a map with soft and hard")
        else:
            ulimits[name] = {"soft": hard if soft is None else soft, "hard": soft if hard is None else hard}
    return ulimits


def _parse_integer(node: object) -> int | None:
    text = node.text if isinstance(node, Scalar) else ""
    try:
        return int(text)
    except ValueError:
        return None


def _read_extra_hosts(service: ComposeSection) -> list[str]:
    """Return NAME:ADDRESS for each address. A row may have several, and brackets around one of IPv6."""
    rows = (text.partition("=" if "=" in text else ":") for text in service.read_texts("extra_hosts"))
    return [
        f"{name}:{address.strip('[]')}" for name, _, addresses in rows for address in addresses.split(",")
    ]
