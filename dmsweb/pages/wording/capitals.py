"""Gives a sentence its capital letter, unless it begins with a name."""

import re
from typing import Final

from capabilities.rules.statements import Statement

# A refusal may begin with the name of a person, a service or a machine. So only these first words get a capital.
_FIRST_WORDS: Final = re.compile(
    "(?:a|an|the|this|that|these|it|its|they|their|there|you|your|no|not|none|nothing|nobody|all|both|each|every|"
    "everything|everybody|anybody|somebody|something|another|only|too|with|without|if|when|to|at|in|on|for|of|"
    "submitted|starting|stopping|running|waiting|looking|reserving|capacity is|containers have|version|volume|"
    # A hint begins with a verb, and so may the name of a task.
    "(?:add|ask|choose|delete|enter|give|leave|look|make|name|open|remove|say|set|start|stop|try|use|wait|write)"
    "(?! (?:is|has|may|started|finished|failed|ended|stopped)))"
    "(?=[ :]|$)"
)


def capitalize_statement(statement: Statement) -> str:
    """Return the sentence of a statement with a capital letter, unless it begins with one of its fields."""
    sentence = statement.describe()
    if any(text and sentence.startswith(text) for text in statement.list_texts()):
        return sentence
    return sentence[:1].upper() + sentence[1:]


def capitalize_unless_name(text: str) -> str:
    """Return a refusal or a hint with a capital letter, unless it may begin with a name."""
    return text[:1].upper() + text[1:] if _FIRST_WORDS.match(text) else text
