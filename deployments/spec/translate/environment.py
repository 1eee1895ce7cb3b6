"""Read the environment variables of a service: `environment` as list or map, `env_file`, and `label_file`."""

from __future__ import annotations

from collections.abc import Mapping as Variables

from deployments.spec.ensemble.names import ENVIRONMENT
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.translate.notes import Section
from deployments.spec.translate.project.interpolation import layered
from deployments.spec.translate.project.read import Contents
from deployments.spec.translate.project.variables import read_variables


def read_environment(service: Section, contents: Contents, environ: Variables[str, str]) -> list[str]:
    """Return the `KEY=VALUE` entries of a service. `environment` overrides `env_file`."""
    given = entries_of(service)
    # Values in files may name the service's own variables, too. Those of the project come first.
    own = {key: value for key, value, _, _ in given if value is not None}
    found = _of_files(service, contents, layered(environ, own))
    for key, value, path, mark in given:
        if value is None:
            value = environ.get(key)
            if value is None:
                found.pop(key, None)
                service.notes.lost(
                    path, mark, f"{key} takes its value from the environment, where it is not set"
                )
                continue
        found[key] = value
    kept = []
    for key, value in found.items():
        if not ENVIRONMENT.fullmatch(key):
            service.notes.lost(
                service.at("environment"),
                service.mark("environment"),
                f"{key[:60]!r} is no name of a variable",
                "it has no spaces",
            )
        else:
            kept.append(f"{key}={value}")
    return kept


def read_label_files(service: Section, contents: Contents, environ: Variables[str, str]) -> dict[str, str]:
    """Return the labels in the files of `label_file`, which are written as those of `env_file`."""
    found: dict[str, str] = {}
    for name in service.texts("label_file"):
        if (content := contents(name)) is None:
            service.lost("label_file", f"the file {name[:80]} cannot be read", "put it beside the file")
        else:
            found |= read_variables((name, content), layered(found, environ), service.notes)
    return found


def entries_of(service: Section) -> list[tuple[str, str | None, str, Mark]]:
    """Return key, value, path and place of each entry of `environment`. A lone key has the value None."""
    node = service.take("environment")
    path = service.at("environment")
    found: list[tuple[str, str | None, str, Mark]] = []
    if isinstance(node, Mapping):
        for key, item in node.items.items():
            if isinstance(item, Scalar):
                # Compose takes the value of a lone key from the environment; `KEY: ""` is an empty value.
                value = None if item.value is None else item.text
                found.append((key, value, join(path, key), node.mark_of(key)))
            else:
                service.notes.lost(join(path, key), node.mark_of(key), "a variable must be one value")
        return found
    for where, item in service.rows("environment"):
        if isinstance(item, Scalar):
            key, equals, value = item.text.partition("=")
            found.append((key, value if equals else None, where, item.mark))
        else:
            service.notes.lost(where, item.mark, "write KEY=VALUE")
    return found


def _of_files(service: Section, contents: Contents, environ: Variables[str, str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for where, item in service.rows("env_file"):
        name, required, form = "", True, ""
        if isinstance(item, Mapping):
            entry = Section(service.notes, where, item)
            name, required = entry.text("path"), entry.text("required").lower() != "false"
            form = entry.text("format")
            entry.rest()
        elif isinstance(item, Scalar):
            name = item.text
        content = contents(name) if name else None
        if content is None:
            if required:
                service.notes.lost(
                    where, item.mark, f"the file {name[:80]} cannot be read", "put it beside the file"
                )
        elif form not in ("", "raw"):
            service.notes.refuse(
                where, item.mark, f"the format {form[:20]!r} is none of compose's", "write raw"
            )
        else:
            found |= read_variables((name, content), environ, service.notes, raw=form == "raw")
    return found
