"""Certificate pinning for sites and clients. A pin is a certificate's SHA-256 in hex; a link ends in `#sha256=PIN`."""

import hashlib
import re
import ssl
from typing import Any, Final

from capabilities.rules.hosts import replace_dashboard_host
from capabilities.rules.refusal import Refusal

PIN_MARK: Final = "#sha256="
PIN_PATTERN: Final = re.compile("[0-9a-f]{64}")


class PinMismatchError(ssl.SSLCertVerificationError):
    """The server's certificate has another `fingerprint` than the expected `pin`."""

    def __init__(self, fingerprint: str, pin: str) -> None:
        super().__init__(
            f"its certificate is {fingerprint[:16]}.., the one in its signed record is {pin[:16]}..; "
            "a new certificate is accepted as soon as a newer record of the site names it"
        )
        self.fingerprint = fingerprint
        self.pin = pin


class PinnedContext(ssl.SSLContext):
    """Accepts exactly one certificate, whatever name or authority it contains."""

    pin: str

    def __setattr__(self, name: str, value: object) -> None:
        # urllib3 sets one mode for the server and for an HTTPS proxy, whose authority must still be verified.
        super().__setattr__(name, ssl.CERT_NONE if name == "verify_mode" else value)

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        """Do the TLS handshake and check the certificate before any data is sent."""
        link = super().wrap_socket(*args, **options)
        try:
            self.check(link.getpeercert(binary_form=True))
        except ssl.SSLCertVerificationError:
            link.close()
            raise
        return link

    def check(self, certificate: bytes | None) -> None:
        """Raise SSLCertVerificationError unless this is the certificate."""
        fingerprint = hashlib.sha256(certificate or b"").hexdigest()
        if fingerprint != self.pin:
            raise PinMismatchError(fingerprint, self.pin)


class PinnedObject(ssl.SSLObject):
    """The TLS connection of an event loop, which does not use `wrap_socket`. It makes the same check."""

    def do_handshake(self) -> None:
        """Do the TLS handshake and check the certificate before any data is sent."""
        super().do_handshake()
        assert isinstance(self.context, PinnedContext)
        self.context.check(self.getpeercert(binary_form=True))


def build_pinned_context(pin: str) -> PinnedContext:
    """Return a context for the certificate whose SHA-256 in hex is `pin`."""
    context = PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.pin = pin
    context.sslobject_class = PinnedObject
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def split_pinned_link(link: str) -> tuple[str, str]:
    """Return a link's address and its pin, which may be empty. Raise Refusal if the pin could not be checked."""
    address, mark, fragment = replace_dashboard_host(link).partition("#")
    if not mark:
        return address.rstrip("/"), ""
    # Browsers and OpenSSL show fingerprints with capitals and colons.
    pin = f"#{fragment}".lower().removeprefix(PIN_MARK).replace(":", "")
    if not PIN_PATTERN.fullmatch(pin):
        hint = f"copy the whole link; it ends in {PIN_MARK} and 64 characters of 0-9 and a-f"
        raise Refusal("bad_url", f"{link!r} does not end in a certificate's fingerprint", hint=hint)
    if not address.lower().startswith("https://"):
        hint = "a link with a fingerprint begins with https://"
        raise Refusal("bad_url", f"{address!r} has no certificate to check", hint=hint)
    return address.rstrip("/"), pin
