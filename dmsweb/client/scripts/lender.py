"""Predicts whose machine a job gets, before its files are chosen."""

from dataclasses import dataclass

from dmsweb.client import answers
from dmsweb.client.session import SiteSession, suppress_missing_or_forbidden
from dmsweb.client.submission import build_on_field


@dataclass(frozen=True, slots=True)
class Lender:
    """Another owner's site on which a job is likely to run. `did` is empty if it may be any."""

    did: str = ""
    name: str = "another owner's machine"


def predict_lender(session: SiteSession, ensemble: str, *, on: str) -> Lender | None:
    """Return the site on which a job would start now; None if it starts or waits on the person's own machines."""

    def fetch_plan(machines: str) -> answers.PlanResponse:
        request = {"Ensemble": ensemble, "Machines": machines, "Queue": True, **build_on_field(on)}
        return session.call("/dms/node/deployment/plan", request)

    with suppress_missing_or_forbidden():  # some tokens may only deploy
        for place in fetch_plan("accepted")["placements"]:
            return Lender(place["site"], place["site_name"]) if place["site"] else None
        if fetch_plan("own")["would_queue"]:
            return None
    return Lender()
