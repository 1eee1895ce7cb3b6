"""Template tags and filters for all pages: states, times, sizes, ids, meters, icons."""

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import lru_cache
from typing import Any

from django import template
from django.http import QueryDict
from django.template.defaultfilters import stringfilter
from django.templatetags.static import static
from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from capabilities.people.refusal_names import replace_dids_with_names
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import OversizeScope
from capabilities.rules.statements import Statement
from deployments.models import Deployment
from deployments.rules.reasons import ReasonLine, read_oversize
from deployments.selectors import describe_access_denial, visible_to
from deployments.statements.groups import format_subjects
from dmsweb.accounts.guest_routes import can_open_route
from dmsweb.pages.rules import compute_lifetime_bar_length
from dmsweb.pages.vanished import build_vanished_url
from dmsweb.pages.wording.capitals import capitalize_statement, capitalize_unless_name
from dmsweb.pages.wording.rendering import LONG_ID, render_hint_html, render_hint_text
from node.actors import invocation
from node.machines.rules.instances import to_public_allocation_id
from node.machines.rules.quantities import format_byte_size
from node.models import Node
from node.pages.panel import reverse_page_url
from node.pages.rules.charts import Meter
from node.pages.rules.formats import (
    format_core_number,
    format_gib,
    format_relative_time,
    format_time_span,
    shorten_id,
)
from node.pages.rules.states import ACTIONS, STATES, get_state_display, get_state_label
from node.profile.rules.money import HourlyTotal, parse_money_or_none

register = template.Library()
# A list draws the same icons and badges hundreds of times.
DRAWINGS_KEPT = 1_000


@register.simple_tag
@lru_cache(maxsize=DRAWINGS_KEPT)
def icon(name: str, extra: str = "") -> SafeString:
    """Draw the icon `name` from the sprite. Screen readers skip it."""
    return format_html(
        '<svg class="icon {}" aria-hidden="true" focusable="false"><use href="{}#{}"></use></svg>',
        extra,
        static("vendor/icons.svg"),
        name,
    )


@register.simple_block_tag
def captured(content: SafeString) -> SafeString:
    """Return what the tag encloses. With `as`, a template can show one block in two places."""
    return content


@register.simple_tag
def control(field: Any) -> SafeString:
    """Draw a form field of another package in the style of this site."""
    kind = getattr(field.field.widget, "input_type", "")
    css_class = (
        "form-select"
        if kind == "select"
        else "form-check-input"
        if kind in {"checkbox", "radio"}
        else "form-control"
    )
    drawn: SafeString = field.as_widget(attrs={"class": css_class})
    return drawn


@register.simple_tag(takes_context=True)
def may(context: template.Context, path: str, deployment: Deployment | None = None) -> bool:
    """Say whether the person may invoke the behavior `path` on `deployment`, so that pages offer only that."""
    identity = context.get("identity")
    if identity is None or not invocation.can_invoke(identity, path):
        return False
    return deployment is None or not describe_access_denial(identity, deployment, path)


@register.simple_tag(takes_context=True)
def may_open(context: template.Context, route: str) -> bool:
    """Say whether a page that needs no capability is open to the person. Guests have only some."""
    identity = context.get("identity")
    return identity is None or can_open_route(identity, route)


@register.simple_tag(takes_context=True)
def place(context: template.Context, name: str, *args: Any) -> str:
    """Return the address of a page, or that of its place in the admin panel if the person works there."""
    return reverse_page_url(context["request"], name, *args)


@register.simple_tag(takes_context=True)
def team_groups(context: template.Context) -> str:
    """Return the live groups of the person's teams, separated by spaces."""
    identity = context.get("identity")
    return " ".join(f"team.{pk}" for pk in list_team_ids(identity)) if identity is not None else ""


@register.simple_tag
@lru_cache(maxsize=DRAWINGS_KEPT)
def badge(name: str, detail: str = "", before: str = "") -> SafeString:
    """Draw a state with its word, icon and colour."""
    state = get_state_display(str(name))
    text = f"{before} {state.word.lower() if before else state.word} {detail}".strip()
    mark = icon(state.icon, "state-moving" if state.moving else "")
    return format_html('<span class="state state-{}">{}<span>{}</span></span>', state.colour, mark, text)


@register.filter
def word(name: str) -> str:
    """Return the word of a state."""
    return get_state_label(str(name))


@register.simple_tag
def action(name: str) -> SafeString:
    """Draw the icon and the word of an action, for its button."""
    return format_html("{}{}", icon(ACTIONS[name].icon), ACTIONS[name].word)


@register.simple_tag(takes_context=True)
def hint(context: template.Context, text: object) -> SafeString:
    """Write a hint with links in place of commands."""
    deployment = context.get("it")

    def reader_may(path: str, key: str) -> bool:
        is_named = isinstance(deployment, Deployment) and key and deployment.pk.startswith(key)
        return may(context, path, deployment if is_named else None)

    return render_hint_html(str(text or ""), reader_may)


@register.filter
def capital(sentence: object) -> str:
    """Begin a sentence with a capital letter. Unlike `capfirst`, this leaves a name as it is."""
    if isinstance(sentence, Statement):
        return capitalize_statement(sentence)
    return capitalize_unless_name(str(sentence or ""))


@register.filter
@stringfilter
def subject_name(subject: str) -> str:
    """Name the groups or services that a check or a step is about."""
    return format_subjects(subject)


@register.filter
def advice(line: ReasonLine) -> str:
    """Return the hint of a failed check, without "no machine is this large": the reason above it says that."""
    oversize = read_oversize(line)
    return (
        oversize.advice if oversize and oversize.scope is OversizeScope.ALL_MACHINES else line.get("hint", "")
    )


@register.filter
def hint_text(text: object) -> str:
    """Write a hint or a refusal as plain text, with the names of pages in place of commands."""
    return render_hint_text(str(text or ""))


@register.filter
def colour(name: str) -> str:
    """Return the colour of a state."""
    return get_state_display(str(name)).colour


@register.simple_tag
def time_ago(moment: datetime | None, ticking: bool = False) -> SafeString:
    """Write a time relative to now. The page's script keeps it up to date and shows the exact time on hover."""
    if moment is None:
        return format_html('<span class="text-secondary">{}</span>', "never")
    return format_html(
        '<time datetime="{}" title="{}"{}>{}</time>',
        moment.isoformat(),
        moment.strftime("%Y-%m-%d %H:%M:%S UTC"),
        format_html(' data-span="{}"', "since") if ticking else "",
        format_time_span((timezone.now() - moment).total_seconds())
        if ticking
        else format_relative_time(moment, timezone.now()),
    )


@register.filter
def moment(text: str) -> datetime:
    """Read a time from the response of a behavior."""
    return datetime.fromisoformat(text)


@register.simple_tag
def clock(moment: datetime, with_date: bool = False) -> SafeString:
    """Write a time of day in UTC; the page's script changes it to the viewer's time zone."""
    return format_html(
        '<time datetime="{}" title="{}" data-clock="{}">{}</time>',
        moment.isoformat(),
        moment.strftime("%Y-%m-%d %H:%M:%S UTC"),
        "date" if with_date else "",
        moment.strftime("%d %b %H:%M" if with_date else "%H:%M:%S"),
    )


@register.simple_tag
def short_id(value: object, label: str = "id") -> SafeString:
    """Write an id or DID shortened in the middle, with a button that copies all of it."""
    text = str(value)
    return format_html(
        '<span class="ident"><span class="mono" title="{0}">{1}</span>'
        '<button type="button" class="copy" data-copy="{0}" aria-label="Copy {2}">{3}</button></span>',
        text,
        shorten_id(text),
        label,
        icon("copy"),
    )


@register.filter
@stringfilter
def middle(text: str, max_length: int) -> str:
    """Shorten a name to `max_length` letters by leaving out its middle, because similar names differ at the end."""
    return text if len(text) <= max_length else f"{text[: max_length // 2 - 1]}…{text[-(max_length // 2) :]}"


@register.filter
def duration(seconds: float | None) -> str:
    """Write a duration in its largest units."""
    return "" if seconds is None else format_time_span(float(seconds))


@register.simple_tag
def size(value: int | None) -> SafeString:
    """Write bytes in GiB, with the exact number on hover."""
    if value is None:
        return format_html("{}", "–")
    return format_html('<span title="{} bytes">{} GiB</span>', f"{int(value):,}", format_gib(int(value)))


@register.simple_tag
def bytes_shown(value: float | None, per: str = "") -> SafeString:
    """Write bytes in a suitable unit, with the exact number on hover. `per` follows the unit, such as /s."""
    if value is None:
        return format_html("{}", "–")
    exact = f"{int(value):,} bytes{per}"
    return format_html(
        '<span class="figure" title="{}">{}{}</span>', exact, format_byte_size(int(value)), per
    )


@register.filter
def plain(value: Any) -> str:
    """Write a value of a changed field on one line."""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 200 else f"{text[:200]}…"


@register.filter(name="json")
def json_filter(value: Any) -> str:
    """Write a value as JSON for a script."""
    return json.dumps(value)


@register.filter
def pretty(value: Any) -> str:
    """Write a JSON value for reading."""
    return json.dumps(value, indent=2, ensure_ascii=False, sort_keys=False)


@register.inclusion_tag("parts/meter.html")
def meter(reading: Meter) -> dict[str, Any]:
    """Draw the meter of one resource."""
    return {"meter": reading}


@register.simple_tag
def percent_used(*, free: int, total: int) -> int:
    """Return the width of a bar. Bars fill with what is used, also beside a figure of what is free."""
    return round(100 * max(0, total - free) / total)


@register.filter
def kinds(readings: Iterable[Meter]) -> set[str]:
    """Return the kinds of the parts that the meters draw, for their legend."""
    return {part.kind for reading in readings for part in reading.segments}


@register.simple_tag(takes_context=True)
def query(context: template.Context, **changes: Any) -> str:
    """Return the current query string with `changes`; None removes a key."""
    params: QueryDict = context["request"].GET.copy()
    for key, value in changes.items():
        params.pop(key, None)
        if value not in (None, ""):
            params[key] = str(value)
    return f"?{params.urlencode()}"


@register.simple_tag
def lasted(start: datetime, end: datetime) -> str:
    """Write the time between `start` and `end`."""
    return format_time_span((end - start).total_seconds())


@register.filter
def an_hour(price: Any) -> str:
    """Write the price of a bid; empty if it names none."""
    return HourlyTotal.from_prices([parse_money_or_none(price)]).words


@register.filter
def sentence(reason: Any) -> str:
    """Write one failed check as a sentence with its numbers."""
    if not isinstance(reason, dict):
        return str(reason)
    text = str(reason.get("message") or reason.get("check", ""))
    needed, available = str(reason.get("needed") or ""), str(reason.get("available") or "")
    if not needed or not available or (needed in text and available in text):
        return text
    return f"{text} ({needed} wanted, {available} available)"


@register.simple_tag
def cost(value: float | None, terms: dict[str, float]) -> SafeString:
    """Write the cost of a bid, and below it the terms that add up to it."""
    if value is None:
        return format_html("{}", "–")
    parts = format_html_join(" · ", "{} {}", ((name, f"{part:.2f}") for name, part in terms.items() if part))
    return format_html('<div>{}<div class="small text-secondary terms">{}</div></div>', f"{value:.2f}", parts)


@register.filter
def left(expires_at: datetime) -> float:
    """Return the length of the bar that shows the remaining lifetime."""
    return compute_lifetime_bar_length(expires_at, timezone.now())


@register.filter
def name_in(did: str, names: dict[str, str]) -> str:
    """Return the name of a DID, empty if it has none here."""
    return names.get(did, "")


@register.filter
def of(values: Mapping[str, object], key: str) -> Any:
    """Return the value of a key, None if there is none."""
    return values.get(key)


@register.filter
def with_names(text: str, names: dict[str, str]) -> str:
    """Replace the DIDs in a text with their names, where they have one here."""
    for did, name in names.items():
        text = text.replace(did, name)
    return text


@register.filter
def short_ids(text: object) -> str:
    """Shorten all ids of deployments, DIDs and peer ids in a text or path."""
    return LONG_ID.sub(lambda match: shorten_id(match[0]), str(text))


@register.filter
def event_colour(event: Any) -> str:
    """Return the colour of an event: that of its new state, red for other failures, blue for all others."""
    data = event.data if isinstance(event.data, dict) else {}
    state = STATES.get(str(data.get("to") or data.get("status") or event.kind).lower())
    if state is not None:
        return state.colour
    return "red" if "fail" in event.kind else "blue"


@register.filter(name="cores")
def cores_filter(centicores: int) -> str:
    """Write hundredths of a core as cores."""
    return format_core_number(centicores)


@register.simple_tag
def amount(of: Any) -> SafeString:
    """Write the CPU, memory, disk and GPUs of an object, with the exact numbers on hover."""
    parts = [
        f"{format_core_number(of.cpu_centicores)} core{'' if of.cpu_centicores == 100 else 's'}",
        f"{format_gib(of.ram_bytes)} GiB",
        f"{format_gib(of.disk_bytes)} GiB disk",
    ]
    count = len(of.gpus)
    if count:
        parts.append(f"{count} GPU{'s' if count > 1 else ''}")
    exact = (
        f"{of.cpu_centicores:,} hundredths of a core, {of.ram_bytes:,} bytes, {of.disk_bytes:,} bytes of disk"
    )
    return format_html('<span title="{}">{}</span>', exact, " · ".join(parts))


register.simple_tag(build_vanished_url, name="vanished_url")
register.filter("allocation_id", to_public_allocation_id)
register.filter("named", stringfilter(replace_dids_with_names))


@register.simple_tag(takes_context=True)
def deployments_on(context: template.Context, node: Node) -> dict[str, str]:
    """Return the deployment's name for each allocation with room on a machine, if the person may see it."""
    lines = dict(node.reservations.values_list("allocation_id", "deployment_id"))
    seen = visible_to(context["identity"]).filter(pk__in=node.reservations.values("deployment_id"))
    names = dict(seen.values_list("pk", "name"))
    return {key: names[deployment] for key, deployment in lines.items() if deployment in names}


@register.filter
def allocation_name(key: str) -> str:
    """Return the name of the service or task in a full allocation id."""
    return to_public_allocation_id(key).partition("_")[2].partition(".")[2] or key
