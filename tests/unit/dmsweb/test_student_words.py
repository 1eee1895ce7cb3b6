"""A student's pages need none of the mission's terms, show no command as a hint, and have one primary action."""

import re
from collections.abc import Iterator
from datetime import timedelta
from html.parser import HTMLParser
from typing import Any
from urllib.parse import urljoin, urlsplit

import pytest
from django.test import Client
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, UsageHour
from deployments.rules.hours import truncate_to_hour
from node.actors.invocation import invoke
from node.models import Volume
from node.outside import OUTSIDE
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
JARGON = re.compile(
    r"(?i:\b(?:ensemble|allocation|orchestrat|committing|provisioning)\w*)|\bhere\.\w|did:key|\bDID\b|\./dms "
)
# These keep the mission's terms: its own things one level down, the texts of versions, the ways in for programs.
NOT_WALKED = re.compile(
    r"^/(api|admin|help|capabilities|account/(?!quota)|logout|static)|/(details|versions)/$"
)
PAGES_MAX = 120


class FirstSight(HTMLParser):
    """Reads what a page shows before anybody unfolds or opens something."""

    EMPTY = frozenset({"input", "br", "hr", "img", "link", "meta"})

    def __init__(self, page: str) -> None:
        super().__init__()
        self.texts: list[str] = []
        self.links: list[str] = []
        self.primary = 0
        self._open: list[tuple[str, bool]] = [("", False)]
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        # The summary of a closed fold shows, if the fold does.
        hidden = self._open[-2 if tag == "summary" else -1][1] or "hidden" in given
        # A `pre` holds a file, or the answer to "Show as command".
        hidden = hidden or tag in ("dialog", "textarea", "pre", "template", "script")
        if tag == "a" and "download" not in given:
            self.links.append(given.get("href") or "")
        if not hidden:
            self.texts += [given.get("aria-label") or "", given.get("placeholder") or ""]
            self.primary += "btn-primary" in (given.get("class") or "").split()
        if tag not in self.EMPTY:
            self._open.append((tag, hidden or (tag == "details" and "open" not in given)))

    def handle_endtag(self, tag: str) -> None:
        if tag in dict(self._open):
            while self._open.pop()[0] != tag:
                pass

    def handle_data(self, data: str) -> None:
        if not self._open[-1][1]:
            self.texts.append(data)


def walk(client: Client) -> Iterator[tuple[str, FirstSight]]:
    """Yield each page that links lead to from Home."""
    paths = ["/"]
    for path in paths:
        answer = client.get(path, follow=True)
        if answer.status_code != 200 or not answer["Content-Type"].startswith("text/html"):
            continue
        sight = FirstSight(answer.content.decode())
        yield path, sight
        for link in (urlsplit(urljoin(path, one)) for one in sight.links):
            if not link.netloc and link.path not in paths and not NOT_WALKED.search(link.path):
                paths.append(link.path)
        assert len(paths) < PAGES_MAX


@pytest.fixture
def student(people: Any, monkeypatch: pytest.MonkeyPatch) -> Client:
    """Bob, with a secret and with deployments that run, wait, have finished, have failed and are too large."""
    monkeypatch.setattr(OUTSIDE, "probe", None)
    bob = people.identity("bob")
    invoke(
        identity=bob,
        path="/dms/node/deployment/secret/set",
        payload={"Name": "KEY", "Secret": "a value"},
        source="web",
    )

    def deploy(
        name: str, cores: float, kind: str = "task", *, queue: bool = False, **more: Any
    ) -> Allocation | None:
        size = factories.make_allocation()["resources"] | {"cpu": {"cores": cores}}
        tree = factories.make_ensemble(
            {"main": factories.make_allocation(kind, resources=size, **more)}, metadata={"name": name}
        )
        key = factories.submit_ensemble(people.node, bob, tree, queue=queue).pk
        deployment_advance(key)
        if row := Allocation.objects.filter(deployment=key).first():
            assert factories.started(row)
            deployment_advance(key)
        return row

    for name, cause, code in (("done", "completed", 0), ("broken", "exit_code", 2)):
        row = deploy(name, 0.5)
        assert row is not None and factories.report_ended(row, cause, code)
        deployment_advance(row.deployment_id)
    deploy(
        "notebook", 1.5, "service", volume=[{"type": "local", "src": "notes", "mount_destination": "/notes"}]
    )
    deploy("huge", 40)
    deploy("later", 1, queue=True)
    return people.client("bob")


def test_student_pages_have_no_jargon_and_one_primary_action(student: Client) -> None:
    pages = dict(walk(student))
    assert {"/deployments/", "/deployments/new/", "/volumes/", "/secrets/", "/nodes/", "/usage/"} <= set(
        pages
    )
    assert sum(path.startswith("/deployments/") for path in pages) > 6
    jargon = {
        f"{path}: {text.strip()[:160]}"
        for path, sight in pages.items()
        for text in sight.texts
        if JARGON.search(text)
    }
    assert not jargon, "\n".join(sorted(jargon))
    assert {path: sight.primary for path, sight in pages.items() if sight.primary > 1} == {}
    assert any("no machine is this large" in text.lower() for sight in pages.values() for text in sight.texts)
    assert any("What to do: ask for " in "".join(sight.texts) for sight in pages.values())


def test_the_list_of_volumes_names_the_deployment_that_mounts_one(student: Client, people: Any) -> None:
    Volume.objects.create(node=people.node, owner=people.identity("bob"), name="notes")
    assert "main of notebook" in "".join(FirstSight(student.get("/volumes/").content.decode()).texts)


def test_machine_page_names_the_deployments_that_hold_resources(student: Client, people: Any) -> None:
    address = f"/nodes/{people.node.pk}/?tab=work"
    assert "main of notebook" in "".join(FirstSight(student.get(address).content.decode()).texts)


def test_the_chart_of_usage_has_text_and_is_never_empty(people: Any) -> None:
    client = people.client("bob")
    assert "usage-charts" not in client.get("/usage/?period=week").content.decode()
    UsageHour.objects.create(
        hour=truncate_to_hour(timezone.now() - timedelta(days=2)),
        deployment_key="a" * 64,
        deployment_name="training",
        node=people.node,
        owner=people.identity("bob"),
        cpu_held_ms=6 * 3_600_000,
    )
    for by, name in (("person", "bob"), ("team", "no team"), ("site", people.node.name)):
        page = client.get(f"/usage/?period=week&by={by}&chart=gpus").content.decode()
        assert "Core-hours reserved each day" in page
        assert f", {name}: 6 core-hours</title>" in page
        assert "6 core-hours in all" in page
    assert "usage-charts" not in client.get("/usage/?period=day").content.decode()
