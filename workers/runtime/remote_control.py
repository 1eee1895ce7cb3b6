"""Celery's commands `inspect conf`, `report` and `stats`, without Django's settings and the broker's password.

Celery would send all of them and hide only those whose name sounds secret. Addresses such as REDIS_URL have passwords
too, and Flower shows the answer to its visitors.
"""

from typing import Any

from celery.utils.serialization import jsonify, strtobool
from celery.worker.control import inspect_command
from kombu.utils.url import maybe_sanitize_url


@inspect_command(alias="dump_conf", signature="[include_defaults=False]", args=[("with_defaults", strtobool)])
def conf(state: Any, with_defaults: bool = False, **_: object) -> object:
    """List Celery's configuration."""
    table = state.app.conf.table(with_defaults=with_defaults)
    own = {name: value for name, value in table.items() if name.islower()}
    return jsonify(own, keyfilter=lambda name: not str(name).startswith("_"), unknown_type_filter=repr)


@inspect_command()
def report(state: Any) -> dict[str, str]:
    """Name the versions of Celery and its parts."""
    return {"ok": state.app.bugreport().strip().partition("\n\n")[0]}


@inspect_command()
def stats(state: Any, **_: object) -> dict[str, Any]:
    """List the worker's statistics."""
    statistics: dict[str, Any] = state.consumer.controller.stats()
    # For a unix socket, Celery reports the whole URL as the host's name.
    if isinstance(broker := statistics.get("broker"), dict):
        broker["hostname"] = maybe_sanitize_url(broker["hostname"])
    return statistics
