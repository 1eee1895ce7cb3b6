"""Stores which sites a person accepts, and who wants own machines only."""

from django.db import transaction

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Refusal
from deployments.consent.selectors import list_accepted_sites
from deployments.models import AcceptedSite, Deployment, OwnMachinesRule
from deployments.rules.consent import Machines
from deployments.rules.events import EventKind
from deployments.selectors import build_queued_filter
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import record_timeline_event
from deployments.statements.submission import AllowedMachinesChanged
from node.models import Peer
from node.peers.selectors.machines import find_site
from node.wake import enqueue_on_commit


def set_site_acceptance(person: Identity, key: str, *, accepted: bool) -> None:
    """Let a person's work run on the site with this name or DID, or take that back."""
    candidates = list(Peer.objects.values_list("did", flat=True)) if accepted else list_accepted_sites(person)
    did = site.did if (site := find_site(key)) else key  # an accepted site may be forgotten by now
    if did not in candidates:
        text = f"this site knows no site {key!r}" if accepted else f"{person} has not accepted a site {key!r}"
        raise Refusal("not_found", text, status=404, hint="give the name that a plan shows, or the DID")
    with transaction.atomic():
        if not accepted:
            AcceptedSite.objects.filter(identity=person, site=did).delete()
        else:
            accept_site(person=person, site_did=did)


def accept_site(*, person: Identity, site_did: str, **_: object) -> None:
    """Let a person's work run on a site. This also receives the signal `agreement_made`."""
    if AcceptedSite.objects.get_or_create(identity=person, site=site_did)[1]:
        _wake_queued_deployments(person)


def _wake_queued_deployments(person: Identity) -> None:
    """Let the person's queued deployments ask for bids now: accepting a site ends their pause."""
    queued = Deployment.objects.filter(build_queued_filter(), owner=person).exclude(machines=Machines.OWN)
    for key in queued.values_list("pk", flat=True):
        enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")


def set_own_machines_only(subject: Identity | Team, *, only: bool) -> None:
    """Keep the work of a person or a team on this site's machines from its next placement on, or end that."""
    person, team = (None, subject) if isinstance(subject, Team) else (subject, None)
    if only:
        OwnMachinesRule.objects.get_or_create(identity=person, team=team)
    else:
        OwnMachinesRule.objects.filter(identity=person, team=team).delete()


def set_deployment_machines(deployment: Deployment, machines: Machines, actor: Identity) -> None:
    """Store another choice for one deployment. It counts from the next placement on."""
    Deployment.objects.filter(pk=deployment.pk).update(machines=machines)
    event = AllowedMachinesChanged(machines, str(deployment.owner), str(actor))
    record_timeline_event(deployment, EventKind.NOTICE, event, actor=actor.did)
