"""Draws a hint or a refusal, with names for DIDs and with links for commands."""

import re
from collections.abc import Callable
from typing import Final

from django.urls import reverse
from django.utils.html import escape, format_html, format_html_join
from django.utils.safestring import SafeString

from capabilities.audit.selectors import load_names_by_did
from deployments.consent.behaviors import CONSENT
from deployments.pages.tabs.header import PATHS
from deployments.views import NEW
from dmsweb.pages.navigation import SECTIONS
from dmsweb.pages.wording.commands import HintCommand, split_hint_commands
from node.pages.rules.formats import shorten_id

DID: Final = re.compile(r"\bdid:key:[1-9A-HJ-NP-Za-km-z]{20,}")
LONG_ID: Final = re.compile(rf"\b[0-9a-f]{{64}}|{DID.pattern}|\b12D3Koo[1-9A-HJ-NP-Za-km-z]{{40,}}")
QUOTED: Final = re.compile(r"`([^`]+)`")
# The capability that opens a page. Everybody may open the pages that are missing here.
NEEDS: Final = {
    **{page.route: page.needs for tops in SECTIONS.values() for top in tops for page in (top, *top.below)},
    "deployment": PATHS["info"],
    "deployment-settings": PATHS["info"],
    "deployment-logs": PATHS["logs"],
    "deployment-terminal": PATHS["exec"],
    "deployment-versions": PATHS["history"],
    "deployment-change": PATHS["change"],
    "deployment-move": PATHS["move"],
    "deployment-new": NEW,
    "work-places": f"{CONSENT}/get",
}
# Says whether the reader has a capability, on the deployment whose id begins so, if one is given.
PermissionCheck = Callable[[str, str], bool]


def render_hint_text(sentence: str) -> str:
    """Return a hint for places that can hold no link."""
    return "".join(
        _replace_ids(piece) if isinstance(piece, str) else _format_command_label(piece)
        for piece in split_hint_commands(sentence)
    )


def render_hint_html(sentence: str, may: PermissionCheck) -> SafeString:
    """Return a hint with a link in place of each command whose page the reader may open."""
    return format_html_join(
        "",
        "{}",
        (
            (_render_code_spans(piece) if isinstance(piece, str) else _render_command_link(piece, may),)
            for piece in split_hint_commands(sentence)
        ),
    )


def _replace_ids(text: str) -> str:
    dids = DID.findall(text)
    names = load_names_by_did(dids) if dids else {}
    return LONG_ID.sub(lambda match: names.get(match[0]) or shorten_id(match[0]), text)


def _render_code_spans(text: str) -> SafeString:
    # The text is escaped first, so only the marks of this function become HTML.
    return SafeString(QUOTED.sub(r"<code>\1</code>", escape(_replace_ids(text))))


def _format_command_label(command: HintCommand) -> str:
    if command.page is None:
        return command.text
    return f"{_introduce_page(command)}{command.page.label}"


def _introduce_page(command: HintCommand) -> str:
    return f"the {command.page.kind} " if command.page and (command.elsewhere or command.in_clause) else ""


def _render_command_link(command: HintCommand, may: PermissionCheck) -> str:
    page = command.page
    if page is None:
        return format_html("<code>{}</code>", command.text)
    if command.elsewhere:
        return _format_command_label(command)
    deployment = command.deployment if page.of_deployment else ""
    route = "deployments" if page.of_deployment and not deployment else page.route
    if (needs := NEEDS.get(route)) and not may(needs, deployment):
        return f"{_format_command_label(command)} (not open to you)"
    address = reverse(route, args=[deployment] if deployment else [])
    return format_html('{}<a href="{}">{}</a>', _introduce_page(command), address, page.label)
