"""The events that concern other sites, on the timeline of this machine or in the history of such a site."""

from capabilities.rules.statements import Statement, statement
from node.peers.rules.addresses import describe_clock_offset


@statement("site_invited")
class SiteInvited(Statement):
    """An operator has made an invitation for another site."""

    note: str

    def describe(self) -> str:
        return f"invited {self.note or 'a site'}"


@statement("invitation_withdrawn", "withdrew an invitation: {invitation}")
class InvitationWithdrawn(Statement):
    """An operator has withdrawn an invitation that was not used."""

    invitation: str


@statement("joined_site", "joined {site}")
class JoinedSite(Statement):
    """This site has used the invitation of another."""

    site: str


@statement("invited_site_joined", "{site} has joined")
class InvitedSiteJoined(Statement):
    """Another site has used an invitation of this one."""

    site: str


@statement("agreement_ended", "ended the agreement with {site}")
class AgreementEnded(Statement):
    """An operator has ended the agreement with another site."""

    site: str


@statement("agreement_ended_there", "{site} has ended the agreement")
class AgreementEndedThere(Statement):
    """Another site has ended its agreement with this one."""

    site: str


@statement("pool_member_joined", "{site} is now in a shared pool with this site")
class PoolMemberJoined(Statement):
    """This site has learned of another member of a shared pool."""

    site: str


@statement("pool_member_left", "{site} is no longer in a shared pool with this site")
class PoolMemberLeft(Statement):
    """A site's membership in a shared pool has ended, or that of this site."""

    site: str


@statement("site_blocked")
class SiteBlocked(Statement):
    """This site refuses the messages of another. The note is the operator's."""

    site: str
    note: str

    def describe(self) -> str:
        return f"blocked {self.site}" + (f": {self.note}" if self.note else "")


@statement("site_unblocked", "unblocked {site}")
class SiteUnblocked(Statement):
    """The tokens of a blocked site count again."""

    site: str


@statement("site_clock_changed")
class SiteClockChanged(Statement):
    """The clock of another site has begun or ceased to differ too much."""

    site: str
    offset_ms: int

    def describe(self) -> str:
        return f"{self.site}: {describe_clock_offset(self.offset_ms) or 'its clock agrees with ours again'}"


@statement("site_clock_differs")
class SiteClockDiffers(Statement):
    """A hello has shown that the other site's clock differs too much."""

    offset_ms: int

    def describe(self) -> str:
        return describe_clock_offset(self.offset_ms, off_s=0)


@statement("site_certificate_changed")
class SiteCertificateChanged(Statement):
    """The other site has announced another certificate: a pinned one, or else a public one."""

    pin: str

    def describe(self) -> str:
        return f"its certificate is now {self.pin or 'a public one'}"


@statement("site_addresses_changed")
class SiteAddressesChanged(Statement):
    """The other site has announced other addresses."""

    addresses: tuple[str, ...]

    def describe(self) -> str:
        return f"its addresses are now {', '.join(self.addresses)}"


@statement("site_shut_down", "it has shut down")
class SiteShutDown(Statement):
    """The other site has said goodbye."""
