"""The link with which a client logs in to this site."""

from django.http import HttpRequest

from node.peers.rules.addresses import append_certificate_pin
from node.peers.services.peers import read_own_tls_fingerprint
from node.site.selectors import get_site_address


def build_login_link(request: HttpRequest) -> str:
    """Return the argument for `login` and DMS_URL: the address, with the fingerprint of a self-signed certificate."""
    address = get_site_address() or request.build_absolute_uri("/")
    return append_certificate_pin(address.rstrip("/"), read_own_tls_fingerprint())
