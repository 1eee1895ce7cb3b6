"""The routes that guest accounts may open. All others refuse them, also those that need only a login.

The view of an open route still checks its capability, and shows only the caller's rows.
"""

from typing import Any, Final

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.people.guest_scope import limit_lookups_for
from capabilities.rules.refusal import Refusal

_PAGES: Final = """
    bar bell help help-file help-page home-free invitation livez login login-link logout notices overview readyz
    search vanished

    costs nodes price-limit queue quota usage usage-stop

    deployments deployments-delete deployments-stop deployment-check deployment-new deployment-summary
    folder-selection template-gallery template-logo

    deployment deployment-allocation deployment-change deployment-continue deployment-delete deployment-details
    deployment-files deployment-head deployment-logs deployment-metrics deployment-network deployment-rollback
    deployment-series deployment-settings deployment-shutdown deployment-start deployment-stats deployment-terminal
    deployment-update deployment-usage deployment-versions
    allocation-files job-results job-results-download open open-port terminal

    array array-best array-cancel array-delete array-rerun array-results array-retry code-difference comparison

    schedules schedule schedule-act secrets secret-delete
    volumes volume volume-delete volume-download volume-files volume-new volume-upload
"""
_RESOURCES: Final = """
    api-root behavior behaviors me machine-list machine-detail

    deployment-list deployment-detail deployment-cancel deployment-difference deployment-earlier-results
    deployment-events deployment-periods deployment-plan deployment-promote deployment-restart deployment-results
    deployment-rollback deployment-scale deployment-start deployment-stop
    deploymentevent-list deploymentevent-detail deploymentevent-export part-list version-list version-detail

    allocation-list allocation-detail allocation-attempts allocation-content allocation-files allocation-logs
    allocation-newest-results allocation-newest-results-content allocation-restart allocation-results
    allocation-results-checkpoint allocation-results-checkpoint-chunks
    allocation-results-chunks allocation-results-copy allocation-results-copy-content allocation-results-fetched
    allocation-results-manifest allocation-results-metrics allocation-samples allocation-stop allocation-use

    array-list array-detail array-cancel array-retry array-tasks code code-archive code-difference comparison

    schedule-list schedule-detail schedule-pause schedule-resume schedule-run secret-list secret-detail
    volume-list volume-detail volume-content volume-files
"""
GUEST_ROUTES: Final = frozenset((*_PAGES.split(), *(f"api:{name}" for name in _RESOURCES.split())))


def can_open_route(identity: Identity, route: str) -> bool:
    """Say whether the route with this name is meant for the identity's kind of account."""
    return not identity.is_guest_account or route in GUEST_ROUTES


def confine_guest_request(request: Any) -> None:
    """Limit the names that a logged-in guest can look up, and raise Refusal unless the route is for guests."""
    identity = get_caller_identity(request)
    if not identity.is_guest_account:
        return
    request.guest_scope.enter_context(limit_lookups_for(identity))
    if not can_open_route(identity, request.resolver_match.view_name):
        raise Refusal(
            "not_authorized",
            "this part of the site is not open to guests",
            status=403,
            hint="ask the site's owner for an account with a role",
        )
