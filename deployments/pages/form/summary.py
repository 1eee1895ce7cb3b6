"""The answer to a draft: where it would run, whose machine that is, the price, and whether it fits. Holds nothing."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from capabilities.models import Identity, Team
from capabilities.people.services import get_visible_team
from capabilities.rules.refusal import Refusal
from deployments.given import read_given
from deployments.pages.editor import translated
from deployments.pages.form import rules
from deployments.pages.form.asking import RecentBids
from deployments.pages.form.cards import CardTile, list_card_tiles
from deployments.pages.form.draft import Draft
from deployments.pages.form.many import Many
from deployments.pages.form.places import (
    MachineChoice,
    SizeOffer,
    fit_of,
    lent_places,
    own_places,
    size_offer,
)
from deployments.pages.form.rules import Fit
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.consent.rules import Machines
from deployments.placement.consent.selectors import allowed_sites_for
from deployments.placement.plan.services import Plan, plan
from deployments.placement.services.choice import price_offered
from deployments.rules.reasons import sentence
from deployments.spec.ensemble import Problem, parse
from deployments.spec.ensemble.secrets import names_in
from deployments.storage.secret.rules.generated import is_generated
from deployments.storage.secret.selectors import usable_by
from deployments.storage.volume.told import Told, volumes_told
from node.capability.rules.money import HourlyTotal, parse_money_or_none
from node.machine.rules.resources import sum_resource_amounts
from node.machine.services.hardware import usage_of
from node.models import Peer
from node.pages.rules.formats import format_core_number, format_count, format_gib
from node.selectors import get_own_site_name, host_node

NOTES_MAX = 3


@dataclass(frozen=True, slots=True)
class Options:
    """The choices that people make beside the ensemble."""

    name: str = ""
    team: str = ""
    many: Many = Many()
    after: tuple[str, ...] = ()
    any_end: bool = False
    queue: bool = False
    replace: bool = False
    own_machines: bool = False
    when: str = ""
    time_zone: str = ""
    if_running: str = ""
    if_missed: str = ""

    @property
    def times(self) -> dict[str, str]:
        """The members of a request for a schedule; none without `when`."""
        chosen = {"TimeZone": self.time_zone, "IfRunning": self.if_running, "IfMissed": self.if_missed}
        return {"When": self.when} | {key: one for key, one in chosen.items() if one} if self.when else {}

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
        given = [word for name, value in values.items() if value for word in (name, value)]
        given += (
            word for name in self.after for word in ("--after-end" if self.any_end else "--after", name)
        )
        return [*given, *self.many.words, *(name for name, wanted in flags.items() if wanted)]


@dataclass(frozen=True, slots=True)
class Note:
    """One reason why work does not fit or cannot be deployed, and what would help."""

    text: str
    hint: str = ""


def _note(problem: Problem, *, lines: bool) -> Note:
    """Say where a problem is: at its line, or by the name of its member for people who see only fields."""
    where = f"line {problem.line}" if lines and problem.line else problem.path.rpartition(".")[2]
    return Note(f"{where}: {problem.message}" if where else problem.message, problem.hint)


@dataclass(frozen=True, slots=True)
class Summary:
    """The forecast for the draft. Without a `plan` it has a fault, which the `notes` name."""

    fit: Fit
    notes: Sequence[Note] = ()
    plan: Plan | None = None
    machines: Sequence[str] = ()
    # Each with whether it is another site.
    owners: Sequence[tuple[str, bool]] = ()
    size: str = ""
    volumes: Sequence[Told] = ()
    missing_secrets: Sequence[str] = ()

    # The sum for the machines of other sites. Those of this site cost its people nothing.
    price: HourlyTotal = HourlyTotal()

    @property
    def costs(self) -> str:
        """The amount for an hour; empty if it costs nothing."""
        return " and ".join(money.words for money in self.price.amounts if money.amount)


@dataclass(slots=True)
class Planner:
    """Plans the variants of one person's draft for one request."""

    owner: Identity
    options: Options
    bids: RecentBids
    # Why no other site is offered, if the person or their team has chosen that for all their work.
    own_only: str = field(init=False)
    _team: Team | None = field(init=False, default=None)
    _made: dict[str, Plan] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        with suppress(Refusal):  # "Deploy" says what is wrong with the team
            self._team = get_visible_team(self.owner, self.options.team) if self.options.team else None
        self.own_only = allowed_sites_for(
            self.owner, Machines.ACCEPTED, self._team.pk if self._team else None
        ).own_only

    @property
    def lent(self) -> bool:
        """Whether machines of other sites come into question."""
        return not (self.own_only or self.options.own_machines)

    def summary(self, draft: Draft) -> Summary:
        """Return what would happen if the person deployed the draft now."""
        if draft.fault:
            return Summary(
                Fit.UNFILLED if draft.unfilled else Fit.WRONG, [Note(draft.fault.detail, draft.fault.hint)]
            )
        source = draft.source()
        if not source.strip():
            return Summary(Fit.UNFILLED, [Note("It needs a compose file, or the text of a deployment.")])
        try:
            made = self._plan(draft.ensemble())
        except Refusal as refusal:
            errors = (translated(source) or parse(source)).errors
            notes = [_note(one, lines=draft.text is not None) for one in errors]
            return Summary(Fit.WRONG, notes[:NOTES_MAX] or [Note(refusal.detail, refusal.hint)])
        found, ensemble = self._placed(made), made.trial.ensemble
        unknown = names_in(ensemble) - usable_by(self.owner).found.keys()
        if missing := sorted(name for name in unknown if not is_generated(name)):
            return replace(found, fit=Fit.WRONG, missing_secrets=missing)
        return found

    def _placed(self, made: Plan) -> Summary:
        ensemble = made.trial.ensemble
        needed = sum_resource_amounts(demand_of(ensemble).parts)
        amounts = [
            f"{format_core_number(needed.cpu_centicores)} {'core' if needed.cpu_centicores == 100 else 'cores'}",
            f"{format_gib(needed.ram_bytes)} GiB",
            f"{format_gib(needed.disk_bytes)} GiB disk",
            *([format_count(len(needed.gpus), "GPU")] if needed.gpus else []),
        ]
        fit = fit_of(made, complete=not self.bids.unasked)
        if ensemble.edges and fit in (Fit.WAITS, Fit.NOWHERE) and self.lent and Peer.objects.exists():
            fit = Fit.UNKNOWN
        # A machine that was not chosen has nothing to say.
        lines = (
            []
            if fit in (Fit.ASKING, Fit.UNKNOWN)
            else [one for one in made.reasons if one["check"] != "peer"]
        )
        notes = dict.fromkeys(
            Note(
                sentence(one) if one["check"] == "answer" else f"{one['peer']}: {sentence(one)}", one["hint"]
            )
            for one in lines
        )
        placements = made.placements if made.placeable else []
        standbys = [one for listed in made.trial.standbys.values() for one in listed if one.node.site]
        prices = [parse_money_or_none(one["price"]) for one in placements if one["site"]]
        here = get_own_site_name()
        return Summary(
            fit,
            list(notes)[:NOTES_MAX],
            made,
            machines=list(dict.fromkeys(one["peer"] for one in placements)),
            owners=list(dict.fromkeys((one["site_name"] or here, bool(one["site"])) for one in placements)),
            size=" · ".join(amounts),
            volumes=volumes_told(self.owner, ensemble, made.trial.deployment.name),
            price=HourlyTotal.from_prices([*prices, *map(price_offered, standbys)] if placements else ()),
        )

    def sizes(self, draft: Draft) -> list[SizeOffer]:
        """Return the sizes of the draft's template, each with whether it fits on some machine."""
        plans = {
            size: self._anywhere(draft.changed(rules.amounts_in(draft.template, size)))
            for size in rules.sizes_of(draft.template)
        }
        return [size_offer(size, made, complete=not self.bids.unasked) for size, made in plans.items()]

    def list_cards(self, draft: Draft) -> list[CardTile]:
        """Return the kinds of GPUs on the machines that have bid for any plan so far."""
        return list_card_tiles(draft, (bid for made in self._made.values() for bid in made.trial.bids))

    def places(self, draft: Draft) -> list[MachineChoice]:
        """Return the machines that the person can choose, those of this site first."""
        made = self._anywhere(draft) or self._anywhere(draft.changed(draft.template.samples))
        found = (
            [*own_places(made), *(lent_places(made, self.bids.unasked) if self.lent else ())] if made else []
        )
        if draft.pinned and draft.pinned not in {one.peer_id for one in found}:
            # The choice stays in view until the person makes another one.
            name = "The machine that you chose"
            found.append(
                MachineChoice(peer_id=draft.pinned, name=name, fit=Fit.NOT_THERE, why="it is not on offer")
            )
        return found

    def _anywhere(self, draft: Draft) -> Plan | None:
        """Plan the draft for any machine. While another field has a fault, the template's defaults stand in."""
        amounts = {one.name: draft.values[one.name] for one in rules.amounts_of(draft.template)}
        for one in (draft, draft.changed(draft.template.samples | amounts)):
            try:
                return self._plan(one.anywhere().source())
            except Refusal:
                continue
        return None

    def _plan(self, source: str) -> Plan:
        if source not in self._made:
            node, given = host_node(), read_given(source)
            self._made[source] = plan(
                owner=self.owner,
                node=node,
                ensemble=given,
                usage=usage_of(node),
                # Other sites would have to measure the edges, and nothing remembers those answers.
                own_site=bool(given.parsed.required().edges),
                name=self.options.name,
                replace_same=self.options.replace,
                queue_wanted=self.options.queue,
                machines=Machines.OWN if self.options.own_machines else Machines.ACCEPTED,
                team=self._team,
                send=self.bids,
            )
        return self._made[source]
