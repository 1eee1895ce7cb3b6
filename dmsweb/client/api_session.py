"""The session of a `Client`: it asks no questions, and its waits outlast a restart of the site."""

from collections.abc import Mapping

from dmsweb.client.reporting import Reporter
from dmsweb.client.saved_login import apply_saved_login
from dmsweb.client.session import SiteSession
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from node.actors.rules.impact import FIELD


class ApiSession(SiteSession):
    """The site at `url`, else that of the saved login, else the one that runs in `home`."""

    def __init__(self, home: Home, url: str, token: str, output: Reporter, outage_timeout_s: float) -> None:
        self.output = output
        self.home = home
        self.outage_timeout_s = outage_timeout_s
        url, token = apply_saved_login(home, url, token)
        self._transport = Transport.connect(home, url, token)

    @property
    def client(self) -> Transport:
        """The connection to the site."""
        return self._transport

    def _invoke(self, path: str, payload: Mapping[str, object], timeout_s: float | None) -> object:
        response = self.client.call(path, payload, timeout_s=timeout_s)
        for warning in response.get(FIELD, ()):
            self.output.log(f"warning: {warning}")
        return response
