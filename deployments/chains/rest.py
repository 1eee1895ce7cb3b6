"""Names predecessors in the responses of REST."""

from typing import Any

from rest_framework.generics import GenericAPIView
from rest_framework.serializers import BaseSerializer

from capabilities.caller import get_caller_identity
from capabilities.statement_columns import StatedEvent, StatedReason
from deployments.chains.visibility import reveal_predecessors


class PredecessorNamesMixin(GenericAPIView[Any]):
    """Adds the predecessors that the caller may see to the reasons and events that a view returns."""

    def get_serializer(self, *args: Any, **kwargs: Any) -> BaseSerializer[Any]:
        """Return the serializer of a row, a page or an export."""
        serializer = super().get_serializer(*args, **kwargs)
        if serializer.instance is not None:
            rows = serializer.instance if kwargs.get("many") else [serializer.instance]
            stated = (row for row in rows if isinstance(row, StatedReason | StatedEvent))
            reveal_predecessors(get_caller_identity(self.request), stated)
        return serializer
