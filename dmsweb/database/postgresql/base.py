"""Connects to the server that answered last, and keeps a former leader out of the database.

A new leader closes the sessions of the former one, whose processes then cannot connect again.
"""

from typing import Any, ClassVar

import psycopg
from django.db.backends.postgresql import base

from dmsweb.database.address import DatabaseServer, format_libpq_servers, parse_libpq_servers
from node.hosts import rules


class DatabaseWrapper(base.DatabaseWrapper):
    """Django's wrapper of a connection."""

    # Celery opens a connection for each task. Each would wait for a silent server that is first in the list.
    _last_server: ClassVar[DatabaseServer | None] = None

    def get_connection_params(self) -> dict[str, Any]:
        params = super().get_connection_params()
        if "," in params.get("host", "") and "hostaddr" not in params:
            servers = parse_libpq_servers(params["host"], params.get("port", ""))
            params |= format_libpq_servers(tuple(sorted(servers, key=self._is_not_last_server)))
        return params

    def _is_not_last_server(self, server: DatabaseServer) -> bool:
        last = self._last_server
        return last is None or server.host != last.host or server.port not in ("", last.port)

    def init_connection_state(self) -> None:
        super().init_connection_state()
        DatabaseWrapper._last_server = DatabaseServer(
            self.connection.info.host, str(self.connection.info.port)
        )
        if term := rules.get_own_leader_term():
            self._require_current_term(term)

    def _require_current_term(self, term: int) -> None:
        """Mark this session with the leader's term, and close it if that term is over.

        A new leader takes the lease, and then ends all sessions with another mark. So a session that passes the
        check here is ended there.
        """
        try:
            self.connection.execute(rules.MARK_SESSION, [term])
            if self.connection.execute(rules.IS_TERM, [term]).fetchone() is None:
                raise psycopg.OperationalError("another host leads the site now")
        except psycopg.Error:
            self.connection.close()
            self.connection = None
            raise
