"""Logins of a command line: the link that begins one, and the short code with which a person confirms it.

The command line sends the hash of a secret and gets the code. Once a person has confirmed the code, it exchanges the
secret for the API token. So neither a link nor a page contains the token.
"""

import hashlib
import re
import secrets
from datetime import timedelta

from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.limits.locks import hold_cache_lock
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Supply
from dmsweb.accounts.models import DeviceLogin
from node.actors.rules.limits import compute_rate_limit_key
from node.peers.rules.addresses import append_certificate_pin
from node.peers.services.peers import read_own_tls_fingerprint
from node.site.selectors import get_site_address

# Without vowels a code is no word, and no two of these letters look alike.
LETTERS = "BCDFGHJKLMNPQRSTVWXZ"
CODE_GROUP_LENGTH = 4
CHALLENGE = re.compile(r"[0-9a-f]{64}", re.ASCII)
WAITING = Supply(
    "logins that wait for their confirmation",
    "device_logins_max",
    "too_many_logins",
    "try again in some minutes",
)


def start_device_login(challenge: str, name: str, address: str) -> str:
    """Store a login and return its code; raise Refusal if the challenge is wrong or too many wait."""
    if not CHALLENGE.fullmatch(challenge):
        raise Refusal(
            "invalid_request", "Challenge must be the SHA-256 of the secret, as 64 hex digits", status=422
        )
    now, address = timezone.now(), compute_rate_limit_key(address)
    with hold_cache_lock(WAITING.setting):
        WAITING.require_capacity(
            own=_list_unexpired_logins().filter(address=address).count(),
            used=_list_unexpired_logins().count(),
        )
        # Strangers begin logins, so their rows do not wait for the retention.
        DeviceLogin.objects.filter(expires_at__lte=now).delete()
        return DeviceLogin.objects.create(
            code=_format_code("".join(secrets.choice(LETTERS) for _ in range(2 * CODE_GROUP_LENGTH))),
            challenge=challenge,
            name=name,
            address=address,
            expires_at=now + timedelta(seconds=NUMBERS.device_login_wait_s),
        ).code


def get_pending_device_login(code: str) -> DeviceLogin:
    """Return the login of a code, typed in any way; raise Refusal if none waits with it."""
    letters = "".join(letter for letter in code.upper() if letter.isalpha())
    login = _list_unexpired_logins().filter(code=_format_code(letters), sealed_token=None).first()
    if login is None:
        raise _build_unknown_code_refusal()
    return login


def confirm_device_login(login: DeviceLogin, token: str) -> None:
    """Keep the API token for the command line; raise Refusal if somebody has confirmed the login meanwhile."""
    sealed = custody.seal_secret(token.encode())
    if not _list_unexpired_logins().filter(pk=login.pk, sealed_token=None).update(sealed_token=sealed):
        raise _build_unknown_code_refusal()


def claim_device_token(secret: str) -> str | None:
    """Return the token of the login with this secret, once; None while nobody has confirmed it."""
    login = (
        _list_unexpired_logins()
        .filter(challenge=hashlib.sha256(secret.encode()).hexdigest())
        .order_by("pk")
        .first()
    )
    if login is not None and login.sealed_token is None:
        return None
    if login is None or not login.sealed_token or not login.delete()[0]:
        raise Refusal(
            "login_expired",
            "this login has expired, or its token was already fetched",
            status=410,
            hint="begin again",
        )
    return custody.unseal_secret(bytes(login.sealed_token)).decode()


def _list_unexpired_logins() -> QuerySet[DeviceLogin]:
    return DeviceLogin.objects.filter(expires_at__gt=timezone.now())


def _format_code(letters: str) -> str:
    return f"{letters[:CODE_GROUP_LENGTH]}-{letters[CODE_GROUP_LENGTH:]}"


def _build_unknown_code_refusal() -> Refusal:
    return Refusal(
        "unknown_code",
        "no login waits with this code",
        status=404,
        hint="type the code that the command line shows; it changes with each login",
    )


def build_login_link(request: HttpRequest) -> str:
    """Return the argument for `login` and DMS_URL: the address, with the fingerprint of a self-signed certificate."""
    address = get_site_address() or request.build_absolute_uri("/")
    return append_certificate_pin(address.rstrip("/"), read_own_tls_fingerprint())
