"""The admin's main lists and the pages of their rows: cells, filters, links, actions, and number of queries."""

import re
from datetime import timedelta
from html import unescape
from itertools import product

import pytest
from django.contrib import admin
from django.contrib.admin.utils import quote
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from capabilities.models import AuditEntry, Token
from capabilities.rules.refusal import Refusal
from capabilities.selectors import select_token_by_key
from capabilities.services import delegate_capabilities, grant_capabilities
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, Part
from deployments.models.allocation import STANDING, Desired
from dmsweb.pages.caps import GRANT
from node.actors.invocation import can_invoke, invoke
from node.models import BenchmarkRun, Node, Onboarding, PortReservation
from tests.support.deployments import factories
from tests.support.deployments.factories import GIB
from tests.support.web.gpu_pc import make_job

pytestmark = [pytest.mark.ci, pytest.mark.postgresql]

NODES = "/admin/node/node/"
ALLOCATIONS = "/admin/deployments/allocation/"
PORTS = "/admin/node/portreservation/"
TOKENS = "/admin/capabilities/token/"
LISTS = (NODES, ALLOCATIONS, PORTS, TOKENS)
DRAIN = "/dms/node/drain"


def extract_text(html):
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", html)).split())


def read_rows(client, path, **query):
    response = client.get(path, query)
    assert response.status_code == 200
    rows = [
        re.findall(r'<t[dh] data-label="([^"]+)"[^>]*>(.*?)</t[dh]>', row)
        for row in response.text.split("<tr>")
    ]
    return [{label: extract_text(cell) for label, cell in row} for row in rows if row]


def start_service(people, owner, name, inner_port=8080, cores=0.25):
    service = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "app:1"}
    )
    service["resources"]["cpu"]["cores"] = cores
    ensemble = factories.make_ensemble({name: service}, metadata={"name": f"{name}-app"})
    ensemble["nodes"]["here"]["ports"] = [{"public": 0, "private": inner_port, "allocation": name}]
    deployment = factories.submit_ensemble(people.node, people.identity(owner), ensemble)
    deployment_advance(deployment.pk)
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def add_node(name):
    node = Node.objects.create(identity=factories.make_owner(name), name=name, peer_id=name, cid=name)
    Onboarding.objects.create(node=node, cpu_centicores=800, ram_bytes=32 * GIB, disk_bytes=GIB)
    return node


def grant_and_delegate(people):
    bob = people.identity("bob")
    granted = grant_capabilities(people.node.identity, bob.did, [DRAIN], timedelta(days=20))
    delegated = delegate_capabilities(bob, people.identity("charlie").did, [DRAIN], timedelta(days=5))
    return [select_token_by_key(token.key).get() for token in (granted, delegated)]


@pytest.fixture
def client(people):
    return people.client("alice")


@pytest.fixture
def web(people):
    start_service(people, "charlie", "store", 5432, cores=1)
    return start_service(people, "bob", "web")


def test_sidebar_and_search_offer_the_admin_only_to_administrators(people, client):
    bob = people.client("bob")
    assert '<a class="side-entry" href="/admin/"' in client.get("/").text
    assert client.get("/search/?q=UCAN").text.count(f'class="menu-item" href="{TOKENS}"') == 1
    results = bob.get("/search/?q=ucan")
    assert [hit.name for group in results.context["found"] for hit in group.hits] == ["Capabilities"]
    assert 'href="/admin/' not in results.text
    assert {bob.get(path).status_code for path in LISTS} == {302}
    assert len(read_rows(client, TOKENS, q="UCAN")) == Token.objects.count()


def test_search_leads_administrators_to_a_port_and_to_the_tokens_of_a_key(people, client, web):
    for path, query in ((PORTS, web.bindings[0].public), (TOKENS, people.identity("bob").did[-5:])):
        assert f'href="{path}?q={query}"' in client.get("/search/", {"q": query}).text
        assert not people.client("charlie").get("/search/", {"q": query}).context["found"]
    assert not client.get("/search/", {"q": "9" * 40}).context["found"]


def test_first_page_counts_the_rows_of_the_main_lists(client, web):
    text = extract_text(client.get("/admin/").text)
    tokens = len(read_rows(client, TOKENS))
    assert (
        f"Nodes 1 1 ready Allocations 2 2 running Ports 2 on 1 node UCAN tokens {tokens} {tokens} in force"
        in text
    )


def test_nodes_show_and_filter_used_and_free_resources(people, client, web):
    add_node("spare")
    (row,) = read_rows(client, NODES, state="ready")
    assert (row["State"], row["Cores"], row["Memory"]) == (
        "Ready",
        "1.25 of 2 used 0.75 free",
        "0.5 of 8 GiB used 7.5 GiB free",
    )
    assert read_rows(client, NODES, cores="used")[0]["Name"] == people.node.name
    for query in ({"cores": "1"}, {"cores": "unused"}, {"memory": "16"}, {"state": "unknown"}):
        assert [row["Name"] for row in read_rows(client, NODES, **query)] == ["spare"]
    assert read_rows(client, NODES, gpus="unused") == []


def test_held_gpu_is_not_free(pc, client):
    pc.onboard()
    assert read_rows(client, NODES, gpus="1")[0]["GPUs"] == "0 of 2 used 2 free"
    pc.place(make_job(1))
    assert read_rows(client, NODES, gpus="used")[0]["GPUs"] == "1 of 2 used 1 free"
    assert "1 GPU" in read_rows(client, ALLOCATIONS, resources="gpu")[0]["Resources"]


def test_node_actions_invoke_behaviors_on_the_selected_node(client):
    spare = add_node("spare")
    Node.objects.update(last_seen_at=timezone.now())
    for action, draining in (("benchmark", []), ("drain", [spare]), ("drain", [spare]), ("resume", [])):
        client.post(NODES, {"action": action, "_selected_action": [spare.pk]})
        assert list(Node.objects.exclude(draining_at=None)) == draining
    assert BenchmarkRun.objects.get().node == spare
    audited = AuditEntry.objects.filter(source="admin", outcome="allowed").values_list("path", flat=True)
    assert sorted(audited) == ["/dms/node/benchmark", DRAIN, DRAIN]


def test_allocations_show_and_filter_who_runs_what(people, client, web):
    expected = {"Deployment": "web-app", "Owner": "bob", "Node": people.node.name, "State": "Running"}
    for query in ({"owner": web.owner_id}, {"deployment": web.deployment_id}, {"q": "bob"}):
        (row,) = read_rows(client, ALLOCATIONS, **query)
        assert expected.items() <= row.items()
        assert row["Resources"] == "0.25 cores · 0.25 GiB · 1 GiB disk"
    assert [row["Name"] for row in read_rows(client, ALLOCATIONS, resources="1-cores")] == ["store"]
    for query in ({"node": add_node("spare").pk}, {"resources": "gpu"}, {"resources": "4-gib"}):
        assert read_rows(client, ALLOCATIONS, **query) == []
    assert len(read_rows(client, ALLOCATIONS, status__exact="running")) == 2


def test_allocations_are_filtered_by_their_displayed_state(client, web):
    def list_states(word):
        return [row["State"] for row in read_rows(client, ALLOCATIONS, state=word)]

    Allocation.objects.filter(pk=web.pk).update(status="terminated")
    assert list_states("stopped") == ["Stopped"]
    Deployment.objects.filter(pk=web.deployment_id).update(asleep_at=timezone.now())
    assert (list_states("stopped"), list_states("sleeping")) == ([], ["Sleeping"])
    Node.objects.update(lost_at=timezone.now())
    assert (list_states("running"), list_states("not answering")) == ([], ["Not answering"])


def test_allocation_on_a_lost_site_is_not_shown_as_running(client, web):
    lent = add_node("lent")
    Node.objects.filter(pk=lent.pk).update(site=lent.identity.did)
    Allocation.objects.filter(pk=web.pk).update(node=lent)
    Part.objects.create(deployment=web.deployment, site=lent.identity.did, epoch=1, lost_at=timezone.now())
    assert [row["Node"] for row in read_rows(client, ALLOCATIONS, state="not answering")] == ["lent"]


def test_token_standing_is_the_same_in_sql_and_in_python(web):
    rows = Allocation.objects.filter(pk=web.pk)
    for status, desired, evicted in product(Allocation.Status, Desired, (None, True)):
        rows.update(status=status, desired=desired, evicted=evicted, reason="evicted" if evicted else "")
        row = rows.annotate(queried=STANDING).get()
        assert row.queried == row.standing


def test_logs_link_selects_the_allocation(client, web):
    (link,) = re.findall(r'href="([^"]+)">Logs', client.get(ALLOCATIONS, {"q": "bob"}).text)
    assert " selected>web</option>" in client.get(link, follow=True, headers={"Accept": "text/html"}).text


def test_port_row_shows_the_allocation_that_holds_it(client, web):
    (binding,) = web.bindings
    expected = {
        "Public port": str(binding.public),
        "Inner port": "8080/tcp",
        "Deployment": "web-app",
        "Service": "web",
        "Owner": "bob",
    }
    searches = [("q", word) for word in (binding.public, 8080, "bob", "web-app")]
    filters = {
        "port": binding.public,
        "inner": 8080,
        "owner": web.owner_id,
        "service": "web",
        "deployment": web.deployment_id,
    }
    for name, value in (*searches, *filters.items()):
        (row,) = read_rows(client, PORTS, **{name: value})
        assert expected.items() <= row.items()


def test_port_without_an_allocation_is_listed(people, client):
    PortReservation.objects.create(node=people.node, port=20000, allocation_id="bid")
    (row,) = read_rows(client, PORTS)
    assert (row["Service"], row["State"]) == ("–", "Reserved")


def test_tokens_show_and_filter_their_chain(people, client):
    _, delegated = grant_and_delegate(people)
    expected = {
        "Issuer": "bob",
        "Subject": "charlie",
        "Capabilities": DRAIN,
        "Delegation chain": f"{people.node.name} → bob → charlie",
    }
    for query in (
        {"chain": "delegated"},
        {"issuer": delegated.issuer},
        {"expiry": 7},
        {"q": "bob charlie"},
        {"owner": delegated.owner_id, "capability": DRAIN},
    ):
        (row,) = read_rows(client, TOKENS, **query)
        assert expected.items() <= row.items()
    grant_capabilities(people.node.identity, delegated.subject, ["/dms/node"], timedelta(days=1))
    assert "/dms/node" in [row["Capabilities"] for row in read_rows(client, TOKENS, capability=DRAIN)]


def test_revoke_action_lists_and_revokes_the_delegated_tokens(people, client):
    granted, _ = grant_and_delegate(people)
    assert f'of bob for {DRAIN}, and what was delegated from it to charlie"' in client.get(TOKENS).text
    assert can_invoke(people.identity("charlie"), DRAIN)
    client.post(TOKENS, {"action": "revoke", "_selected_action": [granted.pk]})
    assert not can_invoke(people.identity("charlie"), DRAIN)
    for state, subjects in (("revoked", ["bob"]), ("void", ["charlie"]), ("in force", [])):
        assert [row["Subject"] for row in read_rows(client, TOKENS, state=state, q=DRAIN)] == subjects


def test_every_destructive_action_has_a_warning():
    unwarned = {
        action
        for page in admin.site._registry.values()
        for action in page.actions or ()
        if action not in page.action_warnings
    }
    assert unwarned == {"benchmark", "resume"}


@pytest.mark.parametrize("path", LISTS)
def test_links_open_and_names_are_escaped(people, client, web, path):
    grant_and_delegate(people)
    for model in (Node, type(web.owner)):
        model.objects.filter(name=people.node.name).update(name='"><i>box')
    table = client.get(path).text.partition('id="result_list"')[2].partition("</table>")[0]
    assert "&lt;i&gt;box" in table and "<i>" not in table
    for link in set(map(unescape, re.findall(r'<a [^>]*href="([^"]+)"', table))):
        assert client.get(path + link if link.startswith("?") else link).status_code == 200, link


@pytest.mark.parametrize("path", LISTS)
def test_unknown_filter_value_matches_nothing(client, web, path):
    for spec in client.get(path).context["cl"].filter_specs:
        if name := getattr(spec, "parameter_name", "").replace("instances", ""):
            assert read_rows(client, path, **{name: "x" * 30}) == [], name


def test_queries_do_not_grow_with_the_rows(people, client, web):
    def count_queries():
        counts = {}
        for path in (
            *LISTS,
            "/admin/",
            f"{NODES}?state=unknown&cores=1",
            f"{PORTS}?q=8080",
            f"{TOKENS}?state=in+force",
        ):
            client.get(path)  # fills the caches
            with CaptureQueriesContext(connection) as queries:
                assert client.get(path).status_code == 200
            counts[path] = len(queries)
        return counts

    grant_and_delegate(people)
    add_node("spare")
    few = count_queries()
    for number in range(4):
        start_service(people, "alice", f"more{number}", cores=0.1)
    for number in range(4):
        grant_and_delegate(people)
        add_node(f"spare{number}")
    assert count_queries() == few


def open_row(client, row):
    response = client.get(
        reverse(f"admin:{row._meta.app_label}_{row._meta.model_name}_change", args=[quote(row.pk)])
    )
    assert response.status_code == 200
    return response


def list_related_names(response):
    tables = response.context["related_tables"]
    return {table.title: [extract_text(cells[0][1]) for cells in table.rows] for table in tables}


def test_pages_have_recognisable_titles_and_related_rows(people, client, web):
    granted, delegated = grant_and_delegate(people)
    port, node = PortReservation.objects.get(allocation_id=web.pk), people.node
    for row, title, related in (
        (node, node.name, {"Active allocations": ["web", "store"]}),
        (web, "web of web-app", {"Published ports": [str(port.port)], "Attempts, newest first": ["1"]}),
        (port, f"Port {port.port} on {node.name}, for web of web-app", {}),
        (granted, f"Token {granted.pk} of bob", {"Delegated from this token": [f"Token {delegated.pk}"]}),
    ):
        response = open_row(client, row)
        assert re.findall(r"<h1[^>]*>(.*?)</h1>", response.text) == [title]
        assert related.items() <= list_related_names(response).items()


def test_single_job_has_the_name_of_its_deployment(people, client):
    job = start_service(people, "bob", "main")
    assert [row["Name"] for row in read_rows(client, ALLOCATIONS)] == ["main-app"]
    assert open_row(client, job).context["title"] == "main-app"


def test_allocation_page_shows_help_and_units_and_folds_internals(client, web):
    Allocation.objects.filter(pk=web.pk).update(held_bytes=3 * GIB, max_duration_s=7200)
    visible, _, folded = open_row(client, web).text.partition('<details class="card card-form">')
    assert f"2 h {Allocation._meta.get_field('max_duration_s').help_text}" in extract_text(visible)
    assert "3 GiB" in extract_text(folded)
    assert str(Allocation._meta.get_field("generation").help_text) in extract_text(folded)


def test_other_admin_pages_show_the_help_of_read_only_fields(people, client, web):
    assert str(Deployment._meta.get_field("id").help_text) in extract_text(
        open_row(client, web.deployment).text
    )


def test_names_stay_text_on_the_pages_of_rows(people, client, web):
    granted, _ = grant_and_delegate(people)
    Deployment.objects.update(name="<i>app")
    type(web.owner).objects.filter(pk=web.owner_id).update(name="<i>bob")
    for row in (people.node, web, PortReservation.objects.get(allocation_id=web.pk), granted):
        page = open_row(client, row).text
        assert "&lt;i&gt;bob" in page and "<i>bob" not in page and "<i>app" not in page


def test_page_offers_only_the_actions_that_fit_the_state(client, web):
    assert [action.name for action in open_row(client, web).context["row_actions"]] == ["restart", "stop"]
    Allocation.objects.filter(pk=web.pk).update(status="failed")
    assert open_row(client, web).context["row_actions"] == []


def test_search_finds_a_service_whose_port_is_not_published(client, web):
    def list_unpublished(port):
        table = client.get(PORTS, {"q": port}).context["unpublished"]
        return [extract_text(cells[0][1]) for cells in table.rows]

    Allocation.objects.filter(pk=web.pk).update(exposed="8080 9090")
    assert [list_unpublished(port) for port in (9090, 909, 8080)] == [["web"], [], []]
    assert "Services with the unpublished port 9090" in client.get(PORTS, {"q": 9090}).text
    assert f'href="{PORTS}?q=9090"' in client.get("/search/", {"q": 9090}).text
    Allocation.objects.filter(pk=web.pk).update(status="failed")
    assert list_unpublished(9090) == []


def test_token_of_an_invitation_shows_when_the_invitation_expires(people, client, monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    invoke(identity=people.identity("alice"), path="/dms/node/peers/invite", payload={}, source="rest")
    (row,) = read_rows(client, TOKENS, expiry=7)
    assert row["Expiry"] == "in 7 d invitation: open"


def test_grant_form_by_default_issues_a_token_that_works_but_cannot_be_delegated(people, client):
    bob, form = people.identity("bob"), client.get(f"{TOKENS}add/").text
    depth = re.search(r'name="depth"><option value="(\d)"', form)[1]
    client.post(f"{TOKENS}add/", {"do": GRANT, "subject": bob.did, "capabilities": DRAIN, "depth": depth})
    assert can_invoke(bob, DRAIN)
    with pytest.raises(Refusal):
        delegate_capabilities(bob, people.identity("charlie").did, [DRAIN], timedelta(days=1))
