"""Finds the joined site that has a deployment, an array or a schedule.

No command does that itself. While a session has several sites, the first request that names such work selects one.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL
from dmsweb.client.history.database import open_history
from dmsweb.client.history.places import delete_places, list_places, save_place
from dmsweb.client.sites.survey import Survey, describe_refusal

if TYPE_CHECKING:
    from dmsweb.client.session import SiteSession

ID_PREFIX: Final = re.compile(r"[0-9a-f]{8,}")
# JOB@N is a version of a job, and ARRAY#N a task.
RUN_SUFFIX: Final = re.compile(r"[@#][0-9]+$")
# A site that no longer accepts this computer has nothing for it, either.
ABSENT_STATUSES: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN, HTTPStatus.UNAUTHORIZED)


class WorkKind(StrEnum):
    """The kinds of work that have names."""

    DEPLOYMENT = "deployment"
    ARRAY = "array"
    SCHEDULE = "schedule"

    def build_subject(self, name: str) -> str:
        """Return the subject under which the history knows the sites of work with this name."""
        return f"{self}:{name}"


JOB_OR_ARRAY: Final = (WorkKind.DEPLOYMENT, WorkKind.ARRAY)


@dataclass(frozen=True, slots=True)
class _Match:
    kind: WorkKind
    id: str
    has_ended: bool


def select_site_for_request(session: SiteSession, path: str, fields: Mapping[str, object]) -> None:
    """Select the site that has the work which a request names, if it names any. Raise Refusal."""
    if runs := fields.get("run"):
        run = runs[0] if isinstance(runs, list | tuple) else runs
        select_site_of_work(session, RUN_SUFFIX.sub("", str(run)), JOB_OR_ARRAY)
    elif path.startswith(("/dms/node/deployment/", "/dms/node/allocation/")) and (
        key := fields.get("ID") or fields.get("EnsembleID")
    ):
        kinds = [kind for kind in (WorkKind.ARRAY, WorkKind.SCHEDULE) if kind in path.split("/")]
        select_site_of_work(session, str(key), kinds or [WorkKind.DEPLOYMENT])


def select_site_of_work(
    session: SiteSession, key: str, kinds: Sequence[WorkKind] = (WorkKind.DEPLOYMENT,)
) -> None:
    """Select the site that has the work with this id or name. Raise Refusal if none has, or if it is unclear which.

    1. An id belongs to the first site that has it. A command that may send something lets the others contradict.
    2. A name is awaited from the sites to which this computer has sent it, or else from all.
    3. Work that has not ended comes before ended work, as within one site.
    4. If an awaited site has not responded, only a command that changes nothing goes on.

    The refusal `not_found` has `silent_sites`: the sites that may have the work, but have not responded.
    """
    survey = Survey(session, lambda site: _fetch_match(site, key, kinds))
    with open_history(session.home) as history:
        places = {site for kind in kinds for site in list_places(history, kind.build_subject(key))}
    places &= set(survey.sites)

    def list_id_owners() -> list[str]:
        owners = [site for site, match in survey.results.items() if match and match.id.startswith(key)]
        return owners if ID_PREFIX.fullmatch(key) else []

    def is_at_known_place() -> bool:
        return any(map(survey.results.get, places))

    survey.wait(lambda: bool(list_id_owners()) or (is_at_known_place() and places.isdisjoint(survey.pending)))
    if not (session.reads_only and list_id_owners()):
        survey.wait_briefly()
    if owners := list_id_owners():
        if owners[1:]:
            detail = f"several sites claim the id {key}: {', '.join(sorted(owners))}"
            raise Refusal("ambiguous", detail, status=409, hint="name the site with --url NAME")
        session.select_site(survey.sites[owners[0]])
        return

    for site, refusal in survey.refusals.items():
        if refusal.code == "ambiguous":
            raise Refusal(refusal.code, describe_refusal(site, refusal), status=409, hint=refusal.hint)
    matches = {site: match for site, match in sorted(survey.results.items()) if match}
    silent = sorted(places.intersection(survey.refusals) if is_at_known_place() else survey.refusals)
    with open_history(session.home) as history:
        for kind in kinds:
            delete_places(history, kind.build_subject(key), survey.results.keys() - matches.keys())
        for site, match in () if silent else matches.items():
            save_place(history, match.kind.build_subject(key), site)
    if not matches:
        raise _build_not_found_refusal(survey, key, kinds)

    site = _require_single_match(key, matches)
    if silent:
        reasons = "; ".join(describe_refusal(name, survey.refusals[name]) for name in silent)
        doubt = f"{site} has {key} ({matches[site].id[:8]}), but {' or '.join(silent)} may have another ({reasons})"
        if not session.reads_only:
            hint = f"for the one at {site}, give its id or add --url {site}"
            raise Refusal("ambiguous", doubt, status=409, hint=hint)
        session.output.log(doubt)
    session.select_site(survey.sites[site])


def _require_single_match(key: str, matches: Mapping[str, _Match]) -> str:
    sites = [site for site, match in matches.items() if not match.has_ended] or list(matches)
    if len(sites) > 1:
        choices = ", ".join(f"{matches[site].id[:8]} at {site}" for site in sites)
        hint = "give the id, or name the site with --url NAME"
        raise Refusal("ambiguous", f"several sites have {key}: {choices}", status=409, hint=hint)
    return sites[0]


def _build_not_found_refusal(survey: Survey[_Match | None], key: str, kinds: Sequence[WorkKind]) -> Refusal:
    if not survey.results:
        return survey.build_refusal()
    detail = f"no {' or '.join(kinds)} {key[:200]!r} at {' or '.join(sorted(survey.results))}"
    if survey.refusals:
        detail += f"; it may be at a site that does not answer ({'; '.join(survey.describe_refusals())})"
    hint = "give its name, its id, or the id's first 8 characters"
    return Refusal("not_found", detail, status=404, hint=hint, silent_sites=sorted(survey.refusals))


def _fetch_match(session: SiteSession, key: str, kinds: Sequence[WorkKind]) -> _Match | None:
    # `cp` appends an allocation to the name.
    keys = filter(None, (key, key.rpartition("/")[0]))
    for candidate, kind in ((candidate, kind) for candidate in keys for kind in kinds):
        try:
            return _fetch_work(session, candidate, kind)
        except Refusal as refusal:
            if refusal.status not in ABSENT_STATUSES:
                raise
    return None


def _fetch_work(session: SiteSession, key: str, kind: WorkKind) -> _Match:
    match kind:
        case WorkKind.DEPLOYMENT:
            deployment = session.deployment(key)
            has_ended = deployment["status"] in TERMINAL and not deployment.get("asleep_at")
            return _Match(kind, str(deployment["id"]), has_ended)
        case WorkKind.ARRAY:
            array = session.call("/dms/node/deployment/info/array", {"ID": key, "Limit": 0})["Array"]
            return _Match(kind, str(array["ID"]), "EndedAt" in array)
        case WorkKind.SCHEDULE:
            schedule = session.call("/dms/node/deployment/info/schedule", {"ID": key})
            return _Match(kind, str(schedule["ID"]), has_ended=False)
