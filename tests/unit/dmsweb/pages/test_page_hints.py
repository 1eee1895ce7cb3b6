"""Hints, reasons and timeline lines as a page shows them."""

from __future__ import annotations

import random
import re

import pytest
from django.template import Context, Template
from django.urls import reverse

from deployments.placement.bids.services.rounds import REQUEST
from dmsweb.accounts.roles import assign_role
from dmsweb.cli.help.table import spell_command, strip_noun
from dmsweb.pages.wording.rendering import render_hint_html, render_hint_text
from dmsweb.pages.wording.rules.commands import PAGES, HintCommand, split_hint_commands
from dmsweb.pages.wording.rules.terms import capitalize_unless_name, strip_group_prefixes
from tests.support.web.hints import HOLE, SOURCE_PACKAGES, find_command_fault, list_user_texts

pytestmark = pytest.mark.slow


def anything(path: str, deployment: str) -> bool:
    return True


@pytest.mark.parametrize(
    ("hint", "shown"),
    [
        ("shut it down first: ./dms stop 0123abcd", 'stop it first: <a href="/deployments/0123abcd/">Stop</a>'),
        ("./dms start 0123abcd here.main starts it", '<a href="/deployments/0123abcd/">Start</a> starts it'),
        ("delete volumes (./dms volumes list), or ask", 'delete volumes (<a href="/volumes/">Volumes</a>), or ask'),
        ("ask bob to run: ./dms machines allow host_paths /srv", "ask bob to allow it on the page Machines"),
        ("`./dms people list` shows the accounts", '<a href="/people/">People</a> shows the accounts'),
        ("ask bob to run: ./dms allow host_paths /srv", "ask bob to allow it on the page Machines"),
        ("set it: dms secret set KEY.", 'set it: <a href="/secrets/">Secrets</a>.'),
        ("ask for a new one: ./dms machines invite at that site", "ask for a new one: the page Sites at that site"),
        ("start the site: ./dms up", "start the site: <code>./dms up</code>"),
        ("deploy with --queue", "deploy with “Wait in the queue”"),
        ("the image dms.local/base:1 of dms itself", "the image dms.local/base:1 of dms itself"),
        ("<b> is no name: ./dms up <i>", "&lt;b&gt; is no name: <code>./dms up &lt;i&gt;</code>"),
    ],
)  # fmt: skip
def test_a_command_in_a_hint_becomes_a_link(hint: str, shown: str) -> None:
    assert render_hint_html(hint, anything) == shown


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("committing on lab-1", "reserving capacity on lab-1"),
        ("here cannot be placed now: no GPU", "the workload cannot be placed now: no GPU"),
        ("db, node1 cannot be placed now", "db, the workload cannot be placed now"),
        ("node1, node2 cannot be placed now", "node1, node2 cannot be placed now"),
        ("placing node1 again", "looking for a machine again"),
        ("not placed: no node answered for node1", "no machine fits: no machine answered"),
        ("here has 0 of 1 standby", "the workload has 0 of 1 standby"),
        ("node1 bids for a standby of node1", "node1 bids for a standby of the workload"),
        ("the standby on node1 takes over here", "the standby on node1 takes over the workload"),
        ("restoring the volumes of here on pc", "restoring the volumes of the workload on pc"),
        ("here waits for pc, which has its volumes", "the workload waits for pc, which has its volumes"),
        ("on pc, here begins with an empty one", "on pc, the workload begins with an empty one"),
        ("moving here: pc is being drained", "moving the workload: pc is being drained"),
        ("node1 is lost, and nothing runs here", "node1 is lost, and nothing runs here"),
        ("here.main started", "main started"),
        ("here.main completed", "main finished"),
        ("executor vm can be used", "this machine can run virtual machines"),
        ("executor docker cannot be used: no engine", "this machine cannot run containers: no engine"),
        ("start failed: exec nope failed: No such file", "start failed: nope: No such file"),
        ("start failed: OCI runtime create failed: runc create failed: no user", "start failed: no user"),
        ("1 allocation started", "everything has started"),
        ("not placed: here: cpu: 4 cores needed", "no machine fits: cpu: 4 cores needed"),
        ("not placed: node1: cpu: 4 cores needed", "no machine fits: cpu: 4 cores needed"),
        (
            f"desk did not bid: this site has no token that allows it to call {REQUEST} there",
            "desk did not bid: it does not lend to this site",
        ),
        ("the deadline passed while Provisioning", "the deadline passed while starting"),
        ("name an allocation of the ensemble", "name a service of the deployment"),
        ("node1.web: it has failed", "web: it has failed"),
        ("ask the node's owner", "ask the machine's owner"),
        ("raise allocations.web.resources.ram.size, or less", "give web more memory, or less"),
    ],
)
def test_a_line_has_the_terms_of_the_pages(line: str, shown: str) -> None:
    assert render_hint_text(line) == shown


@pytest.mark.parametrize(
    "line",
    [
        "the node:22 image is missing",
        "exec: node: not found",
        "node1.lab.example cannot pull node2.lab:5000/app",
        "allocations.web.ports is no list",
        "write `results: [PATH]` under `allocations`",
        "bob ran 'echo the ensemble'",
        "my-ensemble and ensemble.yaml are at anywhere.example",
    ],
)
def test_names_keys_and_quotations_stay(line: str) -> None:
    assert render_hint_text(line) == line


@pytest.mark.django_db
def test_a_did_becomes_its_name(people) -> None:
    assert render_hint_text(f"committed for {people.identity('bob').did}") == "capacity is reserved for bob"


def test_every_command_in_a_hint_of_the_site_has_a_page_or_is_known_to_need_a_terminal() -> None:
    hints = [
        text
        for path, text in list_user_texts()
        if path.startswith(SOURCE_PACKAGES[:3]) and re.search(r"\./dms [a-z]", text)
    ]
    assert len(hints) > 100
    commands = {
        one.text for text in hints for one in split_hint_commands(text) if isinstance(one, HintCommand)
    }
    verbs = {strip_noun(text.replace(HOLE, " {}").split()[1:])[0] for text in commands} - {HOLE}
    assert verbs - {name.split()[0] for name in PAGES} == set()
    left = [
        one for text in hints for one in split_hint_commands(text) if isinstance(one, str) and "./dms" in one
    ]
    assert left == []


def test_a_command_leads_to_the_same_page_with_and_without_its_noun() -> None:
    for short, page in PAGES.items():
        name, *rest = short.split()
        for spelling in (short, " ".join([spell_command(name), *rest])):
            _, command, _ = split_hint_commands(f"./dms {spelling} 0123abcd")
            assert (command.page, command.deployment) == (page, "" if rest else "0123abcd"), spelling


def test_every_page_of_a_command_exists_and_so_does_the_command() -> None:
    for verb, page in PAGES.items():
        assert find_command_fault(verb) == "", verb
        if page is not None:
            assert reverse(page.route, args=["0123abcd"] if page.of_deployment else [])


@pytest.mark.django_db
def test_a_hint_links_only_to_pages_that_the_reader_may_open(people) -> None:
    deployment = people.deploy(status="Running")
    assign_role(people.bob, "viewer")
    client, template = people.client("bob"), Template("{% load dms %}{% hint text %}")
    closed = set()
    for page, verb in {page: verb for verb, page in PAGES.items() if page}.items():
        values = {"text": f"./dms {verb} {deployment.pk[:8]}", "identity": people.identity("bob")}
        linked = "<a " in template.render(Context(values | {"it": deployment}))
        address = reverse(page.route, args=[deployment.pk] if page.of_deployment else [])
        assert not linked or client.get(address, follow=True).status_code != 403, verb
        closed |= set() if linked else {page.label}
    assert {"New deployment", "Terminal"} <= closed
    assert not {"Overview", "Machines"} & closed


@pytest.mark.parametrize(
    "line", ["web started", "bob may not stop it", "start failed with exit code 1", "a-1 started", "dms up"]
)
def test_a_name_at_the_beginning_of_a_sentence_gets_no_capital(line: str) -> None:
    assert capitalize_unless_name(line) == line


def test_an_ordinary_first_word_gets_a_capital() -> None:
    for line in ("No machine fits: cpu", "Everything has started", "Ask its owner", "Waiting: 1 core"):
        assert capitalize_unless_name(line.lower()) == line


def test_only_the_group_of_a_service_is_left_out() -> None:
    line = "j.doe ran it in {}web: {}db. See node1.example.org and lab/node1.img"
    assert strip_group_prefixes(line.format("node1.", "node1."), {"node1"}) == line.format("", "")


def test_no_hint_loses_text_or_gains_markup() -> None:
    words = [
        "./dms",
        "dms",
        "up",
        "show",
        "`",
        "'",
        '"',
        "<b>",
        "(",
        ")",
        ",",
        ":",
        "--x",
        "shows",
        "0123abcd",
    ]
    for seed in range(500):
        chance = random.Random(seed)
        hint = " ".join(chance.choices(words, k=chance.randrange(12)))
        joined = "".join(one if isinstance(one, str) else one.text for one in split_hint_commands(hint))
        assert joined.replace("`", "") == hint.replace("`", ""), seed
        assert "<b>" not in render_hint_html(hint, anything), seed
