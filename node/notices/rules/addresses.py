"""The addresses of channels. An address may hold a token, so no refusal repeats more than its scheme or host."""

import re
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit

from capabilities.rules.refusal import Reason, Refusal
from node.notices.rules.kinds import Way

FIELD: Final = "SecretURL"
ADDRESS_MAX: Final = 2_000
SCHEME: Final = re.compile(r"[a-z0-9]{1,32}")
HOST: Final = re.compile(r"[a-z0-9_.:-]{1,253}")
WEB: Final = ("http", "https")
# Other options of Apprise read files of this machine (template, keyfile), or name another server (smtp).
PLAIN_OPTIONS: Final = frozenset(
    {
        "auth",
        "avatar",
        "format",
        "image",
        "mode",
        "overflow",
        "priority",
        "silent",
        "sound",
        "tags",
        "thread",
        "to",
    }
    | {"token", "topic"}
)


@dataclass(frozen=True, slots=True)
class ChannelAddress:
    """A checked address. `shown` is the part that pages may show."""

    way: Way
    shown: str
    text: str = field(repr=False)


def _build_address_refusal(message: str, hint: str, status: int = 422) -> Refusal:
    reason = Reason("address", message, FIELD, hint=hint)
    return Refusal("invalid_address", message, status=status, hint=hint, reasons=(reason,))


def parse_channel_address(text: str, schemes: Collection[str] | None) -> ChannelAddress:
    """Return the address of a webhook or of a service of Apprise; raise Refusal if it is none, or not allowed.

    `schemes` are those of Apprise that the person may use. None allows all of them, with all options.
    """
    text = text.strip()
    if len(text) > ADDRESS_MAX:
        raise _build_address_refusal(f"the address has {len(text)} characters", f"use at most {ADDRESS_MAX}")
    scheme, separator, rest = text.partition("://")
    scheme = scheme.lower()
    if not separator or not SCHEME.fullmatch(scheme):
        raise _build_address_refusal(
            "the address does not begin with a scheme",
            "write https://.. for a webhook, or an address of Apprise such as ntfy://topic",
        )
    if not text.isprintable() or " " in text:
        raise _build_address_refusal(
            "the address contains a space or a control character", "give one address; write %20 for a space"
        )
    if scheme in WEB:
        return ChannelAddress(Way.WEBHOOK, f"{scheme}://{_parse_host(text)}", text)
    if schemes is not None:
        _require_allowed_scheme(scheme, rest, schemes)
    return ChannelAddress(Way.APPRISE, f"{scheme}://", text)


def _parse_host(text: str) -> str:
    if not text.isascii():
        raise _build_address_refusal(
            "the address has characters beyond ASCII", "write the host as xn--.., and the rest with %"
        )
    try:
        parts = urlsplit(text)
        valid = parts.port != 0 and HOST.fullmatch(parts.hostname or "")
    except ValueError:
        valid = None
    if not valid:
        raise _build_address_refusal(
            "the address has no valid host and port", "write it as in https://example.org:8443/hook"
        )
    return parts.netloc.rpartition("@")[2].lower()


def _require_allowed_scheme(scheme: str, rest: str, schemes: Collection[str]) -> None:
    if scheme not in schemes:
        allowed = (
            f"use {', '.join(f'{allowed_scheme}://' for allowed_scheme in schemes)} or a webhook"
            if schemes
            else "use a webhook"
        )
        raise _build_address_refusal(
            f"this site does not allow {scheme}:// for its members",
            f"{allowed}, or ask an administrator to allow it in Settings",
            403,
        )
    options = [part for part in re.split(r"[&;?]", rest.partition("?")[2]) if part]
    for number, option in enumerate(options, 1):
        if option.partition("=")[0].lower() not in PLAIN_OPTIONS:
            raise _build_address_refusal(
                f"option {number} of the address is only for administrators",
                f"members may use {', '.join(sorted(PLAIN_OPTIONS))}",
                403,
            )


def parse_scheme_list(text: str) -> list[str]:
    """Return the schemes in a list such as `ntfy, tgram://`."""
    return list(
        dict.fromkeys(scheme.removesuffix("://") for scheme in text.lower().replace(",", " ").split())
    )


def validate_scheme_list(text: str) -> str:
    """Return the list of schemes that members may use, in its usual form."""
    for scheme in parse_scheme_list(text):
        if scheme in WEB:
            raise Refusal(
                "invalid_settings", f"{scheme}:// is a webhook, which everybody may use", hint="leave it out"
            )
        if not SCHEME.fullmatch(scheme):
            raise Refusal(
                "invalid_settings", f"{scheme[:40]!r} is no scheme", hint="write them as in slack, tgram"
            )
    return ", ".join(parse_scheme_list(text))
