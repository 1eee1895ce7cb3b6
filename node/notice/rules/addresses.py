"""The addresses of channels. An address may hold a token, so no refusal repeats more than its scheme or host."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit

from capabilities.rules.refusal import Reason, Refusal
from node.notice.rules.kinds import Way

MEMBER: Final = "SecretURL"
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
class Address:
    """A checked address. `shown` is the part that pages may show."""

    way: Way
    shown: str
    text: str = field(repr=False)


def _wrong(message: str, hint: str, status: int = 422) -> Refusal:
    reason = Reason("address", message, MEMBER, hint=hint)
    return Refusal("invalid_address", message, status=status, hint=hint, reasons=(reason,))


def address_read(text: str, schemes: Collection[str] | None) -> Address:
    """Return the address of a webhook or of a service of Apprise; raise Refusal if it is none, or not allowed.

    `schemes` are those of Apprise that the person may use. None allows all of them, with all options.
    """
    text = text.strip()
    if len(text) > ADDRESS_MAX:
        raise _wrong(f"the address has {len(text)} characters", f"use at most {ADDRESS_MAX}")
    scheme, separator, rest = text.partition("://")
    scheme = scheme.lower()
    if not separator or not SCHEME.fullmatch(scheme):
        raise _wrong(
            "the address does not begin with a scheme",
            "write https://.. for a webhook, or an address of Apprise such as ntfy://topic",
        )
    if not text.isprintable() or " " in text:
        raise _wrong(
            "the address contains a space or a control character", "give one address; write %20 for a space"
        )
    if scheme in WEB:
        return Address(Way.WEBHOOK, f"{scheme}://{_host(text)}", text)
    if schemes is not None:
        _check_allowed(scheme, rest, schemes)
    return Address(Way.APPRISE, f"{scheme}://", text)


def _host(text: str) -> str:
    if not text.isascii():
        raise _wrong(
            "the address has characters beyond ASCII", "write the host as xn--.., and the rest with %"
        )
    try:
        parts = urlsplit(text)
        valid = parts.port != 0 and HOST.fullmatch(parts.hostname or "")
    except ValueError:
        valid = None
    if not valid:
        raise _wrong("the address has no valid host and port", "write it as in https://example.org:8443/hook")
    return parts.netloc.rpartition("@")[2].lower()


def _check_allowed(scheme: str, rest: str, schemes: Collection[str]) -> None:
    if scheme not in schemes:
        allowed = (
            f"use {', '.join(f'{one}://' for one in schemes)} or a webhook" if schemes else "use a webhook"
        )
        raise _wrong(
            f"this site does not allow {scheme}:// for its members",
            f"{allowed}, or ask an administrator to allow it in Settings",
            403,
        )
    options = [one for one in re.split(r"[&;?]", rest.partition("?")[2]) if one]
    for number, option in enumerate(options, 1):
        if option.partition("=")[0].lower() not in PLAIN_OPTIONS:
            raise _wrong(
                f"option {number} of the address is only for administrators",
                f"members may use {', '.join(sorted(PLAIN_OPTIONS))}",
                403,
            )


def schemes_in(text: str) -> list[str]:
    """Return the schemes in a list such as `ntfy, tgram://`."""
    return list(dict.fromkeys(one.removesuffix("://") for one in text.lower().replace(",", " ").split()))


def schemes_check(text: str) -> str:
    """Return the list of schemes that members may use, in its usual form."""
    for one in schemes_in(text):
        if one in WEB:
            raise Refusal(
                "invalid_settings", f"{one}:// is a webhook, which everybody may use", hint="leave it out"
            )
        if not SCHEME.fullmatch(one):
            raise Refusal(
                "invalid_settings", f"{one[:40]!r} is no scheme", hint="write them as in slack, tgram"
            )
    return ", ".join(schemes_in(text))
