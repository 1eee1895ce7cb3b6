"""A guest account tries every route, behavior and socket, and finds nothing of anybody else."""

import logging
import re
from datetime import timedelta
from html import unescape
from pprint import pformat
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.apps import apps
from django.conf import settings
from django.core.cache import cache
from django.test import AsyncClient, Client
from django.urls import get_resolver, resolve
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import get_site_identity
from capabilities.services import authorize, grant_capabilities
from capabilities.token.rules.chains import covered
from deployments.app_templates.library import BUILT_IN_FOLDER
from deployments.costs.services.contracts import LIVE as COSTS_GROUP
from deployments.exec.services import create_exec_session
from deployments.remote.services.bids import RECEIVED_REQUESTS_GROUP
from deployments.selectors import READ_RESULTS
from deployments.worker_interfaces import WORKER_INTERFACES, ExecCommand
from dmsweb.accounts.guest_rights import reconcile_guest_rights
from dmsweb.accounts.guest_routes import GUEST_ROUTES
from dmsweb.asgi import application
from dmsweb.sockets.live import filter_allowed_groups
from dmsweb.sockets.urls import websocket_urlpatterns
from node.actors.registry import REGISTRY
from node.guests.agreements import end_guest_agreement
from node.guests.rules import FETCH_CAPABILITIES, WORK_CAPABILITIES
from node.models import Onboarding
from node.notices.selectors import format_notices_group
from tests.support.guest_accounts import make_guest_account
from tests.support.web.access_matrix import roll_back_changes
from tests.support.web.guest_scene import (
    MARK,
    NOWHERE,
    PERSON_FIELDS,
    PLACE_FIELDS,
    GuestScene,
    iter_behavior_probes,
    iter_name_probes,
    iter_route_probes,
    read_text,
)
from tests.support.web.share_matrix import Probe
from tests.support.web.socket_client import PATIENCE_S, Socket
from tests.unit.dmsweb.access import CLOSED_TO_GUESTS

pytestmark = [pytest.mark.ci, pytest.mark.sqlite, pytest.mark.django_db(databases="__all__")]
GUEST_CAPABILITIES = (*FETCH_CAPABILITIES, *WORK_CAPABILITIES)
LINK = re.compile(r"""(?:href|action|data-live-url|data-chart)="(/[^"#]*)""")


@pytest.fixture
def site(people: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> GuestScene:
    # The traceback of a refusal would cost more than its request.
    caplog.set_level(logging.ERROR, logger="django.request")
    for name in ("probe", "logs", "terminals", "templates"):
        monkeypatch.setattr(WORKER_INTERFACES, name, None, raising=False)
    cache.clear()
    return GuestScene(people)


def is_open(key: str, probe: Probe) -> bool:
    """Say whether the behavior or route of a probe is meant for guests."""
    if key.startswith("/"):
        return key in GUEST_CAPABILITIES
    return resolve(probe.path).view_name in GUEST_ROUTES


def end_agreement(guest: Identity, by: Identity | None = None) -> None:
    end_guest_agreement(guest.guest_agreement, timezone.now(), by=by or guest)


def read_rows_of(owners: list[Identity]) -> dict[str, list[Any]]:
    """Return the rows of all tables that have an owner."""
    return {
        model.__name__: list(model._base_manager.filter(owner__in=owners).order_by("pk").values())
        for model in apps.get_models()
        if any(field.name == "owner" and field.related_model is Identity for field in model._meta.fields)
    }


@pytest.mark.quick
def test_each_behavior_below_a_capability_of_guests_is_decided() -> None:
    paths = {entry.path for entry in REGISTRY}
    below = {path for path in paths if covered(GUEST_CAPABILITIES, [path])}
    assert below - set(GUEST_CAPABILITIES) == CLOSED_TO_GUESTS, "open it to guests, or say that it is closed"
    assert set(GUEST_CAPABILITIES) - paths == {READ_RESULTS}
    assert set(FETCH_CAPABILITIES).isdisjoint(WORK_CAPABILITIES)


@pytest.mark.quick
def test_each_route_of_guests_exists() -> None:
    pages, (_, api) = get_resolver(), get_resolver().namespace_dict["api"]
    names = {*pages.reverse_dict, *(f"api:{name}" for name in api.reverse_dict)}
    assert GUEST_ROUTES - names == set()


def test_guest_is_refused_wherever_guests_are_not_named(site: GuestScene) -> None:
    reached = {}
    for key, probe in (*iter_route_probes(site.own), *iter_behavior_probes(site.own)):
        if is_open(key, probe) or "{id}" in key:
            continue
        response = site.try_out(probe)
        # A few REST routes serve everybody, and do not look at the caller.
        if response.status_code != 403 and response.status_code != site.try_out(probe, Client()).status_code:
            reached[key] = response.status_code
        elif leak := site.find_leak(probe, response):
            reached[key] = leak
    assert not reached, pformat(reached)
    assert site.browser.get("/admin/").status_code == 403


def test_guest_reaches_its_own_work_and_finds_nothing_of_others_there(site: GuestScene) -> None:
    probes = [
        pair for pair in (*iter_route_probes(site.own), *iter_behavior_probes(site.own)) if is_open(*pair)
    ]
    for path in (
        f"/search/?q={MARK[:3]}",
        "/usage/?by=site&period=month",
        f"/deployments/{site.job.pk}/details/",
    ):
        probes.append((path, Probe("GET", path, {}, names=False)))
    probes.append(("costs", Probe("GET", "/costs/", {"site": site.partner.did}, names=False)))
    probes.append(("events", Probe("GET", f"/api/v1/deployments/{site.job.pk}/events/", {}, names=False)))
    leaks, refused = {}, set()
    for key, probe in probes:
        response = site.try_out(probe)
        if leak := site.find_leak(probe, response):
            leaks[key] = leak
        if response.status_code in (401, 403, 500):
            refused.add(key)
    assert not leaks, pformat(leaks)
    assert refused == {
        "PATCH:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/",  # sets the team
        "POST:costs/",  # signs a statement
        "POST:login/link/<str:token>",  # the link is made up
        "/dms/computer/invite",  # needs a token without an expiry, as a computer has
    }
    # The same request does show the others to an administrator.
    listing = Probe("GET", "/deployments/", {}, names=False)
    admin = Client()
    admin.force_login(site.admin.user)
    assert site.find_leak(listing, site.try_out(listing, admin))


@pytest.mark.parametrize("kind", [Identity.Kind.USER, *Identity.GUEST_KINDS])
def test_guest_neither_sees_nor_changes_the_work_of_others(site: GuestScene, kind: str) -> None:
    other = next(things for things in site.others if things.owner.kind == kind)
    owners = [things.owner for things in site.others]
    before, leaks = read_rows_of(owners), {}
    for key, probe in (*iter_route_probes(other), *iter_behavior_probes(other)):
        if not (is_open(key, probe) and (probe.names or probe.body)) or probe.path == "/logout/":
            continue
        response = site.send(probe)
        if leak := site.find_leak(probe, response):
            leaks[key] = leak
        elif (
            probe.method == "GET"
            and response.status_code == 200
            and re.search(r"<(\w+:)?(pk|array|owner)>", key)
        ):
            leaks[key] = read_text(response)[:200]
    assert not leaks, pformat(leaks)
    assert read_rows_of(owners) == before


def test_guest_cannot_tell_a_known_name_from_an_unknown_one(site: GuestScene) -> None:
    def collect_refusals(fields: tuple[str, ...], name: str) -> dict[str, str]:
        probes = iter_name_probes(site.own, fields, name)
        responses = {
            key: site.try_out(probe) for key, probe in probes if key.split()[0] in GUEST_CAPABILITIES
        }
        return {
            key: reply.text.replace(name, "") for key, reply in responses.items() if reply.status_code >= 400
        }

    for fields, names in ((PLACE_FIELDS, ("partner", "machine")), (PERSON_FIELDS, ("bob", "guest"))):
        unknown = collect_refusals(fields, NOWHERE)
        assert unknown
        assert MARK not in str(unknown)
        for name in names:
            assert collect_refusals(fields, f"{MARK}-{name}") == unknown


@pytest.mark.parametrize("has_ended", [False, True])
def test_no_link_of_the_dashboard_leads_a_guest_to_a_refusal(site: GuestScene, has_ended: bool) -> None:
    if has_ended:
        end_agreement(site.guest, site.admin)
    sources, waiting, shown, refused = {"/": ""}, ["/"], set(), {}
    while waiting:
        url = waiting.pop()
        route = resolve(url.partition("?")[0]).view_name
        # Each page is opened once, and those of deployments once more for the job.
        page = (route, "/job/" in url or site.job.pk in url)
        if route not in GUEST_ROUTES | {"docs"}:
            refused[url] = sources[url]
        elif page not in shown and route != "logout":
            with roll_back_changes():
                response = site.browser.get(url, headers={"accept": "text/html"})
            if response.status_code == 403:
                refused[url] = sources[url]
            elif response.status_code != 302:
                shown.add(page)
            for link in map(unescape, [*LINK.findall(read_text(response)), response.get("Location", "")]):
                if link.startswith("/") and not link.startswith(settings.STATIC_URL) and link not in sources:
                    sources[link] = url
                    waiting.append(link)
    assert not refused, pformat(refused)
    assert {("deployment-logs", False), ("deployment-details", True)} <= shown
    assert (("volumes", False) in shown) is not has_ended


def test_guest_can_only_read_after_its_agreement(site: GuestScene) -> None:
    end_agreement(site.guest, site.admin)
    allocation = f"/api/v1/allocations/{site.own.deployment.allocations.get().pk}"
    assert {path for path in GUEST_CAPABILITIES if authorize(site.guest, path).allowed} == set(
        FETCH_CAPABILITIES
    )
    for tail in (
        "",
        "results/",
        "results/newest/",
        "results/manifest/",
        "results/copy/",
        "results/metrics/",
        "use/",
    ):
        assert site.program.get(f"{allocation}/{tail}").status_code not in (401, 403, 404), tail
    assert site.program.get(f"{allocation}/files/").status_code == 403
    assert MARK not in site.program.get("/api/v1/events/").text
    assert "true" in site.program.get(f"/api/v1/deployments/{site.job.pk}/").json()["source"]


def test_guest_sees_the_machines_by_their_bids(site: GuestScene) -> None:
    (lender,) = site.ask(site.guest, "/dms/node/deployment/plan/machines")["Sites"]
    (machine,) = lender["Machines"]
    assert (lender["DID"], machine["Name"], machine["State"]) == (
        get_site_identity().did,
        site.node.name,
        "ready",
    )
    assert machine["CenticoresFree"] > 0
    assert "Centicores" not in machine
    Onboarding.objects.all().delete()
    assert site.ask(site.guest, "/dms/node/deployment/plan/machines")["Sites"][0]["Machines"] == []


def test_guest_gets_only_the_built_in_templates(
    site: GuestScene, monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    monkeypatch.setattr("deployments.app_templates.folder.SITE_TEMPLATES_FOLDER", str(tmp_path))
    for file in BUILT_IN_FOLDER.glob("job.*"):
        (tmp_path / file.name.replace("job", MARK)).write_bytes(file.read_bytes())
    assert MARK in str(site.ask(site.admin, "/dms/node/deployment/list/templates"))
    assert MARK not in str(site.ask(site.guest, "/dms/node/deployment/list/templates"))
    # Under ASGI, the middleware and the view of a page run in different copies of the context.
    for person in (site.guest, site.admin):
        browser = AsyncClient()
        browser.force_login(person.user)
        page = async_to_sync(browser.get)("/deployments/new/").text
        assert (f"template={MARK}" in page) is (person == site.admin)


def test_guest_follows_only_its_own_live_groups(site: GuestScene) -> None:
    def list_groups(things: Any) -> list[str]:
        key, owner = things.deployment.pk, things.owner.pk
        groups = [f"deployment.{key}", f"stats.{key}", f"array.{things.scene.array}", f"identity.{owner}"]
        return [*groups, format_notices_group(owner)]

    foreign = [group for other in site.others for group in list_groups(other)]
    foreign += [f"node.{site.node.pk}", "team.1", COSTS_GROUP, RECEIVED_REQUESTS_GROUP]
    assert filter_allowed_groups(site.guest, [*foreign, *list_groups(site.own)]) == list_groups(site.own)


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_no_socket_gives_a_guest_the_work_of_others(site: GuestScene) -> None:
    async def read_first_reply(path: str) -> str:
        socket = Socket(application, path, [(b"authorization", f"Bearer {site.token}".encode())])
        reply = str(await socket.receive_output(PATIENCE_S)) if await socket.connect() else "refused"
        await socket.disconnect()
        return reply

    deployment = site.others[0].deployment
    allocation = deployment.allocations.get()
    _, exec_ticket = create_exec_session(
        allocation=allocation,
        volume=None,
        owner=site.admin,
        command=ExecCommand(argv=("true",)),
        source="rest",
        remote_addr="",
        now=timezone.now(),
    )
    port_ticket = site.ask(site.admin, "/dms/node/deployment/open", EnsembleID=deployment.pk, Port=1)[
        "Ticket"
    ]
    for pattern in {str(route.pattern) for route in websocket_urlpatterns} - {"ws/live/"}:
        path = pattern.replace("<str:ticket>", exec_ticket if "exec" in pattern else port_ticket)
        reply = async_to_sync(read_first_reply)("/" + path.replace("<path:allocation>", allocation.pk))
        assert reply == "refused" or '"error"' in reply, (pattern, reply)
        assert MARK not in reply


def test_new_release_gives_guests_its_capabilities_for_the_same_time(people: Any) -> None:
    current, outdated, ended = (make_guest_account(name) for name in ("current", "outdated", "ended"))
    end_agreement(outdated)
    end_agreement(ended)
    earlier = ("/dms/node/deployment/new", "/dms/node/image/list")
    grant_capabilities(get_site_identity(), outdated.did, earlier, timedelta(days=3))

    assert (reconcile_guest_rights(), reconcile_guest_rights()) == (1, 0)
    assert [authorize(guest, "/dms/node/volume/list").allowed for guest in (current, outdated, ended)] == [
        True,
        True,
        False,
    ]
    assert not authorize(outdated, "/dms/node/image/list").allowed
    renewed = Token.objects.filter(owner=outdated).latest("pk")
    assert abs(renewed.expires_at - timezone.now() - timedelta(days=3)) < timedelta(minutes=1)
