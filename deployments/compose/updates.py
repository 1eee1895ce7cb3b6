"""Translate `deploy.update_config` and `deploy.rollback_config`. Their members mean the same in an ensemble."""

from deployments.compose.notes import ComposeSection
from deployments.compose.yaml_writer import CommentedText
from deployments.ensemble.fields.updates import UpdateSpec

_FIELDS = frozenset(UpdateSpec.get_declared_fields())


def read_updates(deploy: ComposeSection | None) -> dict[str, dict[str, str]]:
    """Return the members `update` and `rollback` of an allocation, as far as the service has them."""
    configs: dict[str, dict[str, str]] = {}
    for key in ("update", "rollback"):
        section = deploy.read_section(f"{key}_config") if deploy else None
        if section is None:
            continue
        # Variables make texts of numbers. The parser of ensembles judges the values.
        configs[key] = {
            name: CommentedText(text)
            for name in UpdateSpec.get_declared_fields()
            if (text := section.read_text(name))
        }
        section.report_unread_fields(known_fields=_FIELDS)
    return configs
