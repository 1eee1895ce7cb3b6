"""A person's command line, whose requests go to the site in this process."""

from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.main import run
from node.actors.invocation import invoke


class Terminal:
    """The command line of one person. Its requests go to the site in this process."""

    def __init__(self, people: Any, capsys: pytest.CaptureFixture[str]) -> None:
        self.people, self.capsys, self.person = people, capsys, "alice"

    def __call__(self, line: str, code: int = 0) -> str:
        ended, said = run(line.split()), self.capsys.readouterr()
        assert ended == code, said
        return said.out + said.err

    def call(self, path: str, payload: dict[str, Any] | None = None) -> Any:
        identity = self.people.identity(self.person)
        return invoke(identity=identity, path=path, payload=payload or {}, source="rest").wire()

    def get(self, path: str, **params: Any) -> Any:
        answer = self.people.client(self.person).get(f"/api/v1{path}", params)
        if answer.status_code != 200:
            raise Refusal("refused", answer.text, status=answer.status_code)
        return answer.json()
