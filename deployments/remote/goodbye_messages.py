"""The answer to the announcement of a shutdown."""

from pydantic import Field

from node.actors.rules.message import Message


class RunningWork(Message):
    """The part of a deployment that runs on one machine."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    machine: str = Field(alias="Machine")
    limit_s: float | None = Field(
        None, alias="LimitSeconds", description="Another site runs it for so long without this one."
    )
    leased: bool = Field(
        False, alias="Leased", description="It then ends, and is placed again when this site is back."
    )


class GoodbyeResponse(Message):
    """The work that continues without this site's processes, and the sites that know of the shutdown."""

    here: list[RunningWork] = Field(alias="Here")
    elsewhere: list[RunningWork] = Field(alias="Elsewhere")
    informed: list[str] = Field(alias="Informed")
