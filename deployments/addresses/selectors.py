"""Reads what is open to people without a login.

A publication belongs to one deployment. It counts while that deployment exists and its publisher may publish it.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from django.db.models import QuerySet
from django.utils import timezone

from capabilities.models import Identity
from capabilities.paging import prefix_related_fields
from capabilities.services import authorize, enable_rights_cache
from deployments.addresses.rules import PUBLISH, describe_publication
from deployments.formats.answers import PublicPort
from deployments.models import RELATED_DEFERRED_FIELDS, Access, WebAddress
from deployments.selectors import describe_access_denial


@dataclass(frozen=True, slots=True)
class Publication:
    """A port that people open without a login. `name` is the first part of its host name."""

    allocation: str
    port: int
    access: str
    name: str
    domain: str
    link_ends_at: datetime | None
    on_demand: bool

    @classmethod
    def from_address(cls, row: WebAddress) -> Publication:
        """Return the publication at an address."""
        return cls(
            row.allocation,
            row.port,
            row.access,
            row.name,
            row.domain or "",
            row.link_ends_at,
            bool(row.deployment and row.deployment.on_demand),
        )

    @property
    def words(self) -> str:
        """The sentence that people see about it."""
        service = self.allocation.partition(".")[2]
        return describe_publication(service, self.port, self.link_ends_at, on_demand=self.on_demand)

    def document(self) -> PublicPort:
        """Return it as a JSON object."""
        return {
            "allocation": self.allocation,
            "port": self.port,
            "access": self.access,
            "web_name": self.name,
            "domain": self.domain,
            "link_ends_at": self.link_ends_at.isoformat() if self.link_ends_at else None,
            "words": self.words,
        }


def query_web_addresses() -> QuerySet[WebAddress]:
    """Return the web addresses with the rows that `resolve_address_access` reads."""
    rows = WebAddress.objects.select_related("owner", "published_by", "deployment")
    return rows.defer(*prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS))


def resolve_address_access(address: WebAddress, deployment_id: str | None) -> str:
    """Return who may open this deployment at the address."""
    published, publisher = address.deployment, address.published_by
    if published is None or publisher is None or published.pk != deployment_id or published.delete_wanted:
        return Access.LOGIN
    may = authorize(publisher, PUBLISH).allowed and not describe_access_denial(publisher, published, PUBLISH)
    return address.access if may else Access.LOGIN


def is_address_public(address: WebAddress, now: datetime) -> bool:
    """Say whether somebody without a login can open the deployment that was published at the address."""
    expired = address.link_ends_at is not None and address.link_ends_at <= now
    return not expired and resolve_address_access(address, address.deployment_id) != Access.LOGIN


def group_publications(deployment_ids: Iterable[str]) -> dict[str, list[Publication]]:
    """Return the publications of those deployments that have any."""
    by_deployment: dict[str, list[Publication]] = {}
    now = timezone.now()
    publishers: dict[int, Identity] = {}
    # Most lists have no publication, and building the wide join takes longer than this query.
    published = WebAddress.objects.filter(deployment__in=list(deployment_ids)).order_by()
    if not (address_ids := list(published.values_list("pk", flat=True))):
        return {}
    for row in query_web_addresses().filter(pk__in=address_ids).order_by("allocation", "port"):
        if publisher := row.published_by:
            # A list reads the rights of each publisher once, however many rows they have.
            row.published_by = publishers.setdefault(publisher.pk, enable_rights_cache(publisher))
        if is_address_public(row, now):
            by_deployment.setdefault(str(row.deployment_id), []).append(Publication.from_address(row))
    return by_deployment


def list_publications(deployment_id: str) -> list[Publication]:
    """Return the publications of one deployment."""
    return group_publications([deployment_id]).get(deployment_id, [])
