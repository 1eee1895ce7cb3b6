"""The reason that a guest account reads when its work is stopped."""

from capabilities.rules.statements import Statement, statement


@statement("guest_agreement_ended")
class GuestAgreementEnded(Statement):
    """A guest account may no longer run work here."""

    guest: str
    site: str
    has_expired: bool = False

    def describe(self) -> str:
        ending = "expired" if self.has_expired else "been ended"
        return f"the agreement between {self.guest} and {self.site} has {ending}"
