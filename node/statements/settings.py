"""The events of a machine's settings, and of what it lends and allows."""

from datetime import datetime

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.pages.rules.local_time import format_local_time


@statement("machine_renamed", "name: {name}")
class MachineRenamed(Statement):
    """An operator has given the machine another name."""

    name: str


@statement("machine_price_set")
class MachinePriceSet(Statement):
    """An operator has set the price, here in the form that `Rates.parse` reads, or removed it."""

    price: str | None

    def describe(self) -> str:
        return f"price: {self.price or 'none'}"


@statement("machine_location_set")
class MachineLocationSet(Statement):
    """An operator has set the continent, country, city or coordinates, or removed them."""

    place: tuple[str, ...]

    def describe(self) -> str:
        return f"location: {', '.join(self.place) or 'none'}"


@statement("machine_located")
class MachineLocated(Statement):
    """The machine's public address belongs to another place than before."""

    place: tuple[str, ...]

    def describe(self) -> str:
        return f"location of its public address: {', '.join(self.place) or 'unknown'}"


@statement("preferences_set")
class PreferencesSet(Statement):
    """An operator has changed which work the machine accepts."""

    keys: tuple[str, ...]

    def describe(self) -> str:
        return f"preferences: {', '.join(self.keys) or 'none'}"


@statement("logger_configured")
class LoggerConfigured(Statement):
    """An operator has changed the log level, or where logs and traces go."""

    level: str
    log_target: str
    trace_target: str

    def describe(self) -> str:
        return (
            f"logs at level {self.level}, sent to {self.log_target or 'nowhere'}, "
            f"traces to {self.trace_target or 'nowhere'}"
        )


@statement("allowance_given", "allowance given: {allowance} for {holder}")
class AllowanceGiven(Statement):
    """A person, a team or everybody may use something that is closed by default."""

    allowance: str
    holder: str


@statement("allowance_withdrawn", "allowance withdrawn: {allowance} for {holder}")
class AllowanceWithdrawn(Statement):
    """An operator has withdrawn an allowance."""

    allowance: str
    holder: str


@statement("grant_expiring")
class GrantExpiring(Statement):
    """A token that this site has issued expires soon."""

    holder: str
    expires_at: datetime
    token_id: str

    def describe(self) -> str:
        return (
            f"a grant to {self.holder} expires on {self.expires_at:%Y-%m-%d}; "
            f"renew it with {DMS} people cap renew {self.token_id}"
        )


@statement("lending_paused")
class LendingPaused(Statement):
    """The machine is closed to new work of other sites. With `evicts`, their running work leaves, too."""

    person: str
    evicts: bool
    paused_at: datetime
    until: datetime | None

    def describe(self) -> str:
        action = "taken the machine back" if self.evicts else "paused lending"
        end = f" until {format_local_time(self.until, self.paused_at)}" if self.until else ""
        return f"{self.person} has {action}{end}"


@statement("lending_resumed", "{person} has resumed lending")
class LendingResumed(Statement):
    """The machine accepts work of other sites again."""

    person: str


@statement("gpu_reclaimed", "its owner uses a GPU, so guests leave that card")
class GpuReclaimed(Statement):
    """The owner's own programs need a GPU that guests use."""
