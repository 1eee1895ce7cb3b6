import itertools
import json
import random
import re

import pytest

from capabilities.rules.statements import STATEMENT_TYPES, PlainText, Statement, load_statement, statement
from tests.support.statements import AWKWARD_NAMES, build_random_statement


def test_every_kind_of_statement_is_loaded_as_it_was_stored():
    rng = random.Random(1)
    for statement_type, _ in itertools.product(STATEMENT_TYPES.values(), range(5)):
        original = build_random_statement(statement_type, rng, lambda: rng.choice(AWKWARD_NAMES))
        stored = json.loads(json.dumps(original.dump()))
        assert load_statement(stored["code"], stored["fields"], "") == original


def test_any_name_survives_in_the_sentence_of_every_kind_of_statement():
    for statement_type, (seed, name) in itertools.product(STATEMENT_TYPES.values(), enumerate(AWKWARD_NAMES)):
        neutral = build_random_statement(statement_type, random.Random(seed), lambda: "zqzq")
        named = build_random_statement(statement_type, random.Random(seed), lambda name=name: name)
        assert named.describe() == neutral.describe().replace("zqzq", name), statement_type


def test_sentences_use_the_words_of_the_pages():
    for statement_type, seed in itertools.product(STATEMENT_TYPES.values(), range(5)):
        sentence = build_random_statement(statement_type, random.Random(seed), lambda: "zqzq").describe()
        inner_terms = re.findall(
            r"(?<![\w./`-])(?:allocation|ensemble|orchestrator|node)s?(?![\w./`-])", sentence
        )
        assert not inner_terms, f"{statement_type}: {sentence}"


@pytest.mark.parametrize(
    ("code", "fields"),
    [
        (None, None),
        ("of_a_later_release", {}),
        ("text", {}),
        ("text", {"text": 7}),
        ("text", []),
        (["text"], {}),
    ],
)
def test_a_missing_or_unknown_code_or_wrong_fields_give_the_stored_text(code, fields):
    assert load_statement(code, fields, "here.main started") == PlainText("here.main started")


def test_a_field_of_a_later_release_is_ignored():
    assert load_statement("text", {"text": "a", "language": "en"}, "b") == PlainText("a")


def test_a_code_cannot_be_registered_twice():
    with pytest.raises(ValueError, match="same code"):
        statement("text")(type("Other", (PlainText,), {}))


@pytest.mark.parametrize(
    ("template", "methods"), [("", {}), ("it ended", {"describe": lambda self: "it ended"})]
)
def test_a_statement_needs_either_a_template_or_a_describe_method(template, methods):
    with pytest.raises(TypeError, match="either a template or"):
        statement("other", template)(type("Other", (Statement,), methods))
