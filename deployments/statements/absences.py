"""Why a machine no longer runs its services."""

from __future__ import annotations

from capabilities.rules.statements import Statement, statement


@statement("own_machine_given_up")
class OwnMachineGivenUp(Statement):
    """A machine of this site is not expected back."""

    machine: str

    def describe(self) -> str:
        return f"its machine {self.machine} was given up"
