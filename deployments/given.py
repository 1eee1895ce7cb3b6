"""An ensemble as somebody has given it, and what the site adds to it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from capabilities.models import Identity
from deployments.lifecycle.sleep.rules import with_sleep
from deployments.placement.quota.services import limits_of
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.spec.ensemble import Parsed, parse, parse_document
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.dataset.selectors import with_datasets
from deployments.storage.image.services import with_images
from deployments.storage.secret.services import with_logins
from deployments.storage.volume.services import volumes_adopted
from node.capability.rules.preferences import GPU_SLEEP, GPU_SLEEP_MAX
from node.selectors import host_node


@dataclass(frozen=True, slots=True)
class Given:
    """A submitted ensemble: the result of parsing it, and its text. Stored work adds the owners of its names."""

    parsed: Parsed
    text: str
    name_owners: NameOwners = NO_OWNERS


def read_given(ensemble: str | Mapping[str, Any], *, strict: bool = False) -> Given:
    """Parse an ensemble; raise Refusal `invalid_ensemble` with all errors and their lines.

    With `strict`, raise Refusal `warnings` if there are any warnings.
    """
    if isinstance(ensemble, str):
        given = Given(parse(ensemble), ensemble)
    else:
        text = json.dumps(ensemble, ensure_ascii=False, indent=2)
        # An object with only V1 comes from a parser. Any other was written by a person: report lines and placeholders.
        given = Given(parse_document(ensemble) if set(ensemble) == {"V1"} else parse(text), text)
    given.parsed.required()
    if strict:
        given.parsed.strictly()
    return given


def completed(
    owner: Identity, ensemble: Ensemble, name_owners: NameOwners = NO_OWNERS
) -> tuple[Ensemble, list[str]]:
    """Return the ensemble as a version stores it, with what the site adds for its owner, and notices about that."""
    config = with_images(owner, with_logins(owner, ensemble), name_owners)
    config = with_datasets(owner, config, name_owners)
    config, of_runtime = bound_runtime(owner, volumes_adopted(owner, config))
    preferences = (
        host_node().preferences if any(spec.resources.gpus for spec in config.allocations.values()) else {}
    )
    default_s, most_s = (3_600 * preferences.get(name, 0.0) for name in (GPU_SLEEP, GPU_SLEEP_MAX))
    config, of_sleep = with_sleep(config, default_s=default_s, most_s=most_s)
    return config, of_runtime + of_sleep


def with_runtime(config: Ensemble, max_runtime_s: float | None) -> Ensemble:
    """Return the ensemble with this `max_runtime`, unless its own is shorter."""
    if max_runtime_s is None:
        return config
    asked_ns = max(1, int(max_runtime_s * 10**9))
    return replace(config, max_runtime_ns=min(config.max_runtime_ns or asked_ns, asked_ns))


def bound_runtime(owner: Identity, config: Ensemble) -> tuple[Ensemble, list[str]]:
    """Return the ensemble, with the owner's quota as `max_runtime` if it has none, and notices about that."""
    limit = limits_of(owner)[0].running_time_s
    if limit is None or config.max_runtime_ns:
        return config, []
    text = f"max_runtime: {limit} s, the quota of running time"
    return replace(config, max_runtime_ns=limit * 10**9), [text]
