"""Read the environment variables of a service: `environment` as list or map, `env_file`, and `label_file`."""

from collections.abc import Mapping as Variables

from deployments.compose.notes import ComposeSection
from deployments.compose.project.interpolation import chain_variables
from deployments.compose.project.reader import BytesFileReader
from deployments.compose.project.variables import read_variables
from deployments.ensemble.names import ENVIRONMENT
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar

_PUT_BESIDE = "put it beside the compose file and deploy that folder"


def read_environment(
    service: ComposeSection, contents: BytesFileReader, environ: Variables[str, str]
) -> list[str]:
    """Return the `KEY=VALUE` entries of a service. `environment` overrides `env_file`."""
    entries = read_environment_entries(service)
    # Values in files may name the service's own variables, too. Those of the project come first.
    own = {key: value for key, value, _, _ in entries if value is not None}
    variables = _read_env_files(service, contents, chain_variables(environ, own))
    for key, value, path, mark in entries:
        if value is None:
            value = environ.get(key)
            if value is None:
                variables.pop(key, None)
                service.notes.record_difference(
                    path, mark, f"{key} takes its value from the environment, where it is not set"
                )
                continue
        variables[key] = value
    kept = []
    for key, value in variables.items():
        if not ENVIRONMENT.fullmatch(key):
            service.notes.record_difference(
                service.format_path("environment"),
                service.locate_key("environment"),
                f"{key[:60]!r} is no name of a variable",
                "it has no spaces",
            )
        else:
            kept.append(f"{key}={value}")
    return kept


def read_label_files(
    service: ComposeSection, contents: BytesFileReader, environ: Variables[str, str]
) -> dict[str, str]:
    """Return the labels in the files of `label_file`, which are written as those of `env_file`."""
    labels: dict[str, str] = {}
    for name in service.read_texts("label_file"):
        if (content := contents(name)) is None:
            where, mark = service.format_path("label_file"), service.locate_key("label_file")
            service.notes.record_error(where, mark, f"the file {name[:80]} cannot be read", _PUT_BESIDE)
        else:
            labels |= read_variables((name, content), chain_variables(labels, environ), service.notes)
    return labels


def read_environment_entries(service: ComposeSection) -> list[tuple[str, str | None, str, SourcePosition]]:
    """Return key, value, path and place of each entry of `environment`. A lone key has the value None."""
    node = service.take("environment")
    path = service.format_path("environment")
    entries: list[tuple[str, str | None, str, SourcePosition]] = []
    if isinstance(node, Mapping):
        for key, item in node.items.items():
            if isinstance(item, Scalar):
                # Compose takes the value of a lone key from the environment; `KEY: ""` is an empty value.
                value = None if item.value is None else item.text
                entries.append((key, value, join_field_path(path, key), node.locate_key(key)))
            else:
                service.notes.record_error(
                    join_field_path(path, key), node.locate_key(key), "a variable must be one value"
                )
        return entries
    for where, item in service.read_list("environment"):
        if isinstance(item, Scalar):
            key, equals, value = item.text.partition("=")
            entries.append((key, value if equals else None, where, item.mark))
        else:
            service.notes.record_error(where, item.mark, "write KEY=VALUE")
    return entries


def _read_env_files(
    service: ComposeSection, contents: BytesFileReader, environ: Variables[str, str]
) -> dict[str, str]:
    variables: dict[str, str] = {}
    for where, item in service.read_list("env_file"):
        name, required, form = "", True, ""
        if isinstance(item, Mapping):
            entry = ComposeSection(service.notes, where, item)
            name, required = entry.read_text("path"), entry.read_text("required").lower() != "false"
            form = entry.read_text("format")
            entry.report_unread_fields()
        elif isinstance(item, Scalar):
            name = item.text
        content = contents(name) if name else None
        if content is None:
            if required:
                hint = f"{_PUT_BESIDE}, or write `{{path: {name[:80]}, required: false}}`"
                service.notes.record_error(where, item.mark, f"the file {name[:80]} cannot be read", hint)
        elif form not in ("", "raw"):
            service.notes.record_error(
                where, item.mark, f"the format {form[:20]!r} is none of compose's", "write raw"
            )
        else:
            variables |= read_variables((name, content), environ, service.notes, raw=form == "raw")
    return variables
