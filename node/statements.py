"""The events on the timeline of a machine, and in the history of another site."""

from datetime import datetime
from enum import StrEnum
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.firewall.rules.standing import FirewallStatus, State
from node.machines.rules.quantities import format_byte_size, format_cores
from node.pages.rules.formats import format_count, format_time_span
from node.pages.rules.local_time import format_local_time
from node.peers.rules.addresses import describe_clock_offset

_ABILITIES: Final = {
    "docker": "run containers",
    "vm": "run virtual machines",
    "process": "run programs without a container",
}

NAMED_MAX: Final = 5


def _describe_ability(executor: str) -> str:
    return _ABILITIES.get(executor, f"use the executor {executor}")


@statement("hardware_changed", "the hardware has changed")
class HardwareChanged(Statement):
    """The machine has other processors, memory, disk or GPUs than before."""


@statement("resources_offered")
class ResourcesOffered(Statement):
    """An operator has offered resources of the machine, or changed the offer."""

    cpu_centicores: int
    ram_bytes: int
    disk_bytes: int
    gpu_count: int
    is_change: bool

    def describe(self) -> str:
        action = "changed the offered resources to" if self.is_change else "offered"
        return (
            f"{action} {format_cores(self.cpu_centicores)}, {format_byte_size(self.ram_bytes)} of memory, "
            f"{format_byte_size(self.disk_bytes)} of disk, {format_count(self.gpu_count, 'GPU')}"
        )


@statement("offer_withdrawn", "no longer offers resources")
class OfferWithdrawn(Statement):
    """The machine no longer offers resources."""


@statement("gpu_faulty", "{gpu} is faulty: {detail}")
class GpuFaulty(Statement):
    """A GPU has failed a check, and gets no work."""

    gpu: str
    detail: str


@statement("gpu_recovered", "{gpu} works again")
class GpuRecovered(Statement):
    """A faulty GPU has passed a check."""

    gpu: str


@statement("faulty_gpu_withdrawn", "a faulty GPU is no longer offered")
class FaultyGpuWithdrawn(Statement):
    """A faulty GPU was taken out of the offer."""


@statement("stray_reservation_freed", "{allocation_id} has ended or is gone: its resources are freed")
class StrayReservationFreed(Statement):
    """The ledger still had resources or ports for an allocation that has ended."""

    allocation_id: str


@statement("reservation_restored", "{allocation_id} ran without reserved resources: they are reserved again")
class ReservationRestored(Statement):
    """The ledger had no resources for a running allocation."""

    allocation_id: str


@statement("benchmark_done", "benchmark done")
class BenchmarkDone(Statement):
    """A benchmark has measured the machine."""


@statement("benchmark_failed", "no benchmark: {cause}")
class BenchmarkFailed(Statement):
    """A benchmark has no result."""

    cause: Statement


@statement("benchmark_disturbed", "work started on this machine in the meantime")
class BenchmarkDisturbed(Statement):
    """Work has started between the request of a benchmark and its start."""


@statement("benchmark_raised", "measuring failed: {detail}")
class BenchmarkRaised(Statement):
    """The measuring program has failed."""

    detail: str


@statement("benchmark_interrupted", "the worker ended during the benchmark")
class BenchmarkInterrupted(Statement):
    """The worker ended while it measured."""


@statement("executor_available")
class ExecutorAvailable(Statement):
    """An executor has passed its check, for the first time or again."""

    executor: str

    def describe(self) -> str:
        return f"this machine can {_describe_ability(self.executor)}"


@statement("executor_unavailable")
class ExecutorUnavailable(Statement):
    """An executor has failed its check."""

    executor: str
    detail: str

    def describe(self) -> str:
        return f"this machine cannot {_describe_ability(self.executor)}: {self.detail}"


@statement("image_deleted")
class ImageDeleted(Statement):
    """The machine has deleted an image: for lack of use, or else on request."""

    image: str
    size_bytes: int
    unused_since: datetime | None

    def describe(self) -> str:
        cause = f"unused since {self.unused_since:%Y-%m-%d %H:%M} UTC" if self.unused_since else "on request"
        return f"deleted the image {self.image} ({format_byte_size(self.size_bytes)}), {cause}"


@statement("build_caches_deleted")
class BuildCachesDeleted(Statement):
    """The machine has deleted caches that no build used."""

    size_bytes: int

    def describe(self) -> str:
        return f"deleted caches of builds ({format_byte_size(self.size_bytes)})"


class ClearingCause(StrEnum):
    """Why a machine has cleared a cache by itself."""

    SPACE_NEEDED = "space_needed"
    UNUSED = "unused"
    OWNER_LEFT = "owner_left"


@statement("cache_cleared")
class CacheCleared(Statement):
    """The machine has cleared the cache of a person's jobs. `owner` is that person, or their site."""

    owner: str
    size_bytes: int
    cause: ClearingCause

    def describe(self) -> str:
        reasons = {
            ClearingCause.SPACE_NEEDED: "its space was needed",
            ClearingCause.UNUSED: "no job has used it for a long time",
            ClearingCause.OWNER_LEFT: "its owner can no longer run jobs here",
        }
        cache = f"a cache of {self.owner}" if self.owner else "a cache"
        return f"cleared {cache} ({format_byte_size(self.size_bytes)}): {reasons[self.cause]}"


@statement("machine_online", "the machine is online")
class MachineOnline(Statement):
    """The machine's worker has started."""


@statement("machine_offline", "offline: its worker was stopped")
class MachineOffline(Statement):
    """The machine's worker was stopped on purpose."""


@statement("machine_lost")
class MachineLost(Statement):
    """The machine's heartbeats have stopped without notice."""

    last_seen_at: datetime | None

    def describe(self) -> str:
        if self.last_seen_at is None:
            return "lost: its worker was never seen"
        return f"lost: its worker was last seen at {self.last_seen_at:%Y-%m-%d %H:%M:%S} UTC"


@statement("machine_back", "back after it was lost at {lost_at:%Y-%m-%d %H:%M:%S} UTC")
class MachineBack(Statement):
    """A lost machine sends heartbeats again."""

    lost_at: datetime


@statement("machine_was_offline")
class MachineWasOffline(Statement):
    """There was a gap between two heartbeats."""

    duration_s: float

    def describe(self) -> str:
        return f"it was offline for {format_time_span(self.duration_s)}"


@statement("machine_given_up", "given up: it is not expected back")
class MachineGivenUp(Statement):
    """An operator has removed the machine from the site."""


@statement("machine_left_site", "has left the site")
class MachineLeftSite(Statement):
    """The machine has left the site by its own command."""


@statement("machine_invited")
class MachineInvited(Statement):
    """An operator has made an invitation for a machine, which may be able to lead the site."""

    name: str
    is_host: bool

    def describe(self) -> str:
        invited = "invited a host" if self.is_host else "invited a machine"
        return f"{invited} {self.name}" if self.name else invited


@statement(
    "machine_invitation_used",
    "{invitation} has used its invitation and knows the site's database and broker now",
)
class MachineInvitationUsed(Statement):
    """An invited machine has fetched its credentials."""

    invitation: str


@statement("leader_chosen", "is to lead the site")
class LeaderChosen(Statement):
    """An operator has chosen the machine as the next leader."""


@statement("leadership_taken")
class LeadershipTaken(Statement):
    """The machine has become the leader of its site."""

    former_leader: str | None

    def describe(self) -> str:
        return "leads the site" + (f", after {self.former_leader}" if self.former_leader else "")


@statement("drain_started")
class DrainStarted(Statement):
    """The machine accepts no new work. The note is the operator's."""

    note: str

    def describe(self) -> str:
        return "draining: accepts no new work" + (f" ({self.note})" if self.note else "")


@statement("drain_finished", "drained: nothing runs here any more")
class DrainFinished(Statement):
    """The last work has left a draining machine."""


@statement("drain_ended", "accepts work again")
class DrainEnded(Statement):
    """An operator has ended the draining."""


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


@statement("firewall_tested")
class FirewallTested(Statement):
    """A test of the firewall has another result than the one before."""

    state: State
    detail: str
    hint: str

    def describe(self) -> str:
        result = FirewallStatus(self.state, self.detail).said
        return f"{result}; {self.hint}" if self.hint else result


@statement("firewall_misses_work")
class FirewallMissesWork(Statement):
    """Deployments run that started before the firewall. A few of them are named."""

    deployment_ids: tuple[str, ...]

    def describe(self) -> str:
        named = ", ".join(key[:8] for key in self.deployment_ids[:NAMED_MAX])
        unnamed = len(self.deployment_ids) - NAMED_MAX
        more = f" and {unnamed} more" if unnamed > 0 else ""
        return (
            f"the firewall does not cover {named}{more}, which began without it; "
            f"{DMS} machines firewall status has the list"
        )


@statement("firewall_waiver_changed")
class FirewallWaiverChanged(Statement):
    """An operator has allowed work to run while the firewall fails, or has withdrawn that."""

    person: str
    accepted: bool

    def describe(self) -> str:
        decision = "accepts" if self.accepted else "no longer accepts"
        return f"{self.person} {decision} that guests reach everything while the firewall does not hold"


@statement("firewall_rule_changed", "{person} has changed the firewall rule for {subject}")
class FirewallRuleChanged(Statement):
    """An operator has changed a rule. Everybody reads the timeline, so only the audit log has the addresses."""

    person: str
    subject: str


@statement(
    "firewall_tampered",
    "another program has removed or changed the firewall's table, and the machine has loaded it again; "
    "after `nft flush ruleset` the container engine needs a restart",
)
class FirewallTampered(Statement):
    """The firewall's table was not as the machine had loaded it."""


@statement("firewall_stopped_guests", "{detail}; containers stopped because of this: {container_count}")
class FirewallStoppedGuests(Statement):
    """The firewall could not be loaded, so the containers of guests were stopped."""

    detail: str
    container_count: int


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


@statement("computer_joined", "{person} has joined with the computer {computer}")
class ComputerJoined(Statement):
    """A computer without a site has used an invitation of this one."""

    person: str
    computer: str


@statement("agreement_ended", "ended the agreement with {site}")
class AgreementEnded(Statement):
    """An operator has ended the agreement with another site or a guest account."""

    site: str


@statement("agreement_ended_there", "{site} has ended the agreement")
class AgreementEndedThere(Statement):
    """Another site or a guest account has ended its agreement with this site."""

    site: str


@statement("agreement_expired", "the agreement with {guest} has expired")
class AgreementExpired(Statement):
    """The time of a guest account's agreement is over."""

    guest: str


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
