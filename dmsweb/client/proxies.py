"""Finds the proxy that the environment names for a site. Requests and WebSockets use the same one."""

from dataclasses import dataclass
from urllib.request import getproxies, proxy_bypass

from urllib3.exceptions import LocationParseError
from urllib3.util import Url, parse_url

from capabilities.rules.refusal import Refusal


@dataclass(frozen=True, slots=True)
class Proxy:
    """A proxy, and the environment variable that names it."""

    address: Url
    variable: str

    def __str__(self) -> str:
        """Return the address without its login, for messages."""
        return f"{self.address.scheme}://{self.address.netloc}"

    @property
    def hint(self) -> str:
        """The advice for a failure of this proxy."""
        return _build_hint(self.variable)


def find_proxy(site_url: str) -> Proxy | None:
    """Return the proxy for a site, or None for a direct connection. Raise Refusal if it cannot be used."""
    site, proxies = parse_url(site_url), getproxies()
    scheme = site.scheme if site.scheme in proxies else "all"
    if scheme not in proxies or proxy_bypass(f"{(site.host or '').strip('[]')}:{site.port or ''}"):
        return None
    proxy_url, variable = proxies[scheme], f"{scheme}_proxy"
    try:
        address = parse_url(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
    except LocationParseError:
        address = Url()
    if address.scheme not in ("http", "https") or not address.host:
        # The value may hold a password, so it is not shown.
        detail = f"{variable} is not the address of an HTTP proxy, such as http://proxy.example.org:3128"
        raise Refusal("bad_proxy", detail, hint=_build_hint(variable))
    return Proxy(address, variable)


def _build_hint(variable: str) -> str:
    return f"check the variable {variable} or {variable.upper()}, or add the site's host to no_proxy"
