"""Requests and responses of the behaviors that change a deployment."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from deployments.messages import AGREED_SAYS, PULL_SAYS
from node.actors.rules.message import Message


class UpdateRequest(Message):
    """A deployment, by id or name, and the ensemble of its next version."""

    id: str = Field(alias="EnsembleID")
    ensemble: str | dict[str, Any] = Field(
        alias="Ensemble", description="The whole ensemble: YAML or JSON text, or an object."
    )
    note: str = Field("", alias="Note", max_length=200, description="A remark for the history.")
    canary: int = Field(
        0, alias="Canary", ge=0, le=1000, description="Pause after so many copies, until promote; 0: never."
    )
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="It goes back after so many seconds without progress; default: 600.",
    )
    pull: bool = Field(False, alias="Pull", description=PULL_SAYS)
    strict: bool = Field(False, alias="Strict", description="Refuse an ensemble that causes warnings.")
    agreed: bool = Field(False, alias="Agreed", description=AGREED_SAYS)


class UpdateResponse(Message):
    """`OK` means that the version is accepted. The deployment's status tells how far its update is."""

    ok: bool = Field(True, alias="OK")
    error: str = Field("", alias="Error")
    id: str = Field(alias="ID")
    version: int = Field(alias="Version", description="The number of the version that is wanted now.")
    changed: bool = Field(alias="Changed", description="False: nothing differs, and no version was made.")
