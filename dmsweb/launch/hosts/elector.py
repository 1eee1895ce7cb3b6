"""The process that reads the leader's lease for a supervisor. On a host it also takes and renews that lease.

It sends an `ElectionOutcome` after each look. It may hang on a silent database for as long as it likes, because the
supervisor watches the deadline. SIGTERM tells it that the leader's processes have ended, and it then releases the
lease.
`node.hosts.rules` has the rules.
"""

import argparse
import json
import logging
import os
import signal
import socket
import threading
from dataclasses import asdict

import psycopg
from psycopg.conninfo import make_conninfo

from capabilities.config.numbers import NUMBERS
from dmsweb.database.address import DatabaseAddress
from dmsweb.env import env_text
from dmsweb.launch.hosts.election import SOCKET_VARIABLE, ElectionOutcome
from node.hosts.rules import LOCK_CLASS, LeaderCandidate, LeaderLease, read_boot_clock_s

logger = logging.getLogger(__name__)
READ = "SELECT term, counter, holder, successor, released, url, broker FROM node_leadership"
TAKE = """
UPDATE node_leadership
SET term = term + 1, holder = %(peer_id)s, successor = '', released = false, url = %(url)s, broker = %(broker)s
WHERE term = %(term)s AND counter = %(counter)s
    AND EXISTS (SELECT FROM node_host JOIN node_node ON node_node.id = node_id WHERE peer_id = %(peer_id)s)
RETURNING term
"""
RENEW = "UPDATE node_leadership SET counter = counter + 1 WHERE term = %s RETURNING successor"
RELEASE = "UPDATE node_leadership SET counter = counter + 1, released = true WHERE term = %s"
END_FORMER = f"""
SELECT pg_terminate_backend(pid) FROM pg_locks
WHERE locktype = 'advisory' AND classid = {LOCK_CLASS} AND objid < %s::integer::oid
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""  # noqa: S608 - the only inserted value is a constant


class Elector:
    """The elector of one machine. `peer_id` is empty on a worker node."""

    def __init__(self, database: DatabaseAddress, peer_id: str, url: str, broker: str) -> None:
        self._database = database
        self._own = {"peer_id": peer_id, "url": url, "broker": broker}
        self._candidate = LeaderCandidate(peer_id) if peer_id else None
        self._connection: psycopg.Connection | None = None
        # The term that this host has taken, or 0.
        self._term = 0

    def poll_lease(self) -> ElectionOutcome:
        """Renew, take or read the lease, and return what the supervisor has to know."""
        try:
            return self._renew_lease() or self._read_or_take_lease()
        except psycopg.Error as error:
            if self._connection is not None:
                self._connection.close()
            self._connection = None
            if self._candidate is not None:
                self._candidate.record_failed_poll()
            return ElectionOutcome(trouble=f"waiting for the database: {' '.join(str(error).split())[:500]}")

    def release(self) -> None:
        """Let another host lead at once."""
        if self._term and self._connection is not None:
            self._connection.execute(RELEASE, [self._term])

    def _ensure_connection(self) -> psycopg.Connection:
        if self._connection is None:
            self._connection = psycopg.connect(
                make_conninfo(**self._database.build_libpq_parameters()), autocommit=True
            )
        return self._connection

    def _renew_lease(self) -> ElectionOutcome | None:
        if not self._term:
            return None
        connection = self._ensure_connection()
        began_s = read_boot_clock_s()
        row = connection.execute(RENEW, [self._term]).fetchone()
        if row is None:
            self._term = 0
            return None
        # This is repeated each time, because it may have failed the first time.
        connection.execute(END_FORMER, [self._term])
        return ElectionOutcome(term=self._term, until_s=began_s + NUMBERS.lead_s, hands_over=bool(row[0]))

    def _read_or_take_lease(self) -> ElectionOutcome:
        connection = self._ensure_connection()
        row = connection.execute(READ).fetchone()
        if row is None and self._candidate is None:
            return ElectionOutcome(one_host=True)
        if row is None:
            return ElectionOutcome(trouble="the database in DATABASE_URL has no site with several hosts")
        lease = LeaderLease(*row)
        if self._candidate is not None and self._candidate.can_take_lease(lease, read_boot_clock_s()):
            taken = connection.execute(TAKE, {**asdict(lease), **self._own}).fetchone()
            self._term = taken[0] if taken else 0
            if outcome := self._renew_lease():
                logger.info("this host leads in term %d", self._term)
                return outcome
        if not lease.term or lease.holder == self._own["peer_id"]:
            return ElectionOutcome(vacant=True, trouble="waiting for a host to take the lead")
        return ElectionOutcome(leader_url=lease.url, leader_broker=lease.broker)


def main() -> None:
    """Look at the lease until SIGTERM."""
    parser = argparse.ArgumentParser(prog="dmsweb.launch.hosts.elector")
    for name in ("--peer-id", "--url", "--broker"):
        parser.add_argument(name, default="")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    stop = threading.Event()
    # The handler raises nothing: psycopg would cancel the query, and a cancelled commit does not wait for the standby.
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    elector = Elector(
        DatabaseAddress.parse(env_text("DATABASE_URL")), arguments.peer_id, arguments.url, arguments.broker
    )
    last_problem = ""
    with socket.socket(fileno=int(os.environ[SOCKET_VARIABLE])) as supervisor:
        while not stop.is_set():
            outcome = elector.poll_lease()
            supervisor.send(json.dumps(asdict(outcome)).encode())
            if outcome.trouble != last_problem:
                logger.warning("%s", outcome.trouble or "the lease can be read again")
            last_problem = outcome.trouble
            stop.wait(NUMBERS.lead_look_s / (4 if outcome.vacant else 1))
    elector.release()


if __name__ == "__main__":
    main()
