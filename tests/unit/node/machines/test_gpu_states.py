"""GPUs on a node's page and in its metrics: figures, who holds them, and their past."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.models import Identity
from node.machines.rules.hardware import GpuUse
from node.machines.rules.resources import Resources
from node.machines.selectors import build_gpu_series, list_gpu_rows
from node.machines.services import hardware, ledger
from node.machines.services.ledger import LedgerItem
from node.outside import OUTSIDE
from node.status.metrics import collect_machine_metrics
from tests.support.node.hardware import CARD, GIB, FixedProbe, make_node, make_usage

pytestmark = pytest.mark.django_db
USE = GpuUse(CARD, 10 * GIB, 75.0, temperature_celsius=61.0, power_watts=200.0, power_limit_watts=300.0)


def test_gpu_state_shows_usage_holders_history_and_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    probe = FixedProbe(make_usage(gpus=(GpuUse(CARD),)))
    monkeypatch.setattr(OUTSIDE, "probe", probe)
    node = make_node()
    alice, bob = (Identity.objects.create(did=f"did:key:z{name}", name=name) for name in ("alice", "bob"))
    share = Resources(50, GIB, GIB, gpus=(replace(CARD, vram_bytes=4 * GIB),))
    until = timezone.now() + timedelta(minutes=5)
    ledger.commit(node, deployment_id="d", owner=alice, items=[LedgerItem("d_n.a", share)], expires_at=until)
    probe.now = make_usage(gpus=(USE,))
    hardware.record_usage_sample(node)

    (seen,) = list_gpu_rows(node, alice)
    assert (seen.state.use, [line.allocation_id for line in seen.held], seen.hidden) == (USE, ["d_n.a"], 0)
    (other,) = list_gpu_rows(node, bob)
    assert (other.held, other.hidden) == ([], 1)

    def past(figure: str) -> object:
        (line,) = build_gpu_series(node, timezone.now(), timedelta(hours=1), figure)["series"]
        return line["name"], line["values"]

    assert past("load") == ("GPU 0", [75.0])
    assert past("memory") == ("GPU 0", [25.0])
    assert past("temperature") == ("GPU 0", [61.0])
    assert past("power") == ("GPU 0", [200.0])
    told = {metric.name: metric.samples for metric in collect_machine_metrics(node)}
    assert told["dms_gpu_used_bytes"][0].value == 10 * GIB
    assert told["dms_gpu_temperature_celsius"][0].labels == {"gpu": "0"}
