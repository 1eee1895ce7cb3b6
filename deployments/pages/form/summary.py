"""The summary of a draft, from recent bids: where it would run, its price, whether it fits, and the GPU tiles.

A request for a plan holds nothing at the other site. It names amounts and abilities, but no name, image or command,
so most keystrokes lead to a request whose answer is known already.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from django.core.cache import cache

from capabilities.models import Identity, Team
from capabilities.people.services import get_visible_team
from capabilities.rules.refusal import Refusal
from capabilities.rules.units import GIB
from deployments.bids.rules.signed import GpuKind
from deployments.bids.services.bidding import compute_demand
from deployments.consent.selectors import resolve_allowed_sites
from deployments.costs.price_forms import format_shown_price
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.problems import Problem
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.pages.form import rules
from deployments.pages.form.draft import DeploymentDraft
from deployments.pages.form.machine_choices import (
    MachineChoice,
    SizeOffer,
    build_size_offer,
    classify_fit,
    iter_lent_machine_choices,
    list_own_machine_choices,
)
from deployments.pages.form.rules import Fit
from deployments.pages.form.sections import ArrayFields
from deployments.placement.choice import PricedBid, parse_bid_price
from deployments.plans.plan import PlacementPlan, plan_placement, send_bid_request
from deployments.rules.consent import Machines
from deployments.rules.reasons import describe_reason
from deployments.secrets.rules.generated import is_generated_secret
from deployments.secrets.selectors import load_usable_secrets
from deployments.submission.compose_file import translate_if_compose
from deployments.submission.submitted_file import parse_submitted_file
from deployments.volumes.descriptions import VolumeDescription, describe_volumes
from node.machines.rules.resources import Gpu, Resources, sum_resource_amounts
from node.machines.services.hardware import usage_of
from node.models import Peer
from node.pages.rules.formats import format_core_number, format_count, format_gib
from node.profile.rules.money import HourlyTotal, InvalidSettingError, Rates, parse_money_or_none
from node.selectors import get_own_site_name, host_node

NOTES_MAX = 3

KEPT_S: Final = 30
# All forms of this site together send one site at most so many requests in `KEPT_S`.
REQUESTS_MAX: Final = 20


class RecentBids:
    """Gives a plan the recent answer of a site to the same request, and asks only if there is none.

    Without `may_request` it never waits for another site. With `refresh` it replaces the recent answers, as a
    submission needs the current price. `unasked` has the DIDs of the sites whose answer is missing.
    """

    def __init__(self, *, may_request: bool, refresh: bool = False) -> None:
        self._may_request = may_request
        self._refresh = refresh
        self.unasked: set[str] = set()

    def __call__(self, peer: Peer, request: Mapping[str, Any]) -> Any:
        """Return the site's answer to a bid request. Raise Refusal if there is none."""
        digest = hashlib.sha256(json.dumps(request, sort_keys=True).encode()).hexdigest()
        key, silent = f"form-bids:{peer.did}:{digest}", f"form-silent:{peer.did}"
        if not self._refresh and (cached := cache.get(key)) is not None:
            return cached
        # Otherwise each size would wait for a site that is down.
        if reason := cache.get(silent):
            raise Refusal("no_answer", reason)
        if not (self._may_request and (self._refresh or _take_request_slot(peer))):
            self.unasked.add(peer.did)
            raise Refusal("no_answer", "it has not been asked yet")
        try:
            response = send_bid_request(peer, request)
        except Refusal as refusal:
            cache.set(silent, refusal.detail, KEPT_S)
            raise
        cache.set(key, response, KEPT_S)
        return response


@dataclass(frozen=True, slots=True)
class CardTile:
    """One kind of card on all machines, and the size that asks for it. `price` is that of the whole size."""

    size: rules.SizePreset
    name: str
    memory_bytes: int = 0
    free: int = 0
    offered: int = 0
    price: str = ""


@dataclass(frozen=True, slots=True)
class DeployFormOptions:
    """The choices that people make beside the ensemble."""

    name: str = ""
    team: str = ""
    many: ArrayFields = ArrayFields()
    after: tuple[str, ...] = ()
    any_end: bool = False
    queue: bool = False
    # The form has offered the queue, and the person has cleared the box.
    queue_declined: bool = False
    replace: bool = False
    own_machines: bool = False
    when: str = ""
    time_zone: str = ""
    if_running: str = ""
    if_missed: str = ""

    @property
    def always_queues(self) -> bool:
        """Whether this kind of work waits for capacity without being asked to."""
        return bool(self.many or self.after or self.when)

    @property
    def schedule_fields(self) -> dict[str, str]:
        """The members of a request for a schedule; none without `when`."""
        chosen = {"TimeZone": self.time_zone, "IfRunning": self.if_running, "IfMissed": self.if_missed}
        return (
            {"When": self.when} | {key: value for key, value in chosen.items() if value} if self.when else {}
        )

    @property
    def words(self) -> list[str]:
        """The same as options of the command line."""
        flags = {"--queue": self.queue, "--replace": self.replace, "--own-machines": self.own_machines}
        values = {"--name": self.name, "--team": self.team, "--schedule": self.when}
        if self.when:
            values |= {
                "--time-zone": self.time_zone,
                "--if-running": self.if_running,
                "--if-missed": self.if_missed,
            }
        arguments = [word for name, value in values.items() if value for word in (name, value)]
        arguments += (
            word for name in self.after for word in ("--after-end" if self.any_end else "--after", name)
        )
        return [*arguments, *self.many.words, *(name for name, wanted in flags.items() if wanted)]


@dataclass(frozen=True, slots=True)
class SummaryNote:
    """One reason why work does not fit or cannot be deployed, and what would help."""

    text: str
    hint: str = ""


def _build_note(problem: Problem, *, lines: bool) -> SummaryNote:
    """Say where a problem is: at its line, or by the name of its member for people who see only fields."""
    where = f"line {problem.line}" if lines and problem.line else problem.path.rpartition(".")[2]
    return SummaryNote(f"{where}: {problem.message}" if where else problem.message, problem.hint)


@dataclass(frozen=True, slots=True)
class DraftSummary:
    """The forecast for the draft. Without a `plan` it has a fault, which the `notes` name."""

    fit: Fit
    notes: Sequence[SummaryNote] = ()
    plan: PlacementPlan | None = None
    machines: Sequence[str] = ()
    # Each with whether it is another site.
    owners: Sequence[tuple[str, bool]] = ()
    size: str = ""
    volumes: Sequence[VolumeDescription] = ()
    missing_secrets: Sequence[str] = ()

    # The sum for the machines of other sites. Those of this site cost its people nothing.
    price: HourlyTotal = HourlyTotal()

    @property
    def costs(self) -> str:
        """The amount for an hour; empty if it costs nothing."""
        return " and ".join(money.words for money in self.price.amounts if money.amount)

    @property
    def shown_price(self) -> str:
        """The price as the form sends it back."""
        return format_shown_price(self.price)


@dataclass(slots=True)
class DraftPlanner:
    """Plans the variants of one person's draft for one request."""

    owner: Identity
    options: DeployFormOptions
    bids: RecentBids
    # Why no other site is offered, if the person or their team has chosen that for all their work.
    own_only: str = field(init=False)
    _team: Team | None = field(init=False, default=None)
    _made: dict[str, PlacementPlan] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        with suppress(Refusal):  # "Deploy" says what is wrong with the team
            self._team = get_visible_team(self.owner, self.options.team) if self.options.team else None
        self.own_only = resolve_allowed_sites(
            self.owner, Machines.ACCEPTED, self._team.pk if self._team else None
        ).own_only

    @property
    def can_use_other_sites(self) -> bool:
        """Whether machines of other sites come into question."""
        return not (self.own_only or self.options.own_machines)

    def summarize(self, draft: DeploymentDraft) -> DraftSummary:
        """Return what would happen if the person deployed the draft now."""
        if draft.fault:
            return DraftSummary(
                Fit.UNFILLED if draft.unfilled else Fit.WRONG,
                [SummaryNote(draft.fault.detail, draft.fault.hint)],
            )
        source = draft.source()
        if not source.strip():
            return DraftSummary(
                Fit.UNFILLED, [SummaryNote("It needs a compose file, or the text of a deployment.")]
            )
        try:
            draft_plan = self._plan(draft.ensemble())
        except Refusal as refusal:
            errors = (translate_if_compose(source) or parse_ensemble(source)).errors
            notes = [_build_note(problem, lines=draft.text is not None) for problem in errors]
            return DraftSummary(Fit.WRONG, notes[:NOTES_MAX] or [SummaryNote(refusal.detail, refusal.hint)])
        summary, ensemble = self._summarize_plan(draft_plan), draft_plan.trial.ensemble
        unknown = list_ensemble_secrets(ensemble) - load_usable_secrets(self.owner).found.keys()
        if missing := sorted(name for name in unknown if not is_generated_secret(name)):
            return replace(summary, fit=Fit.WRONG, missing_secrets=missing)
        return summary

    def _summarize_plan(self, draft_plan: PlacementPlan) -> DraftSummary:
        ensemble = draft_plan.trial.ensemble
        needed = sum_resource_amounts(compute_demand(ensemble).parts)
        amounts = [
            f"{format_core_number(needed.cpu_centicores)} {'core' if needed.cpu_centicores == 100 else 'cores'}",
            f"{format_gib(needed.ram_bytes)} GiB",
            f"{format_gib(needed.disk_bytes)} GiB disk",
            *([format_count(len(needed.gpus), "GPU")] if needed.gpus else []),
        ]
        fit = classify_fit(draft_plan, complete=not self.bids.unasked)
        if (
            ensemble.edges
            and fit in (Fit.WAITS, Fit.NOWHERE)
            and self.can_use_other_sites
            and Peer.objects.exists()
        ):
            fit = Fit.UNKNOWN
        if fit is Fit.WAITS and self.options.queue_declined and not self.options.always_queues:
            fit = Fit.NOT_NOW
        # A machine that was not chosen has nothing to say.
        lines = (
            []
            if fit in (Fit.ASKING, Fit.UNKNOWN)
            else [line for line in draft_plan.reasons if line["check"] != "peer"]
        )
        notes = dict.fromkeys(
            SummaryNote(
                describe_reason(line)
                if line["check"] == "answer"
                else f"{line['peer']}: {describe_reason(line)}",
                line["hint"],
            )
            for line in lines
        )
        placements = draft_plan.placements if draft_plan.placeable else []
        standbys = [
            bid
            for standby_bids in draft_plan.trial.standbys.values()
            for bid in standby_bids
            if bid.node.site
        ]
        prices = [parse_money_or_none(placement["price"]) for placement in placements if placement["site"]]
        site_name = get_own_site_name()
        return DraftSummary(
            fit,
            list(notes)[:NOTES_MAX],
            draft_plan,
            machines=list(dict.fromkeys(placement["peer"] for placement in placements)),
            owners=list(
                dict.fromkeys(
                    (placement["site_name"] or site_name, bool(placement["site"])) for placement in placements
                )
            ),
            size=" · ".join(amounts),
            volumes=describe_volumes(self.owner, ensemble, draft_plan.trial.deployment.name),
            price=HourlyTotal.from_prices([*prices, *map(parse_bid_price, standbys)] if placements else ()),
        )

    def list_size_offers(self, draft: DeploymentDraft) -> list[SizeOffer]:
        """Return the sizes of the draft's template, each with whether it fits on some machine."""
        plans = {
            size: self._plan_unpinned(draft.with_size(size))
            for size in rules.list_size_presets(draft.template)
        }
        return [
            build_size_offer(size, draft_plan, complete=not self.bids.unasked)
            for size, draft_plan in plans.items()
        ]

    def fits_now(self, draft: DeploymentDraft) -> bool:
        """Say whether the draft could start now, with examples in the fields that are still empty."""
        examples = {name: value for name, value in draft.template.samples.items() if not draft.values[name]}
        try:
            return self._plan(draft.with_field_values(examples).source()).placeable
        except Refusal:
            return False

    def list_cards(self, draft: DeploymentDraft) -> list[CardTile]:
        """Return the kinds of GPUs on the machines that have bid for any plan so far."""
        return list_card_tiles(
            draft, (bid for draft_plan in self._made.values() for bid in draft_plan.trial.bids)
        )

    def list_machine_choices(self, draft: DeploymentDraft) -> list[MachineChoice]:
        """Return the machines that the person can choose, those of this site first."""
        draft_plan = self._plan_unpinned(draft) or self._plan_unpinned(
            draft.with_field_values(draft.template.samples)
        )
        choices = (
            [
                *list_own_machine_choices(draft_plan),
                *(
                    iter_lent_machine_choices(draft_plan, self.owner, self.bids.unasked)
                    if self.can_use_other_sites
                    else ()
                ),
            ]
            if draft_plan
            else []
        )
        if draft.pinned and draft.pinned not in {choice.peer_id for choice in choices}:
            # The choice stays in view until the person makes another one.
            name = "The machine that you chose"
            choices.append(
                MachineChoice(peer_id=draft.pinned, name=name, fit=Fit.NOT_THERE, why="it is not on offer")
            )
        return choices

    def _plan_unpinned(self, draft: DeploymentDraft) -> PlacementPlan | None:
        """Plan the draft for any machine. While another field has a fault, the template's defaults stand in."""
        amounts = {
            form_field.name: draft.values[form_field.name]
            for form_field in rules.list_resource_fields(draft.template)
        }
        for variant in (draft, draft.with_field_values(draft.template.samples | amounts)):
            try:
                return self._plan(variant.without_machine().source())
            except Refusal:
                continue
        return None

    def _plan(self, source: str) -> PlacementPlan:
        if source not in self._made:
            node, submitted = host_node(), parse_submitted_file(source)
            self._made[source] = plan_placement(
                owner=self.owner,
                node=node,
                ensemble=submitted,
                usage=usage_of(node),
                # Other sites would have to measure the edges, and nothing remembers those answers.
                own_site=bool(submitted.parsed.require_ensemble().edges),
                name=self.options.name,
                replace_same=self.options.replace,
                # The box ticks itself, and a plan with it would hide other sites on which the work fits now.
                queue_wanted=False,
                machines=Machines.OWN if self.options.own_machines else Machines.ACCEPTED,
                team=self._team,
                send=self.bids,
            )
        return self._made[source]


def list_card_tiles(draft: DeploymentDraft, bids: Iterable[PricedBid]) -> list[CardTile]:
    """Return a tile for each kind of card that the bidding machines offer, the smallest first."""
    if not rules.has_gpu_size(draft.template):
        return []
    offers = defaultdict[tuple[int, str], list[tuple[GpuKind, PricedBid]]](list)
    for bid in {bid.node.peer_id: bid for bid in bids}.values():
        for kind in bid.terms.gpus:
            offers[kind.vram_bytes, kind.name].append((kind, bid))
    tiles, seen_names = [], set[str]()
    for (memory_bytes, name), machines in sorted(offers.items()):
        # Some models are sold in two sizes.
        card = f"{name}:{memory_bytes >> 20}MiB" if name in seen_names else name
        seen_names.add(name)
        size = rules.make_card_size(draft.template, card)
        pricing = [bid for kind, bid in machines if kind.free] or [bid for _, bid in machines]
        tiles.append(
            CardTile(
                size=size,
                name=name,
                memory_bytes=memory_bytes,
                free=sum(kind.free for kind, _ in machines),
                offered=sum(kind.offered for kind, _ in machines),
                price=_describe_lowest_price(size, pricing),
            )
        )
    # The choice stays in view until the person makes another one.
    if draft.size.startswith(rules.CARD_PREFIX) and all(tile.size.key != draft.size for tile in tiles):
        chosen = rules.make_card_size(draft.template, draft.values["gpus"])
        tiles.append(CardTile(chosen, chosen.title))
    return tiles


def _describe_lowest_price(size: rules.SizePreset, bids: Sequence[PricedBid]) -> str:
    """Return nothing where prices cannot be compared. A machine of this site costs its people nothing."""
    if any(not bid.node.site or not (bid.terms.rates or bid.terms.price) for bid in bids):
        return "No charge"
    resources = Resources(round(size.cores * 100), round(size.ram * GIB), round(size.disk * GIB), (Gpu(),))
    try:
        prices = {
            Rates.parse(bid.terms.rates or bid.terms.price).compute_hourly_price(resources) for bid in bids
        }
    except InvalidSettingError:
        return ""
    lowest = min(prices, key=lambda price: price.amount)
    if not lowest.amount:
        return "No charge"
    if any(price.currency != lowest.currency for price in prices):
        return ""
    return f"{'from ' if len(prices) > 1 else ''}{lowest.words}/h"


def _take_request_slot(peer: Peer) -> bool:
    key = f"form-asked:{peer.did}"
    cache.add(key, 0, KEPT_S)
    try:
        return cache.incr(key) <= REQUESTS_MAX
    except ValueError:  # the count has expired just now
        return True
