"""The options of a command, which people and other sites send alike."""

from pydantic import Field, field_validator

from capabilities.config.numbers import NUMBERS
from deployments.browse.rules import Act
from deployments.worker_interfaces import ExecCommand
from node.actors.rules.message import Message

SIZE_MAX = 1_000


class ExecOptions(Message):
    """A command and its terminal. Without a command, a shell is started: bash, or else sh."""

    command: list[str] = Field(default_factory=list, alias="Command", max_length=1_024)
    tty: bool = Field(
        False, alias="TTY", description="Give the command a terminal, which combines stdout and stderr."
    )
    rows: int = Field(24, alias="Rows", ge=1, le=SIZE_MAX)
    columns: int = Field(80, alias="Columns", ge=1, le=SIZE_MAX)
    term: str = Field("xterm-256color", alias="Term", pattern=r"^[A-Za-z0-9._+-]{1,40}$")
    user: str = Field("", alias="User", max_length=64, pattern=r"^[A-Za-z0-9._:-]*$")
    attach: bool = Field(
        False,
        alias="Attach",
        description="Run nothing: the input goes to the allocation's own process, which `stdin_once` lets wait for it. "
        "With `TTY`, the session is the terminal of a container that has `tty` and `stdin_open`.",
    )
    files: Act = Field(
        "",
        alias="Files",
        description="Run nothing: work on files, and `Command` has a path. See docs/development/protocols.md.",
    )

    @field_validator("command")
    @classmethod
    def _validate_command(cls, words: list[str]) -> list[str]:
        size = sum(len(word.encode()) + 1 for word in words)
        if size > NUMBERS.exec_command_max_bytes:
            raise ValueError(
                f"the command has {size} bytes, but at most {NUMBERS.exec_command_max_bytes} are allowed"
            )
        if words and not words[0]:
            raise ValueError("the first word names the program and must not be empty")
        return words

    def run(self) -> ExecCommand:
        """Return the command for the executor."""
        return ExecCommand(
            argv=tuple(self.command),
            tty=self.tty,
            rows=self.rows,
            columns=self.columns,
            term=self.term,
            user=self.user,
            attach=self.attach,
            files=self.files,
        )
