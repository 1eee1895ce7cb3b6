"""A Redis behind TLS (`rediss://`): every kind of client of a site believes known certificates alone."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis

from dmsweb.home import Home
from dmsweb.launch import broker, pins
from dmsweb.launch.processes import recipes
from dmsweb.setup.service_certificates import derive_broker_certificate
from node.broker_pinning import build_pin_options
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import find_free_port, wait_for
from tests.support.tls_proxy import TlsProxy

# Each kind of client asks the Redis of the site's settings for a sign of life, as the site's own processes do.
ASK = """
import asyncio, ssl
import django
django.setup()
from channels.layers import get_channel_layer
from django.core.cache import caches
from django.core.cache.backends.redis import RedisCache
from dmsweb.celery import app
from workers.streams.channel import get_channel_redis

def celery():
    with app.connection_for_write() as link:
        link.default_channel.client.ping()

def channels():
    asyncio.run(get_channel_layer().group_send("a", {"type": "b"}))

def streams():
    get_channel_redis().ping()

def cache():
    RedisCache.get(caches["default"], "a")

for ask in (celery, channels, streams, cache):
    try:
        ask()
        print(ask.__name__, "answered")
    except Exception as error:
        print(ask.__name__, "unknown certificate" if "certificate verify failed" in str(error).lower() else repr(error))
"""


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    """A Redis with a certificate that no authority of this machine knows: its address, and the certificate."""
    folder = tmp_path_factory.mktemp("redis-tls")
    proxy = TlsProxy(folder)  # only for its certificate
    port = find_free_port()
    command = [
        require("system_redis"),
        "--port",
        "0",
        "--tls-port",
        str(port),
        "--bind",
        "127.0.0.1",
        "--save",
        "",
    ]
    command += ["--tls-cert-file", str(proxy.certificate), "--tls-key-file", str(folder / "key.pem")]
    command += [
        "--tls-ca-cert-file",
        str(proxy.certificate),
        "--tls-auth-clients",
        "no",
        "--dir",
        str(folder),
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait_for(lambda: _listens(port), what="Redis")
            yield f"rediss://localhost:{port}/0", proxy.certificate
        finally:
            process.terminate()


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def _asked(url: str, home: Path, **variables: str) -> dict[str, str]:
    environment = os.environ | {
        **variables,
        "REDIS_URL": url,
        "DMS_HOME": str(home),
        "DJANGO_SETTINGS_MODULE": "dmsweb.settings",
    }
    done = subprocess.run(
        [sys.executable, "-c", ASK], env=environment, capture_output=True, text=True, check=True
    )
    lines = [line.split(" ", 1) for line in done.stdout.splitlines()]
    return dict(lines)


@pytest.mark.parametrize(
    ("asked", "answer"),
    rotate(
        [("", "unknown certificate"), ("?ssl_ca_certs={certificate}", "answered")], 1, others=pytest.mark.soak
    ),
)
def test_redis_certificate_must_be_trusted(
    asked: str, answer: str, guarded: tuple[str, Path], tmp_path: Path
) -> None:
    url, certificate = guarded
    found = _asked(url + asked.format(certificate=certificate), tmp_path)
    assert found == dict.fromkeys(("celery", "channels", "streams", "cache"), answer)


def test_pin_rules_out_a_certificate_that_the_system_trusts(
    guarded: tuple[str, Path], tmp_path: Path
) -> None:
    url, certificate = guarded
    (home := Home(tmp_path)).create()
    pins.save_pin(home, "broker", derive_broker_certificate(home).pin_file)
    answers = _asked(pins.pin_broker_url(home, url), tmp_path, SSL_CERT_FILE=str(certificate))
    assert list(answers.values()) == ["unknown certificate"] * 4


def test_embedded_redis_answers_all_clients_over_pinned_tls_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (home := Home(tmp_path)).create()
    port = find_free_port()
    monkeypatch.delenv("REDIS_URL", raising=False)
    monkeypatch.setenv("DMS_BROKER_LISTEN", f"127.0.0.1:{port}")
    with ExitStack() as stack:

        def start(recipe: recipes.ProcessRecipe) -> None:
            process = subprocess.Popen(
                recipe.command, env=os.environ | recipe.environment, stdout=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.terminate)

        start(recipes.build_broker_recipe(home, {}))
        wait_for(lambda: broker.is_broker_responding(home), what="Redis")
        assert recipes.build_broker_tls_recipe(home) is None
        assert not _listens(port)

        certificate = derive_broker_certificate(home)
        broker.get_broker_key_path(home).write_text(certificate.server_file)
        pins.save_pin(home, "broker", certificate.pin_file)
        start(recipes.build_broker_tls_recipe(home))
        wait_for(lambda: _listens(port), what="TLS")
        url = pins.pin_broker_url(home, broker.build_shared_broker_url(home, f"127.0.0.1:{port}"))
        assert list(_asked(url, tmp_path).values()) == ["answered"] * 4
        with pytest.raises(redis.ConnectionError):
            redis.Redis.from_url(f"redis://127.0.0.1:{port}").ping()
        without_password = pins.pin_broker_url(home, f"redis://127.0.0.1:{port}")
        with pytest.raises(redis.AuthenticationError):
            redis.Redis.from_url(without_password, **build_pin_options(without_password)).ping()
