"""The context of the page "New deployment", and of the parts of it that answer while somebody types."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlencode

from django.http import HttpRequest
from django.utils import timezone

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.access.sharing.teams import own_teams
from deployments.lifecycle.schedule.rules import CHOICES, in_zone, recurrence_of
from deployments.pages.editor import converted
from deployments.pages.examples import examples
from deployments.pages.form import rules
from deployments.pages.form.asking import RecentBids
from deployments.pages.form.draft import FORM, Draft, offered
from deployments.pages.form.many import ARRAY_NEW, Many
from deployments.pages.form.places import SizeOffer, machine_name
from deployments.pages.form.summary import Options, Planner
from deployments.spec.ensemble import parse
from deployments.spec.ensemble.keywords import keywords
from deployments.spec.ensemble.model import Timing
from deployments.spec.ensemble.parse import has_schedule
from deployments.spec.template.folder import own_folder
from deployments.spec.template.library import FIRST, catalogued
from deployments.spec.template.rules import FOLDER, MORE, Field, Kind, Template
from deployments.storage.secret.selectors import usable_by
from deployments.storage.volume.told import names_there
from node.actors.invocation import can_invoke
from node.models import Peer
from node.selectors import get_own_site_name

NEW: Final = "/dms/node/deployment/new"
PLAN: Final = "/dms/node/deployment/plan"
SCHEDULE_SET: Final = "/dms/node/deployment/schedule/set"
SECRET_SET: Final = "/dms/node/deployment/secret/set"  # noqa: S105
# The icons of our templates, in the order in which the page offers them.
ICONS: Final = {
    FIRST: "box",
    "jupyterlab": "notebook",
    "vs-code": "code",
    "workspace": "terminal-2",
    "pytorch": "flame",
    "torchrun": "flame",
    "dask": "topology-star-3",
    "mlflow": "chart-line",
    "ollama": "message",
    "llama-cpp": "message",
    "vllm": "cpu",
    "postgresql": "database",
    "minio": "archive",
    "static-site": "world",
}
# The first template, and one app. Between them stand the compose file and the Git address.
TILES: Final = 2
ROWS_OPEN: Final = 6
# Fields about files come after those about what runs and where.
OF_FILES: Final = (Kind.PATHS, Kind.MOUNTS, Kind.VOLUME, Kind.SECRET)


@dataclass(frozen=True, slots=True)
class Tile:
    """A template with its icon."""

    template: Template
    icon: str

    @property
    def brief(self) -> str:
        """The beginning of its description, which fits on the tile."""
        return re.split(r"[.,] |\.$", self.template.about, maxsplit=1)[0]


@dataclass(frozen=True, slots=True)
class Row:
    """A field with its value, and what is wrong with that."""

    field: Field
    value: str
    fault: Refusal | None = None


def answers(request: HttpRequest, draft: Draft, options: Options, *, asks: bool) -> dict[str, object]:
    """Return the summary, the sizes and the machines. `asks`: other sites may be asked, which takes time."""
    identity = get_caller_identity(request)
    context: dict[str, object] = {
        "asked": draft,
        "options": options,
        "glyph": ICONS.get(draft.template.name, "box") if draft.mode == FORM else "code",
        "where": rules.first_of(draft.template, Kind.NODE),
        "takes_secrets": any(one.kind in (Kind.VARIABLES, Kind.SECRET) for one in draft.template.fields),
        "site_name": get_own_site_name(),
        "sizes": [SizeOffer(size) for size in rules.sizes_of(draft.template)],
        "wrong": draft.fault.members.get("field", "") if draft.fault else "",
    }
    context |= _of_array(options.many, draft)
    context |= _foreseen(options)
    with suppress(Refusal):
        words = options.words if options.when else [*options.words, "--wait"]
        context["command"] = rules.command_for(draft.ensemble(), words)
    if not can_invoke(identity, PLAN):
        return context
    planner = Planner(identity, options, RecentBids(asks=asks))
    context |= {"summary": planner.summary(draft), "own_only": planner.own_only}
    if draft.mode == FORM:
        places = planner.places(draft) if rules.first_of(draft.template, Kind.NODE) else []
        context |= {"sizes": planner.sizes(draft), "cards": planner.list_cards(draft), "places": places}
    return context | {"pending": bool(planner.bids.unasked)}


def _of_array(many: Many, draft: Draft) -> dict[str, object]:
    """Return the form's array in words, or what is wrong with it."""
    if not many:
        return {}
    ensemble = None
    with suppress(Refusal):  # the summary tells the faults of the text
        ensemble = parse(converted(draft.source())).ensemble
    try:
        return {"many": many, "many_told": many.told(ensemble)}
    except Refusal as refusal:
        return {"many": many, "many_fault": refusal}


def _foreseen(options: Options) -> dict[str, object]:
    """Return the form's schedule in words with its next times, or what is wrong with it."""
    if not options.when:
        return {}
    try:
        found = recurrence_of(Timing(options.when, time_zone=options.time_zone))
    except Refusal as refusal:
        return {"when_fault": refusal}
    return {
        "when_words": found.words,
        "when_next": in_zone(found.list_next_due(timezone.now(), 3), found.zone),
    }


def page(request: HttpRequest, draft: Draft, options: Options, *, asks: bool) -> dict[str, object]:
    """Return the context of the whole page; see `answers` for `asks`."""
    identity = get_caller_identity(request)
    tiles = _tiles(draft)
    usable = sorted({row.full_name for row in usable_by(identity).found.values()})
    context: dict[str, object] = {
        "tiles": tiles[:TILES],
        "more_tiles": tiles[TILES:],
        "more_count": sum(not tile.template.catalogue for tile in tiles)
        + len(catalogued(own_folder()))
        - TILES,
        "may_deploy": can_invoke(identity, NEW),
        "may_array": can_invoke(identity, ARRAY_NEW),
        "may_set_secret": can_invoke(identity, SECRET_SET),
        "teams": own_teams(identity, NEW),
        "pooled": Peer.objects.exists(),
        "secrets": usable,
        "may_schedule": can_invoke(identity, SCHEDULE_SET),
        "scheduling": bool(options.when) or has_schedule(draft.text or ""),
        "choices": CHOICES,
        "start": request.POST.get("start", request.GET.get("start", "")),
        "and_on": f"&{urlencode({'on': on})}" if (on := draft.pinned or draft.machine) else "",
    }
    if draft.mode == FORM:
        context |= _rows(draft, sent=request.method == "POST") | {"volumes": sorted(names_there(identity))}
    else:
        context |= {"source": draft.text, "examples": examples(), "keywords": keywords()}
        context["machine_name"] = draft.machine and machine_name(draft.machine)
    return context | answers(request, draft, options, asks=asks)


def _tiles(draft: Draft) -> list[Tile]:
    """Return all templates. The chosen one is among the first, which are in view."""
    order = {name: number for number, name in enumerate(ICONS)}
    found = sorted(offered().values(), key=lambda one: order.get(one.name, len(order)))
    found += [draft.template] if draft.template.catalogue else []
    if draft.template in found[TILES:]:
        found.remove(draft.template)
        found.insert(TILES - 1, draft.template)
    return [Tile(one, ICONS.get(one.name, "box")) for one in found]


def _rows(draft: Draft, *, sent: bool) -> dict[str, object]:
    """Return the fields in groups. An empty one is no fault until the form was `sent`."""
    template, fault = draft.template, draft.fault if sent or not draft.unfilled else None
    groups: dict[str, list[Row]] = {"first": [], "amounts": [], "files": [], "more": []}
    amounts, where = rules.amounts_of(template), rules.first_of(template, Kind.NODE)
    for one in template.fields:
        group = "more" if one.category == MORE else "files" if one.kind in OF_FILES else "first"
        own = fault if fault and fault.members.get("field") == one.name else None
        if one.name != where:
            groups["amounts" if one in amounts else group].append(Row(one, draft.values[one.name], own))
    in_view = len(groups["first"]) + len(groups["files"]) + bool(amounts) + bool(where)
    secret_field = draft.values.get(rules.first_of(template, Kind.SECRET))
    folder_in_view = not template.head and in_view + (secret_field is not None) < ROWS_OPEN
    changed = any(row.fault or row.value.strip() != row.field.default for row in groups["more"])
    return {
        "rows": groups,
        "folder_in_view": folder_in_view,
        "more_open": changed or draft.secrets or (draft.values.get(FOLDER) and not folder_in_view),
        "secret_variables": bool(rules.first_of(template, Kind.VARIABLES)),
        "secret_field": secret_field,
        "secrets_in_view": secret_field is not None,
    }
