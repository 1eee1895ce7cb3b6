"""Translate `build`: the folder travels to the node that runs the service, and the node makes the image."""

import posixpath
from collections.abc import Iterable
from collections.abc import Mapping as Variables
from typing import Any, Final

from capabilities.rules.product import DMS
from deployments.compose import compose_fields
from deployments.compose.allowance_notes import record_needed_allowance
from deployments.compose.notes import ComposeSection
from deployments.compose.sizing import read_shm_size
from deployments.compose.storage.files import LocalFiles
from deployments.ensemble.text.tree import Mapping, Scalar
from deployments.ensemble.workload.build import BUILD, CONTEXT, DOCKERFILE, DOCKERFILE_MAX_BYTES, SECRETS
from deployments.ensemble.workload.options import HOST, NO_NETWORK
from deployments.formats.entries import FILE, FOLDER
from deployments.formats.repository import is_repository_address
from node.images.rules import normalize_image_name

BUILD_PATH_HINT = "to build it, name the folder and the Dockerfile as they lie beside the compose file"
UNSUPPORTED_REASONS: Final = {
    "additional_contexts": "further folders: put the files into this one",
    "cache_from": "a cache from elsewhere: the machine uses the steps of your earlier builds",
    "cache_to": "a cache for elsewhere: the steps stay on the machine",
    "provenance": "attestations: the image gets none",
    "sbom": "attestations: the image gets none",
    "isolation": "isolation: only images for Windows have it",
    "no_cache_filter": "single stages without the cache: `no_cache` repeats all of them",
    "ulimits": "limits: each step of a build has those of an ordinary container",
    "ssh": "keys: a build gets none; give it one as a secret",
    "tags": "tags: the image has one name",
    "platforms": "platforms: the image is made for the machine, or for the `platform` of the service",
    "privileged": "rights: each step of a build has those of an ordinary container",
    "entitlements": "rights: each step of a build has those of an ordinary container",
}


def read_build(
    service: ComposeSection, image: str, local_files: LocalFiles, environ: Variables[str, str]
) -> dict[str, Any]:
    """Return how the node makes the image; nothing if the folder cannot travel, which is noted."""
    node = service.take(BUILD)
    if node is None:
        return {}
    build = ComposeSection(
        service.notes,
        service.format_path(BUILD),
        node if isinstance(node, Mapping) else Mapping({}, node.mark, {}),
    )
    context = (node.text if isinstance(node, Scalar) else build.read_text(CONTEXT)) or "."
    missing = f"the build: the image {image[:80]} must be there"
    if is_repository_address(context) and local_files.detect_kind(context) != FOLDER:
        service.record_difference(BUILD, missing, f"{DMS} deploy lets the site fetch the repository")
        return {}
    if local_files.beside is not None and (
        missing_input := _describe_missing_input(build, context, local_files)
    ):
        # Compose runs an image that it has or can pull, and reads the folder only if it must build.
        if service.read_text("pull_policy") == BUILD:
            service.notes.record_error(build.path, node.mark, missing_input, BUILD_PATH_HINT)
        else:
            service.record_difference(BUILD, f"{missing}, because {missing_input}", BUILD_PATH_HINT)
        return {}
    file = _read_dockerfile(build, context, local_files) if local_files.beside is not None else {}
    digest = ""
    if local_files.beside is not None:
        # A Dockerfile beside the folder travels as text, but its own ignore file counts all the same.
        inline = build.read_text("dockerfile_inline")
        path = "" if inline else build.read_text("dockerfile") or DOCKERFILE
        digest = local_files.beside.pack_build_context(context, path, inline=inline)
    if not digest:
        service.record_difference(
            BUILD, missing, f"or let {DMS} deploy take the folder along, on the machine that has it"
        )
        return {}
    fields: dict[str, Any] = {CONTEXT: digest} | file
    if args := _read_pairs(build, "args", environ):
        fields["args"] = args
    if target := build.read_text("target"):
        fields["target"] = target
    if labels := _read_pairs(build, "labels", {}):
        fields["labels"] = labels
    if network := build.read_text("network"):
        if network in (NO_NETWORK, HOST):
            fields["network"] = network
        elif network != "default":
            build.record_difference(
                "network", "the build runs in the network of its deployment", "write none or host"
            )
        if network == HOST:
            record_needed_allowance(build, "network", "host_namespaces")
    if hosts := [
        f"{name}:{address}" for name, address in _read_pairs(build, "extra_hosts", {}, ":=").items()
    ]:
        fields["extra_hosts"] = hosts
    fields |= read_shm_size(build)
    fields |= {key: True for key in ("pull", "no_cache") if build.read_flag(key)}
    if secrets := _read_secrets(build, local_files):
        fields[SECRETS] = secrets
    for key in ("provenance", "sbom", "privileged"):
        if isinstance(option := build.node.items.get(key), Scalar) and option.text.lower() == "false":
            build.take(key)  # nothing is lost
    build.report_unread_fields(reasons=UNSUPPORTED_REASONS, known_fields=compose_fields.BUILD)
    return {BUILD: fields}


def share_builds(executions: Iterable[dict[str, Any]]) -> None:
    """Let services that name the image of another one, which is built, build the same."""
    all_executions = list(executions)
    built = {
        normalize_image_name(execution["image"]): execution[BUILD]
        for execution in all_executions
        if BUILD in execution
    }
    for execution in all_executions:
        if BUILD not in execution and (build := built.get(normalize_image_name(execution["image"]))):
            execution[BUILD] = build


def _read_secrets(build: ComposeSection, local_files: LocalFiles) -> list[dict[str, str]]:
    """Return the secrets that the Dockerfile can mount. Their `target` is their id there."""
    by_id: dict[str, dict[str, str]] = {}
    for path, row in build.read_list(SECRETS):
        name = target = row.text if isinstance(row, Scalar) else ""
        if isinstance(row, Mapping):
            section = ComposeSection(build.notes, path, row)
            name, target = (
                section.read_text("source"),
                section.read_text("target") or section.read_text("source"),
            )
            section.report_unread_fields(
                reasons=dict.fromkeys(("uid", "gid", "mode"), "the Dockerfile says this, in `RUN --mount`")
            )
        value = local_files.shared.get((SECRETS, name)) or {}
        # The node needs the value itself, also of a file that services get as a bundle.
        if FILE in value and (text := local_files.files(value[FILE])) is not None:
            value = {"content": text}
        if source_fields := {key: value[key] for key in ("secret", "content") if key in value}:
            by_id[target] = {"id": target} | source_fields
        elif value:
            hint = f"store it with {DMS} secrets set, and write `external: true`"
            build.notes.record_difference(path, row.mark, f"the secret {name[:60]!r} is no short text", hint)
        elif (SECRETS, name) not in local_files.shared:
            build.notes.record_error(
                path, row.mark, f"there is no {name[:60]!r} in `secrets`", "define it there"
            )
    return list(by_id.values())


def _describe_missing_input(build: ComposeSection, context: str, local_files: LocalFiles) -> str:
    """Say what a build lacks on this machine; an empty text if its folder and its Dockerfile are there."""
    if local_files.detect_kind(context) != FOLDER:
        return f"there is no folder {context[:80]}"
    if is_repository_address(context) or build.read_text("dockerfile_inline"):
        return ""
    place = posixpath.join(context, posixpath.normpath(build.read_text("dockerfile") or DOCKERFILE))
    return "" if local_files.detect_kind(place) == FILE else f"there is no file {place[:80]}"


def _read_dockerfile(build: ComposeSection, context: str, local_files: LocalFiles) -> dict[str, str]:
    if text := build.read_text("dockerfile_inline"):
        return {"dockerfile_inline": text}
    path = build.read_text("dockerfile")
    inside = posixpath.normpath(path or DOCKERFILE)
    if is_repository_address(context):
        if inside.startswith(("/", "..")):
            build.notes.record_error(
                build.format_path("dockerfile"),
                build.locate_key("dockerfile"),
                "it lies outside of the repository",
            )
    elif inside.startswith(("/", "..")):
        # It lies beside the folder, and does not travel with it.
        text = local_files.files(posixpath.join(context, inside)) or ""
        if not text:
            message = f"it is empty, no UTF-8 text, or larger than {DOCKERFILE_MAX_BYTES >> 10} KiB"
            build.notes.record_error(build.format_path("dockerfile"), build.locate_key("dockerfile"), message)
        return {"dockerfile_inline": text}
    return {"dockerfile": inside} if path else {}


def _read_pairs(
    build: ComposeSection, key: str, environ: Variables[str, str], separators: str = "="
) -> dict[str, str]:
    """Return a map, or a list of NAME=VALUE. A name without a value has that of the environment."""
    node = build.node.items.get(key)
    values: dict[str, str] = {}
    if isinstance(node, Mapping):
        rows = [
            (name, None if scalar.value is None else scalar.text)
            for name, scalar in build.read_scalar_map(key).items()
        ]
    else:
        texts = build.read_texts(key)
        rows = []
        for text in texts:
            at = min((text.find(sign) for sign in separators if sign in text), default=-1)
            rows.append((text, None) if at < 0 else (text[:at], text[at + 1 :]))
    for name, value in rows:
        if value is None and name not in environ and key == "args":
            continue  # as with compose, the default of the Dockerfile counts
        values[name] = environ.get(name, "") if value is None else value
    return values
