"""Commands that messages and pages name exist, with the options that they are named with; for docs: test_docs."""

import re

import pytest

from dmsweb.cli.help.table import COMMANDS
from tests.support.spelling import list_misspelled_commands
from tests.support.web.hints import SOURCE_PACKAGES, find_command_fault, list_user_texts

pytestmark = pytest.mark.ci

COMMAND = re.compile(r"\./dms ((?:(?!\./dms )[^;`<\n#|])*)")
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
# A hint of the site that names an option alone is read by whoever deploys, with either of these verbs ..
DEPLOY = ("deploy", "run")
# .. or is about another verb.
OF_ANOTHER = {
    "--for": "allow",
    "--force": "worker",
    "--key": "cap new",
    "--node": "volumes delete",
    "--owner": "volumes delete",
    "--profile": "translate",
    "--pull": "apply",
    "--reset": "apply",
}


def test_every_command_named_in_a_message_exists() -> None:
    named = {(path, found[1].strip()) for path, text in list_user_texts() for found in COMMAND.finditer(text)}
    assert len(named) > 150
    wrong = [
        f"{path}: ./dms {words}: {reason}"
        for path, words in sorted(named)
        if (reason := find_command_fault(words))
    ]
    assert not wrong, "\n".join(wrong)


def test_commands_in_messages_use_the_spelling_of_the_help() -> None:
    wrong = [
        f"{path}: {correction}"
        for path, text in list_user_texts()
        for correction in list_misspelled_commands(text)
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("text", "corrections"),
    [
        ("run ./dms onboard, then ./dms deploy", ["write `machines onboard` for `onboard`"]),
        ("sudo dms --home /srv team list", ["write `people team` for `team`"]),
        ("`dms rm web`", ["write `delete` for `rm`"]),
        ("./dms machines onboard uses the dms key", []),
    ],
)
def test_a_misspelled_command_is_found(text: str, corrections: list[str]) -> None:
    assert list_misspelled_commands(text) == corrections


def test_every_option_named_in_a_hint_belongs_to_its_command() -> None:
    wrong = []
    for path, text in list_user_texts():
        if (
            not path.startswith(SOURCE_PACKAGES[:3])
            or "./dms" in text
            or not re.match(r"\w+ .*--[a-z]", text)
        ):
            continue
        for option in OPTION.findall(text.replace("RUN --mount", "")):
            verbs = (OF_ANOTHER[option],) if option in OF_ANOTHER else DEPLOY
            wrong += [
                f"{path}: {text[:80]!r}: {verb} has no {option}"
                for verb in verbs
                if find_command_fault(f"{verb} {option}")
            ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("capability set --location Europe", "1 words before --location, and it takes 0"),
        ("capability --location Europe sets it", ""),
        ("run --queues IMAGE", "no option --queues"),
        ("cap give bob", "no command 'give'"),
        ("run --executor process -- echo --loud", ""),
    ],
)
def test_checker_detects_an_unknown_command_or_option(words: str, why: str) -> None:
    assert find_command_fault(words) == why
    assert set(DEPLOY) <= set(COMMANDS)
