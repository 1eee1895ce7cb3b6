"""The REST resource of the pool's machines. Lent ones have no rows, so it reads the response of a behavior."""

from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, ClassVar, cast

from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework import serializers, viewsets
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.people.naming import require_unique
from capabilities.rules.refusal import not_found
from deployments.machines.messages import PoolMachine, PoolRequest, PoolResponse, PoolSite
from deployments.machines.pool_behaviors import POOL
from dmsweb.api.lists import BoundedSearch, CheckedOrder
from node.models import Node
from node.pages.rest_actions import invoke_as_rest_caller
from node.pages.rest_fields import NAME_LOOKUP, StateField

FILTERS = [
    OpenApiParameter(name, cast(Any, field.annotation), description=field.description or "")
    for name, field in PoolRequest.model_fields.items()
]


class ListedMachine(PoolMachine):
    """A machine with its site."""

    site: PoolSite


class ListedGpusSerializer(serializers.Serializer[object]):
    """The GPUs of one kind on a machine."""

    name = serializers.CharField()
    vram_bytes = serializers.IntegerField(help_text="The memory of each.")
    free = serializers.IntegerField()
    offered = serializers.IntegerField()
    used_by_owner = serializers.IntegerField()
    faulty = serializers.IntegerField()
    driver = serializers.CharField()
    cuda = serializers.CharField(help_text="The newest version that the driver supports.")
    compute_capability = serializers.CharField()


class ListedMachineSerializer(serializers.Serializer[object]):
    """A machine with its free capacity. A lent one has no totals."""

    id = serializers.CharField(source="peer_id", help_text="Its peer id.")
    name = serializers.CharField()
    site = serializers.CharField(source="site.did", help_text="DID of its site; empty for this one.")
    site_name = serializers.CharField(source="site.name")
    current = serializers.BooleanField(
        source="site.current", help_text="False: its site's last response is old."
    )
    status = serializers.CharField(source="state", help_text="ready, full, declines, or the state of a node.")
    state = StateField()
    why = serializers.CharField(help_text="Why it takes no work now.")
    away_since = serializers.DateTimeField(allow_null=True)
    interruptible = serializers.BooleanField(help_text="Guests leave a GPU that its owner uses.")
    location = serializers.CharField()
    centicores_free = serializers.IntegerField(allow_null=True)
    centicores = serializers.IntegerField(allow_null=True)
    memory_free_bytes = serializers.IntegerField(allow_null=True)
    memory_bytes = serializers.IntegerField(allow_null=True)
    gpus_free = serializers.IntegerField()
    gpus = ListedGpusSerializer(many=True)
    price = serializers.CharField(help_text="Its rates for an hour, in words; empty: no charge.")


class MachineViewSet(viewsets.GenericViewSet[Any]):
    """The machines of this site, and those that other sites lend to it."""

    capability: ClassVar = POOL
    serializer_class = ListedMachineSerializer
    queryset = Node.objects.none()
    lookup_value_regex = NAME_LOOKUP
    ordering_fields: ClassVar = ["name", "gpus_free"]
    search_fields: ClassVar = ["name"]

    @extend_schema(parameters=FILTERS)
    def list(self, request: Request) -> Response:
        """List the machines, those of this site first."""
        words = BoundedSearch().get_search_terms(request)
        ordering = CheckedOrder().get_ordering(request, self.get_queryset(), self) or ()
        filters = {
            name: text for name, text in request.query_params.items() if name in PoolRequest.model_fields
        }
        machines = [
            machine
            for machine in _load_machines(request, filters)
            if all(word.lower() in f"{machine.name} {machine.site.name}".lower() for word in words)
        ]
        for field in reversed(ordering):
            machines.sort(key=attrgetter(field.removeprefix("-")), reverse=field.startswith("-"))
        return self.get_paginated_response(
            self.get_serializer(self.paginate_queryset(machines), many=True).data
        )

    @extend_schema(
        parameters=[OpenApiParameter("id", str, "path", description="Its peer id, NAME or SITE/NAME.")]
    )
    def retrieve(self, request: Request, pk: str = "") -> Response:
        """Show one machine."""
        machines = _load_machines(request, {})
        # Another site chooses the names of its machines, so an id comes first.
        matches = [machine for machine in machines if machine.peer_id == pk] or [
            machine for machine in machines if pk in (machine.name, f"{machine.site.name}/{machine.name}")
        ]
        match = require_unique(matches, pk, what="machines", spell=lambda machine: machine.peer_id)
        if match is None:
            raise not_found("machine", pk[:80])
        return Response(self.get_serializer(match).data)


def _load_machines(request: Request, filters: Mapping[str, object]) -> Sequence[ListedMachine]:
    pool = invoke_as_rest_caller(request, POOL, filters)
    assert isinstance(pool, PoolResponse)
    return [ListedMachine(**dict(machine), site=site) for site in pool.sites for machine in site.machines]
