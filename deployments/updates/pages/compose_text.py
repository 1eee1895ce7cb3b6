"""The pages show a person's compose file in place of its translation, whenever both mean the same."""

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import KeyPath, parse_literal_yaml, set_yaml_values
from deployments.ensemble.text.placeholders import unescape_placeholders
from deployments.models import Version
from deployments.pages.editor import convert_to_ensemble_text
from deployments.pages.rules.settings import parse_variable_lines, read_service_settings
from deployments.submission.kept_options import build_placement_edits
from deployments.versions.selectors import find_compose_file


@dataclass(frozen=True)
class ComposeEditor:
    """Converts between the compose files and the ensembles of a deployment, starting from one of its versions."""

    version: Version

    @cached_property
    def stored_file(self) -> str:
        """The compose file from which the version descends; empty if there is none."""
        return find_compose_file(self.version)

    def translate(self, text: str) -> str:
        """Return the ensemble for a text. A machine that was chosen outside the file stays. Raise Refusal."""
        translation = convert_to_ensemble_text(text, self.version.deployment)
        if translation == text or self._chosen_placement is None:
            return translation
        written = _parse_written(translation)
        if written is None or _is_pinned(written):
            return translation
        return set_yaml_values(translation, build_placement_edits(written, self._chosen_placement))

    def express_as_compose(self, ensemble_text: str, compose_file: str = "") -> str:
        """Return a compose file, by default the stored one, with the settings of an ensemble.

        It is empty if no such file yields that ensemble, as when the file needs others from the person's computer.
        """
        compose_file = compose_file or self.stored_file
        if not compose_file or (wanted := _parse_written(ensemble_text)) is None:
            return ""
        try:
            translation = self.translate(compose_file)
            if _parse_written(translation) == wanted:
                return compose_file
            edited = _write_changed_settings(compose_file, translation, ensemble_text)
            return edited if _parse_written(self.translate(edited)) == wanted else ""
        except Refusal:
            return ""

    @cached_property
    def _chosen_placement(self) -> Ensemble | None:
        """The version's ensemble, if something other than its compose file has tied it to machines."""
        current = _parse_written(self.version.source) if self.stored_file else None
        if current is None or not _is_pinned(current):
            return None
        try:
            own = _parse_written(convert_to_ensemble_text(self.stored_file, self.version.deployment))
        except Refusal:
            return None
        return None if own is None or _is_pinned(own) else current


def express_version_as_compose(version: Version) -> str:
    """Return the compose file that yields a version; empty if there is none."""
    return ComposeEditor(version).express_as_compose(version.source)


def _parse_written(text: str) -> Ensemble | None:
    parsed = parse_ensemble(text, stored=True)
    return parsed.written or parsed.ensemble


def _is_pinned(ensemble: Ensemble) -> bool:
    return bool(ensemble.site) or any(node.peer for node in ensemble.nodes.values())


def _write_changed_settings(compose_file: str, translation: str, ensemble_text: str) -> str:
    """Return the compose file with what the service forms, `scale` or a hook have changed in its translation."""
    document = parse_literal_yaml(compose_file)
    services = document.get("services") if isinstance(document, dict) else None
    before = {settings.service: settings.values for settings in read_service_settings(translation)}
    edits: dict[KeyPath, object] = {}
    for settings in read_service_settings(ensemble_text):
        name = settings.service
        if name in before and isinstance(services, dict) and isinstance(service := services.get(name), dict):
            fields = _iter_changed_fields(service, before[name], settings.values)
            edits |= {("services", name, *path): value for path, value in fields}
    return set_yaml_values(compose_file, edits)


def _iter_changed_fields(
    service: Mapping[str, object], before: Mapping[str, str], after: Mapping[str, str]
) -> Iterator[tuple[KeyPath, object]]:
    changed = {name: value for name, value in after.items() if value != before.get(name)}
    if "image" in changed:
        yield ("image",), changed["image"]
    if "command" in changed:
        yield ("command",), list(map(_escape_for_compose, shlex.split(changed["command"])))
    if "copies" in changed:
        yield ("scale",) if "scale" in service else ("deploy", "replicas"), int(changed["copies"])
    if "ports" in changed:
        yield ("ports",), changed["ports"].split()
    if "cores" in changed and "cpus" in service:
        yield ("cpus",), float(changed["cores"])
    if "variables" in changed:
        old, new = (_read_variables(values["variables"]) for values in (before, after))
        written = environment if isinstance(environment := service.get("environment"), dict) else {}
        if list(written) == list(new):
            yield from ((("environment", key), value) for key, value in new.items() if old.get(key) != value)
        else:  # the order counts, too
            kept = {key: value for key, value in written.items() if key in new and old.get(key) == new[key]}
            yield ("environment",), new | kept


def _read_variables(lines: str) -> dict[str, str]:
    entries = (entry.partition("=") for entry in parse_variable_lines(lines))
    return {name: _escape_for_compose(value) for name, _, value in entries}


def _escape_for_compose(text: str) -> str:
    return text if "${secret:" in text else unescape_placeholders(text).replace("$", "$$")
