"""Routes of the overview, accounts, capabilities, quotas, API tokens and the audit log."""

from django.urls import include, path

from deployments.consent.views import work_places
from deployments.costs.views.prices import price_limit
from deployments.guests.views import clean_up_after_guest
from deployments.lending.views import lending
from deployments.quotas.views import quota_page
from dmsweb.accounts import views as people
from dmsweb.accounts.device.views import device
from dmsweb.accounts.token import views as token
from dmsweb.addresses.views import open_name, open_port, publish_port, tls_allowed
from dmsweb.client_package.views import download_client_wheel, show_client_setup
from dmsweb.pages import audit, caps, search, vanished, views

urlpatterns = [
    path("", views.overview, name="overview"),
    path("bar/", views.bar_state, name="bar"),
    path("free/", views.home_free, name="home-free"),
    path("vanished/", vanished.explain_vanished, name="vanished"),
    path("search/", search.search, name="search"),
    path("audit/", audit.audit, name="audit"),
    path("", include("dmsweb.accounts.login.urls")),
    path("capabilities/", caps.capabilities, name="capabilities"),
    path("capabilities/do/", caps.capabilities_do, name="capabilities-do"),
    path("people/", people.people, name="people"),
    path("teams/", people.teams, name="teams"),
    path("people/do/", people.people_do, name="people-do"),
    path("deployments/<str:pk>/open/<str:allocation>/<int:port>/", open_port, name="open-port"),
    path("deployments/<str:pk>/publish/<str:allocation>/<int:port>/", publish_port, name="publish-port"),
    path("open/<str:name>/", open_name, name="open"),
    path("tls/allowed", tls_allowed),
    path("client/", show_client_setup, name="client"),
    path("client/<str:filename>", download_client_wheel, name="client-wheel"),
    path("lending/", lending, name="lending"),
    path("lending/clean/<str:did>/", clean_up_after_guest, name="lending-clean"),
    path("account/quota/", quota_page, name="quota"),
    path("account/price/", price_limit, name="price-limit"),
    path("account/machines/", work_places, name="work-places"),
    path("account/device/", device, name="device"),
    path("account/tokens/", token.tokens, name="tokens"),
    path("account/tokens/<str:key>/revoke/", token.token_end, name="token-revoke"),
]
