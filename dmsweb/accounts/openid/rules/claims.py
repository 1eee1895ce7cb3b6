"""Checks of the claims that an identity provider makes about a person."""

from __future__ import annotations

import hashlib
from hmac import compare_digest
from typing import Any

import jwt

from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.openid.rules.discovery import Distrusted

# Neither "none" nor symmetric algorithms: otherwise the client secret, or a public key used as one, could sign.
SIGNED_WITH = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")

LOGOUT = "http://schemas.openid.net/event/backchannel-logout"


def nonce_of(verifier: str) -> str:
    """Return the nonce of a login, derived from its PKCE verifier, which only the browser's session has."""
    return hashlib.sha256(b"dms oidc nonce:" + verifier.encode()).hexdigest()


def claims_of(id_token: Any, keys: Any, *, issuer: str, client: str, nonce: str) -> dict[str, Any]:
    """Return the claims of an ID token; raise Distrusted unless one of `keys` signed it for this site and login."""
    claims = _signed(id_token, keys, issuer=issuer, client=client, needed=("iss", "aud", "exp", "iat", "sub"))
    parties = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
    if (len(parties) > 1 or "azp" in claims) and claims.get("azp") != client:
        raise Distrusted("its ID token is for another site")
    if not compare_digest(str(claims.get("nonce", "")).encode(), nonce.encode()):
        raise Distrusted("its ID token belongs to another login")
    return claims


def logout_of(logout_token: Any, keys: Any, *, issuer: str, client: str) -> tuple[str, str]:
    """Return the person and the login at the provider that a logout token ends; either may be empty.

    https://openid.net/specs/openid-connect-backchannel-1_0.html#Validation
    """
    claims = _signed(
        logout_token, keys, issuer=issuer, client=client, needed=("iss", "aud", "exp", "iat", "jti")
    )
    events = claims.get("events")
    # Without these checks, an ID token would end a login.
    if not isinstance(events, dict) or LOGOUT not in events or "nonce" in claims:
        raise Distrusted("its token is not about a logout")
    sub, sid = (claims.get(name, "") for name in ("sub", "sid"))
    if not isinstance(sub, str) or not isinstance(sid, str) or not (sub or sid):
        raise Distrusted("its logout token names nobody")
    return sub, sid


def _signed(token: Any, keys: Any, *, issuer: str, client: str, needed: tuple[str, ...]) -> dict[str, Any]:
    if not isinstance(token, str) or not token:
        raise Distrusted("it sent no ID token")
    try:
        header = jwt.get_unverified_header(token)
        algorithm = header.get("alg")
        if algorithm not in SIGNED_WITH:
            raise Distrusted(f"its ID token is signed with {str(algorithm)[:20]}, which is not accepted here")
        claims: dict[str, Any] = jwt.decode(
            token,
            key=_key(keys, header.get("kid")),
            algorithms=[algorithm],
            issuer=issuer,
            audience=client,
            leeway=NUMBERS.oidc_clock_leeway_s,
            options={"require": list(needed)},
        )
    except jwt.InvalidIssuerError:
        raise Distrusted("its ID token was issued by somebody else") from None
    except jwt.InvalidAudienceError:
        raise Distrusted("its ID token is for another site") from None
    except (jwt.ExpiredSignatureError, jwt.ImmatureSignatureError):
        raise Distrusted(
            "its ID token is not valid now: its clock or the clock of this site is wrong"
        ) from None
    except jwt.InvalidSignatureError:
        raise Distrusted("the signature of its ID token is wrong") from None
    except (jwt.PyJWTError, TypeError, ValueError) as error:
        raise Distrusted(f"its ID token cannot be read ({error})") from None
    return claims


def same_person(claims: dict[str, Any], told: Any) -> dict[str, Any]:
    """Return what the provider says about the person; raise Distrusted if the ID token names another person."""
    if not isinstance(told, dict) or told.get("sub") != claims["sub"]:
        raise Distrusted("it describes another person than the one who logged in")
    return told


def key_known(token: str, keys: Any) -> bool:
    """Say whether `keys` has the key that a token names. A token that cannot be read needs no other keys."""
    try:
        _key(keys, jwt.get_unverified_header(token).get("kid"))
    except Distrusted:
        return False
    except (jwt.PyJWTError, TypeError, ValueError):
        return True
    return True


def _key(keys: Any, kid: Any) -> Any:
    if not isinstance(keys, dict):
        raise Distrusted("its keys are not a JSON object")
    usable = [key for key in jwt.PyJWKSet.from_dict(keys).keys if key.public_key_use != "enc"]
    found = [key for key in usable if kid is None or key.key_id == kid]
    if not found or (kid is None and len(found) > 1):
        raise Distrusted("it does not publish the key that signed its ID token")
    return found[0].key
