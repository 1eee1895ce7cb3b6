"""The bell, the list of notices, and the page of channels."""

import re

import pytest

from dmsweb.sockets.live import filter_allowed_groups
from node.models import Channel, Delivery, Notice
from node.notices.rules import Kind
from node.notices.selectors import format_notices_group
from node.notices.services import notify_person
from tests.support.node.notices import ask, raise_notice, run_worker

pytestmark = pytest.mark.ci

CHANNELS = "/notices/channels/"


def count(client) -> str:
    return "".join(re.findall(r'class="bell-count"[^>]*>([^<]*)', client.get("/bar/").text))


def test_the_bell_counts_a_persons_unread_notices_and_shows_the_newest(people):
    for number in range(30):
        raise_notice(people, key=f"job{number}")
    newest = re.findall(r"job(\d+)", people.client("bob").get("/notices/bell/").text)
    assert newest == ["29", "28", "27", "26", "25", "24"]
    assert (count(people.client("bob")), count(people.client("alice"))) == ("30", "")
    second = people.client("bob").get("/notices/?page=2").text
    assert "job0 has" in second and "job5 has" not in second


def test_opening_a_notice_marks_it_read_and_redirects_to_its_page(people):
    raise_notice(people)
    key, bob = Notice.objects.get().pk, people.client("bob")
    assert people.client("alice").post("/notices/", {"open": key, "until": key}).url == "/notices/"
    assert count(bob) == "1"
    assert bob.post("/notices/", {"open": key}).url == "/queue/"
    assert count(bob) == ""


def test_mark_all_read_skips_notices_newer_than_the_page(people):
    raise_notice(people)
    seen, bob = Notice.objects.get().pk, people.client("bob")
    raise_notice(people, key="later")
    answer = bob.post("/notices/", {"until": seen}, headers={"Referer": "https://elsewhere.example/"})
    assert answer.url == "/notices/" and count(bob) == "1"
    assert ask(people, "bob", "read") == {"Marked": 1}


def test_html_in_a_notice_is_escaped(people):
    notify_person(people.identity("bob"), Kind.FAILED, key="a", title="<b>web</b>", text="<i>why</i>")
    page = people.client("bob").get("/notices/").text
    assert "&lt;b&gt;web" in page and "<b>web" not in page and "<i>why" not in page


def test_only_the_recipient_can_subscribe_to_their_bell_updates(people):
    group = format_notices_group(people.identity("bob").pk)
    assert [filter_allowed_groups(people.identity(name), [group]) for name in ("bob", "alice")] == [
        [group],
        [],
    ]


def test_kind_disabled_for_the_bell_is_listed_but_not_counted(people, secret):
    bob = people.client("bob")
    bob.post(CHANNELS, {"do": "choose", "shown": ["bell", "mail"], "kinds-bell": ["ended"]})
    raise_notice(people)
    assert count(bob) == "" and "web has failed" in bob.get("/notices/").text
    taken = {one["Name"]: len(one["Kinds"]) for one in ask(people, "bob", "channel/list")["Channels"]}
    assert taken == {"bell": 1, "mail": 0, "ci": 13}


def test_the_page_adds_tests_and_removes_a_webhook(people, hooks):
    bob = people.client("bob")
    wrong = bob.post(CHANNELS, {"do": "add", "Name": "ci", "SecretURL": "example.org"})
    assert wrong.status_code == 422 and "does not begin with a scheme" in wrong.text
    added = bob.post(CHANNELS, {"do": "add", "Name": "ci", "SecretURL": hooks.url})
    (secret,) = set(re.findall(r"whsec_[\w+/=]+", added.text))
    assert hooks.url not in added.text
    bob.post(CHANNELS, {"do": "test", "name": "ci"})
    run_worker()
    assert hooks.got[0].verified(secret)["type"] == "test" and "Status 204" in bob.get(CHANNELS).text
    assert (
        "you have no channel"
        in people.client("alice").post(CHANNELS, {"do": "remove", "name": "ci"}, follow=True).text
    )
    bob.post(CHANNELS, {"do": "remove", "name": "ci"})
    assert not Channel.objects.exists() and not Delivery.objects.exists()
