"""The site of the admin panel, with its own first page and the login of the dashboard."""

from django.contrib import admin
from django.contrib.admin import apps
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
lazy from allauth.account.decorators import secure_admin_login

lazy from dmsweb.pages.admin.index import build_admin_index_context


class AdminConfig(apps.AdminConfig):
    """Django's admin with `Site` as `admin.site`."""

    default_site = "dmsweb.admin.Site"


class Site(admin.AdminSite):
    """The admin site. Django loads this module before the models, so the methods import what needs them."""

    site_header = site_title = "dmsweb"
    index_title = "Admin panel"

    def index(self, request: HttpRequest, extra_context: dict[str, object] | None = None) -> TemplateResponse:
        """Show the machines with what they offer, what runs, and the way to everything else."""
        return super().index(request, build_admin_index_context(request) | (extra_context or {}))

    def login(self, request: HttpRequest, extra_context: dict[str, object] | None = None) -> HttpResponse:
        """Lead to the dashboard's login. The admin's own has neither second factors nor limits."""
        response: HttpResponse = secure_admin_login(super().login)(request, extra_context)
        return response
