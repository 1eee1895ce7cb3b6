"""A machine redeems its invitation at a site that listens with a certificate it made itself, over real TLS."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import uvicorn
from django.utils import timezone

from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from dmsweb.api.limits import read_asgi_body
from dmsweb.cli.launch.redeem import redeem_worker_invitation
from dmsweb.launch.site_addresses import SharedAddresses
from dmsweb.setup.certificate import ensure_certificate
from node.actors.registry import Call
from node.actors.rules.envelope import Envelope
from node.models import Node
from node.outside import OUTSIDE
from node.workers import rules
from node.workers.services import invite_worker_node

pytestmark = pytest.mark.postgresql

GIVEN = {"database_url": "postgresql://u:p@db/dms", "redis_url": "redis://:p@broker/0"}


@contextmanager
def listening(key: PrivateKey, tls: Path) -> Iterator[str]:
    """A site of this key, its certificate in the folder `tls`, that gives GIVEN to whoever asks; its address."""

    async def answer(scope: Any, receive: Any, send: Any) -> None:
        question = Envelope.parse(await read_asgi_body(receive) or b"")
        sealed = rules.seal_worker_credentials(GIVEN, question.payload()["Key"], question.sender.id_did)
        await send({"type": "http.response.start", "status": 200, "headers": []})
        reply = question.reply(sealed, nonce=time.time_ns()).sign(key)
        await send({"type": "http.response.body", "body": reply.to_json()})

    with socket.create_server(("127.0.0.1", 0)) as listener:
        config = uvicorn.Config(
            answer,
            log_level="error",
            lifespan="off",
            ssl_keyfile=tls / "key.pem",
            ssl_certfile=tls / "certificate.pem",
        )
        server = uvicorn.Server(config)
        thread = threading.Thread(target=server.run, kwargs={"sockets": [listener]}, daemon=True)
        thread.start()
        try:
            yield f"https://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = server.force_exit = True  # the client keeps its connection
            thread.join(10)


@pytest.mark.django_db
def test_worker_invitation_is_redeemed_at_a_site_with_a_self_signed_certificate(
    settings: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = PrivateKey.generate()
    custody.cache_node_key(key)
    settings.DMS_TLS_SELF = True
    ensure_certificate(settings.DMS_HOME)
    host = Identity.objects.create(did=encode_did_key(key.public), kind=Identity.Kind.NODE, name="host")
    node = Node.objects.create(
        identity=host, name="host", peer_id=key.public.peer_id(), cid=key.public.cid(), public_key=b"k"
    )
    monkeypatch.setattr(OUTSIDE, "shared", lambda: GIVEN | {"faults": [], "warnings": []})
    call = Call(invoker=host, node=node, now=timezone.now(), is_root=True)
    try:
        with listening(key, settings.DMS_HOME.path("tls")) as address:
            monkeypatch.setenv("DMS_ADVERTISE", address)
            _, link, _ = invite_worker_node(call, name="two", lifetime=timedelta(hours=1))
            assert redeem_worker_invitation(link.text(), print, settings.DMS_HOME) == SharedAddresses(
                **GIVEN, host_did=host.did
            )
    finally:
        custody.clear_key_cache()
