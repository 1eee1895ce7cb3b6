"""The site's address and the domain of its services. The environment wins over what is stored.

Each call reads the row, so a change counts in every process at once.
"""

from django.conf import settings

from node.guests.rules import TUNNEL_HOST
from node.site.models import SiteSettings
from node.site.rules import PublicNames


def load_site_settings() -> SiteSettings:
    """Return the stored settings; the defaults if nobody has stored any."""
    return SiteSettings.objects.order_by("pk").first() or SiteSettings()


def load_public_names() -> PublicNames:
    """Return the names under which the site and its services are reached."""
    row = load_site_settings()
    domain = settings.DMS_APPS_DOMAIN or row.apps_domain
    if settings.DMS_PUBLIC_URL:
        return PublicNames(settings.DMS_PUBLIC_URL, "", domain)
    return PublicNames(row.address, row.earlier_address, domain)


def get_site_address() -> str:
    """Return the address under which others reach the site; empty if nobody has given one."""
    # Each bid asks for this, so it reads one column.
    return str(
        settings.DMS_PUBLIC_URL or SiteSettings.objects.values_list("address", flat=True).first() or ""
    )


def get_apps_domain() -> str:
    """Return the domain below which services have their names; empty if there is none."""
    return str(settings.DMS_APPS_DOMAIN or load_site_settings().apps_domain)


def list_own_hostnames() -> list[str]:
    """Return the host names at which the site's own pages answer."""
    return [host for host in (*settings.ALLOWED_HOSTS, *load_public_names().hosts) if host != TUNNEL_HOST]
