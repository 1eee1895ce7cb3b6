"""A command in one text is one program with its arguments. Shell operators are refused unless they are quoted."""

import random
import shlex

import pytest

from deployments.ensemble.text.command import ShellOperatorError, split_plain_command


@pytest.mark.parametrize("operator", ["&&", "||", "|", ";", "&", ">", ">>", "<", "`", "$(", "\n"])
@pytest.mark.parametrize("form", ["a {} b", "a{}b", "sh -c 'a' {} \"b\""])
def test_unquoted_operator_is_refused(operator: str, form: str) -> None:
    with pytest.raises(ShellOperatorError) as refusal:
        split_plain_command(form.format(operator))
    assert refusal.value.operator == operator


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('sh -c "a && \\"b\\" > c"', ["sh", "-c", 'a && "b" > c']),
        (r"find -exec rm {} \;", ["find", "-exec", "rm", "{}", ";"]),
        ("\n  train\n    --rate 1\n", ["train", "--rate", "1"]),
        ("train \\\n  data", ["train", "data"]),
        ("echo $HOME * ${secret:KEY} #1", ["echo", "$HOME", "*", "${secret:KEY}", "#1"]),
    ],
)
def test_command_without_operators_is_split_into_arguments(text: str, words: list[str]) -> None:
    assert split_plain_command(text) == words


def test_quoted_words_come_back_unchanged() -> None:
    generator = random.Random(1)
    for _ in range(2_000):
        words = [
            "".join(generator.choices("a- \n\r\\'\"&|;<>`$(", k=generator.randrange(6))) for _ in range(3)
        ]
        assert split_plain_command(shlex.join(words)) == words
