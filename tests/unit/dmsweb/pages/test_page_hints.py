"""Hints and refusals as a page shows them."""

import random
import re

import pytest
from django.template import Context, Template
from django.urls import reverse

from dmsweb.accounts.roles import assign_role
from dmsweb.cli.help.table import spell_command, strip_noun
from dmsweb.pages.wording.capitals import capitalize_unless_name
from dmsweb.pages.wording.commands import PAGES, HintCommand, split_hint_commands
from dmsweb.pages.wording.rendering import render_hint_html, render_hint_text
from node.machines.rules.ledger import build_not_onboarded_refusal
from tests.support.web.hints import HOLE, SOURCE_PACKAGES, find_command_fault, list_user_texts

pytestmark = pytest.mark.ci


def anything(path: str, deployment: str) -> bool:
    return True


@pytest.mark.parametrize(
    ("hint", "shown"),
    [
        ("stop it first: ./dms stop 0123abcd", 'stop it first: <a href="/deployments/0123abcd/">Stop</a>'),
        ("./dms start 0123abcd here.main starts it", 'the button <a href="/deployments/0123abcd/">Start</a> starts it'),
        ("delete volumes (./dms volumes list), or ask", 'delete volumes (<a href="/volumes/">Volumes</a>), or ask'),
        ("ask bob to run: ./dms machines allow host_paths /srv", "ask bob to allow it on the page Machines"),
        ("`./dms people list` shows the accounts", 'the page <a href="/people/">People</a> shows the accounts'),
        ("ask bob to run: ./dms allow host_paths /srv", "ask bob to allow it on the page Machines"),
        ("set it: dms secrets set KEY.", 'set it: <a href="/secrets/">Secrets</a>.'),
        ("ask for a new one: ./dms machines invite at that site", "ask for a new one: the page Sites at that site"),
        ("start the site: ./dms up", "start the site: <code>./dms up</code>"),
        (build_not_onboarded_refusal().hint,
         'the page <a href="/nodes/">Machines</a> lets you offer its cores and memory'),
        ("deploy with --queue", "deploy with “Wait in the queue”"),
        ("the image dms.local/base:1 of dms itself", "the image dms.local/base:1 of dms itself"),
        ("<b> is no name: ./dms up <i>", "&lt;b&gt; is no name: <code>./dms up &lt;i&gt;</code>"),
    ],
)  # fmt: skip
def test_a_command_in_a_hint_becomes_a_link(hint: str, shown: str) -> None:
    assert render_hint_html(hint, anything) == shown


@pytest.mark.parametrize(
    ("hint", "shown"),
    [
        ("`./dms people add NAME --admin` creates another one", "the page People lets you create another one"),
        ("./dms machines invite here makes one", "the page Sites here lets you make one"),
        ("./dms volumes show x copies it", "the page Volumes lets you copy it"),
        ("./dms delete NAME frees them", "the button Delete frees them"),
        ("store it with ./dms secrets set", "store it on the page Secrets"),
        ("then run ./dms start 0123abcd", "then use the button Start"),
        ("wait, or ./dms deployments move 0123abcd", "wait, or use the button Move"),
        ("take them there: ./dms deployments move 0123abcd", "take them there: Move"),
        ("./dms start x --no-resume starts without them", "./dms start x --no-resume starts without them"),
        ("stop it on its page or with ./dms stop", "stop it on its page or with ./dms stop"),
    ],
)  # fmt: skip
def test_sentence_stays_whole_and_true_around_a_page(hint: str, shown: str) -> None:
    assert render_hint_text(hint) == shown


def test_no_page_swallows_words_of_a_hint() -> None:
    sentence_words = {"a", "an", "the", "it", "its", "them", "one", "you", "your", "that"}
    swallowing = [
        piece.text
        for path, text in list_user_texts()
        if path.startswith(SOURCE_PACKAGES[:4])
        for piece in split_hint_commands(text)
        if isinstance(piece, HintCommand) and piece.page and sentence_words & set(piece.text.split())
    ]
    assert swallowing == []


@pytest.mark.django_db
def test_a_did_becomes_its_name(people) -> None:
    assert render_hint_text(f"ask {people.identity('bob').did}") == "ask bob"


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
