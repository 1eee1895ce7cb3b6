"""Logins that a command line has begun and that a person confirms on a page with a short code.

The command line sends the hash of a secret and gets the code. Once a person has confirmed the code, it exchanges the
secret for the API token. So neither a link nor a page contains the token.

Waiting logins are in the memory of the web process: whoever begins one has no account here yet, and a restart only
means to begin again.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Supply
from node.actors.rules.limits import address_key

# Without vowels a code is no word, and no two of these letters look alike.
LETTERS = "BCDFGHJKLMNPQRSTVWXZ"
GROUP = 4
CHALLENGE = re.compile(r"[0-9a-f]{64}", re.ASCII)
WAITING = Supply(
    "logins that wait for their confirmation",
    "device_logins_max",
    "too_many_logins",
    "try again in some minutes",
)


@dataclass(slots=True)
class Waiting:
    """A login that has begun. `token` is empty until a person confirms it."""

    challenge: str
    name: str
    address: str
    until: float
    token: str = ""


@dataclass(slots=True)
class Logins:
    """All waiting logins by their codes."""

    clock: Callable[[], float] = time.monotonic
    _waiting: dict[str, Waiting] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def begin(self, challenge: str, name: str, address: str) -> str:
        """Remember a login and return its code; raise Refusal if the challenge is wrong or too many wait."""
        if not CHALLENGE.fullmatch(challenge):
            raise Refusal(
                "invalid_request", "Challenge must be the SHA-256 of the secret, as 64 hex digits", status=422
            )
        now, address = self.clock(), address_key(address)
        with self._lock:
            self._waiting = {code: one for code, one in self._waiting.items() if one.until > now}
            own = sum(one.address == address for one in self._waiting.values())
            WAITING.demand(own=own, used=len(self._waiting))
            letters = "".join(secrets.choice(LETTERS) for _ in range(2 * GROUP))
            code = f"{letters[:GROUP]}-{letters[GROUP:]}"
            self._waiting[code] = Waiting(challenge, name, address, now + NUMBERS.device_login_wait_s)
        return code

    def waiting(self, code: str) -> Waiting:
        """Return the login of a code, typed in any way; raise Refusal if none waits with it."""
        letters = "".join(letter for letter in code.upper() if letter.isalpha())
        one = self._waiting.get(f"{letters[:GROUP]}-{letters[GROUP:]}")
        if one is None or one.until <= self.clock() or one.token:
            raise Refusal(
                "unknown_code",
                "no login waits with this code",
                status=404,
                hint="type the code that the command line shows; it changes with each login",
            )
        return one

    def claim(self, secret: str) -> str | None:
        """Return the token of the login with this secret, once; None while nobody has confirmed it."""
        challenge = hashlib.sha256(secret.encode()).hexdigest()
        with self._lock:
            found = ((code, one) for code, one in self._waiting.items() if one.challenge == challenge)
            code, one = next(found, ("", None))
            if one is None or one.until <= self.clock():
                raise Refusal(
                    "login_expired",
                    "this login has expired, or its token was already fetched",
                    status=410,
                    hint="begin again",
                )
            if one.token:
                del self._waiting[code]
            return one.token or None


LOGINS = Logins()
