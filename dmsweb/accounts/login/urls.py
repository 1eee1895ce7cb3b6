"""Routes for logging in: the site's own login page, and django-allauth's pages around it.

Only pages that this site offers have a route. `checks_password` marks the views whose requests
`password/gate.py` limits.
"""

from allauth.account import views as account
from django.urls import URLPattern, URLResolver, include, path, re_path

from dmsweb.accounts.invitation.views import invited
from dmsweb.accounts.login.views import (
    ForgottenPasswordSentView,
    ForgottenPasswordView,
    LoginListView,
    PasswordLoginView,
    login_link,
    security,
)
from dmsweb.accounts.openid.views import provider_callback, provider_login, provider_logout
from dmsweb.accounts.password.middleware import checks_password

RESET_KEY = r"^account/password/reset/key/(?P<uidb36>[0-9A-Za-z]+)-(?P<key>.+)/$"
urlpatterns: list[URLPattern | URLResolver] = [
    path("login/", checks_password(PasswordLoginView.as_view()), name="login"),
    path("login/", checks_password(PasswordLoginView.as_view()), name="account_login"),
    path("login/link/<str:token>", login_link, name="login-link"),
    path("invited/<str:secret>/", checks_password(invited), name="invited"),
    path("logout/", account.logout, name="logout"),
    path("logout/", account.logout, name="account_logout"),
    path("account/security/", security, name="security"),
    path("account/inactive/", account.account_inactive, name="account_inactive"),
    path("account/signup/", account.signup, name="account_signup"),
    path("account/reauthenticate/", checks_password(account.reauthenticate), name="account_reauthenticate"),
    path("account/email/", account.email, name="account_email"),
    path(
        "account/email/confirm/",
        account.email_verification_sent,
        name="account_email_verification_sent",
    ),
    re_path(
        r"^account/email/confirm/(?P<key>[-:\w]+)/$", account.confirm_email, name="account_confirm_email"
    ),
    path(
        "account/password/change/", checks_password(account.password_change), name="account_change_password"
    ),
    path("account/password/set/", checks_password(account.password_set), name="account_set_password"),
    path("account/password/reset/", ForgottenPasswordView.as_view(), name="account_reset_password"),
    path(
        "account/password/reset/sent/",
        ForgottenPasswordSentView.as_view(),
        name="account_reset_password_done",
    ),
    re_path(
        RESET_KEY, checks_password(account.password_reset_from_key), name="account_reset_password_from_key"
    ),
    path(
        "account/password/reset/done/",
        account.password_reset_from_key_done,
        name="account_reset_password_from_key_done",
    ),
    path("account/2fa/", include("allauth.mfa.urls")),
    path("account/logins/", LoginListView.as_view(), name="usersessions_list"),
    path("account/connections/", include("allauth.socialaccount.urls")),
    path("account/oidc/<str:provider_id>/login/", provider_login, name="openid_connect_login"),
    path("account/oidc/<str:provider_id>/logout/", provider_logout, name="openid_connect_logout"),
    path("account/oidc/<str:provider_id>/login/callback/", provider_callback, name="openid_connect_callback"),
]
