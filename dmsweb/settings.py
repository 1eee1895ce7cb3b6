"""The Django settings. All files of a site are under DMS_HOME.

Environment: DMS_HOME, DATABASE_URL (postgresql://...; default SQLite in the home), REDIS_URL (default: the
embedded Redis' private socket), DMS_ALLOWED_HOSTS, DMS_PUBLIC_URL (https://... behind a proxy), DMS_DEBUG.
"""

import os
import sys
from typing import Any
from urllib.parse import urlsplit

from capabilities.config.numbers import NUMBERS
from capabilities.rules.hosts import derive_dashboard_host
from capabilities.rules.product import INSTALLED, ROOT
from capabilities.rules.version import get_release_version
from dmsweb.accounts.rules.claims import parse_group_rules
from dmsweb.database.address import DatabaseAddress, format_libpq_servers
from dmsweb.database.record import build_client_name_option, require_no_postgresql_record
from dmsweb.env import env_bool, env_int, env_list, env_text, is_tls_self_signed
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.broker import build_embedded_broker_url
from dmsweb.launch.environment import get_generated_files_root
from node.guests.rules import TUNNEL_HOST

BASE_DIR = ROOT
DMS_HOME = Home.from_environment()
DMS_HOME.create()
# A host that has joined got the site's variables. Commands that open the database need them, too.
os.environ.update(site_addresses.load_unset_host_variables(DMS_HOME))

DEBUG = env_bool("DMS_DEBUG", False)
SECRET_KEY = env_text("DMS_SECRET_KEY") or DMS_HOME.get_or_create_secret("django")
DMS_PUBLIC_URL = env_text("DMS_PUBLIC_URL").rstrip("/")
DMS_PORT = env_int("DMS_PORT", 8765)
# Services have names below this domain, such as notebook.apps.example.org.
DMS_APPS_DOMAIN = env_text("DMS_APPS_DOMAIN").lower().strip(".")
DMS_DASHBOARD_HOST = derive_dashboard_host(SECRET_KEY)

_public = urlsplit(DMS_PUBLIC_URL)
ALLOWED_HOSTS = [
    "localhost",
    "127.0.0.1",
    "[::1]",
    DMS_DASHBOARD_HOST,
    TUNNEL_HOST,
    *([_public.hostname] if _public.hostname else []),
    *env_list("DMS_ALLOWED_HOSTS"),
]
CSRF_TRUSTED_ORIGINS = [f"{_public.scheme}://{_public.netloc}"] if _public.netloc else []
HTTPS = _public.scheme == "https"
# A certificate that the site created is not a public one. As browsers warn about it, the site does not enforce https.
DMS_TLS_SELF = is_tls_self_signed()
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https") if HTTPS else None
SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = HTTPS or DMS_TLS_SELF
# Signed envelopes are taken at every address of the site: their signatures count, and not the way that they took.
DMS_ENVELOPE_PATHS = r"^api/v1/actor/(send|invoke|broadcast)$"
SECURE_REDIRECT_EXEMPT = [r"^livez$", r"^readyz$", r"^tls/allowed$", DMS_ENVELOPE_PATHS]
# Browsers remember this for the whole time. Subdomains may belong to somebody else and have no TLS.
SECURE_HSTS_SECONDS = env_int("DMS_HSTS_S", 31_536_000) if HTTPS else 0
SECURE_HSTS_INCLUDE_SUBDOMAINS = HTTPS and env_bool("DMS_HSTS_SUBDOMAINS", False)
SECURE_HSTS_PRELOAD = HTTPS and env_bool("DMS_HSTS_PRELOAD", False)
# `check --deploy` recommends subdomains and preload, but only the operator knows whether those hosts have TLS.
SILENCED_SYSTEM_CHECKS = ["security.W005", "security.W021"]
if HTTPS:
    SILENCED_SYSTEM_CHECKS.append("security.W008")  # HttpsRedirectMiddleware replaces SECURE_SSL_REDIRECT
SECURE_CONTENT_TYPE_NOSNIFF = True
SECURE_REFERRER_POLICY = "same-origin"
X_FRAME_OPTIONS = "DENY"
# Browsers accept a cookie of this name only from this very host, so that no service below the same domain can set it.
_HOST_ONLY = "__Host-" if SESSION_COOKIE_SECURE else ""
SESSION_COOKIE_NAME = f"{_HOST_ONLY}dms_session_{DMS_PORT}"
CSRF_COOKIE_NAME = f"{_HOST_ONLY}dms_csrf_{DMS_PORT}"
SESSION_COOKIE_SAMESITE = "Lax"

INSTALLED_APPS = [
    # This comes first, so that its management commands replace those of the same name.
    "dmsweb.setup",
    "dmsweb.admin.AdminConfig",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "django.contrib.humanize",
    "channels",
    "rest_framework",
    "knox",
    "django_filters",
    "drf_spectacular",
    "drf_spectacular_sidecar",
    "django_htmx",
    "allauth",
    "allauth.account",
    "allauth.socialaccount",
    "allauth.socialaccount.providers.openid_connect",
    "allauth.mfa",
    "allauth.usersessions",
    "dmsweb.accounts",
    "capabilities",
    "node",
    "deployments",
    "workers",
    "dmsweb.pages",
]
# Only a checkout has the generators of the manual, and the tests.
if (BASE_DIR / "devtools").is_dir():
    INSTALLED_APPS.append("devtools")
    TEST_RUNNER = "tests.launcher.django_runner.Runner"
MIDDLEWARE = [
    "dmsweb.middleware.RequestIdMiddleware",
    "django.middleware.security.SecurityMiddleware",
    "dmsweb.accounts.computer.middleware.HttpsRedirectMiddleware",
    "whitenoise.middleware.WhiteNoiseMiddleware",
    "dmsweb.dashboard_host.DashboardHostMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "dmsweb.middleware.HostMiddleware",
    "dmsweb.accounts.computer.middleware.ComputerViewsMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "dmsweb.middleware.PageMessagesMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "django_htmx.middleware.HtmxMiddleware",
    "allauth.account.middleware.AccountMiddleware",
    "dmsweb.pages.reloads.ReloadGuardMiddleware",
    "dmsweb.middleware.SecurityPolicyMiddleware",
    "dmsweb.middleware.LiveFragmentMiddleware",
    "dmsweb.api.idempotency.IdempotencySupportMiddleware",
    "dmsweb.api.streams.StreamRightMiddleware",
    "dmsweb.middleware.GuestMiddleware",
    "dmsweb.middleware.RefusedMiddleware",
    "dmsweb.accounts.password.middleware.BusyMiddleware",
]
ROOT_URLCONF = "dmsweb.urls"
ASGI_APPLICATION = "dmsweb.asgi.application"
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": [BASE_DIR / "templates"],
        "OPTIONS": {
            "loaders": [
                (
                    "django.template.loaders.cached.Loader",
                    ["dmsweb.pages.loader.Loader", "django.template.loaders.app_directories.Loader"],
                )
            ],
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
                "dmsweb.pages.context.site",
            ],
        },
    }
]

AUTH_USER_MODEL = "accounts.User"
PASSWORD_HASHERS = [
    "dmsweb.accounts.password.hasher.Hasher",
    "django.contrib.auth.hashers.ScryptPasswordHasher",
]
AUTH_PASSWORD_VALIDATORS = [
    {"NAME": f"django.contrib.auth.password_validation.{name}"}
    for name in ("UserAttributeSimilarityValidator", "MinimumLengthValidator", "CommonPasswordValidator")
]
AUTHENTICATION_BACKENDS = ["django.contrib.auth.backends.ModelBackend"]
ACCOUNT_ADAPTER = "dmsweb.accounts.login.adapters.AccountAdapter"
ACCOUNT_LOGIN_METHODS = {"username"}
ACCOUNT_SIGNUP_FIELDS = ["username*", "password1*"]
ACCOUNT_EMAIL_VERIFICATION = "none"
ACCOUNT_SESSION_REMEMBER = True
ACCOUNT_DEFAULT_HTTP_PROTOCOL = "https" if HTTPS else "http"
ACCOUNT_LOGOUT_REDIRECT_URL = "/login/"
ACCOUNT_RATE_LIMITS = {"login": f"{NUMBERS.logins_per_minute_of_address}/m/ip"}
MFA_ADAPTER = "dmsweb.accounts.login.adapters.FactorAdapter"
MFA_SUPPORTED_TYPES = ["totp", "webauthn", "recovery_codes"]
MFA_PASSKEY_LOGIN_ENABLED = True
MFA_TOTP_ISSUER = _public.hostname or "dmsweb"
# Browsers allow passkeys without TLS only on localhost.
MFA_WEBAUTHN_ALLOW_INSECURE_ORIGIN = not HTTPS
SOCIALACCOUNT_ADAPTER = "dmsweb.accounts.login.adapters.SocialAdapter"
# An identity provider (OpenID Connect): docs/site/people.md has the variables DMS_OIDC_*.
_issuer = env_text("DMS_OIDC_ISSUER")
OIDC_NAME = env_text("DMS_OIDC_NAME", "single sign-on") if _issuer else ""
OIDC_GROUPS = parse_group_rules(env_text("DMS_OIDC_GROUPS"))
OIDC_GROUPS_CLAIM = env_text("DMS_OIDC_GROUPS_CLAIM", "groups")
SOCIALACCOUNT_PROVIDERS = {
    "openid_connect": {
        "OAUTH_PKCE_ENABLED": True,
        "APPS": [
            {
                "provider_id": "oidc",
                "name": OIDC_NAME,
                "client_id": env_text("DMS_OIDC_CLIENT_ID"),
                "secret": env_text("DMS_OIDC_CLIENT_SECRET"),
                "settings": {
                    "server_url": _issuer,
                    "scope": env_text("DMS_OIDC_SCOPE", "openid profile email").split(),
                },
            }
        ]
        if _issuer
        else [],
    }
}
# These win over the stored mail server. Without any, no e-mail is sent or printed: its links let people log in.
DMS_EMAIL_HOST = env_text("DMS_EMAIL_HOST")
DMS_EMAIL_PORT = env_int("DMS_EMAIL_PORT", 587)
DMS_EMAIL_USER = env_text("DMS_EMAIL_USER")
DMS_EMAIL_PASSWORD = env_text("DMS_EMAIL_PASSWORD")
DMS_EMAIL_TLS = env_bool("DMS_EMAIL_TLS", True)
DMS_APPRISE_SCHEMES = env_text("DMS_APPRISE_SCHEMES")
MAILERS = {"default": {"BACKEND": "dmsweb.accounts.mail.SiteMail"}}
DEFAULT_FROM_EMAIL = env_text("DMS_EMAIL_FROM", f"dms@{_public.hostname or 'localhost'}")
LOGIN_URL = "/login/"
LOGIN_REDIRECT_URL = "/"
LOGOUT_REDIRECT_URL = "/login/"


def _build_databases() -> dict[str, dict[str, Any]]:
    url = env_text("DATABASE_URL")
    if not url:
        require_no_postgresql_record(DMS_HOME)
        return {
            "default": _build_sqlite_settings("dms.sqlite3"),
            # Every envelope writes a nonce. In a separate file these writes never wait for others.
            "nonces": _build_sqlite_settings("nonces.sqlite3"),
        }
    address = DatabaseAddress.parse(url)
    servers = format_libpq_servers(address.servers)
    return {
        "default": {
            "ENGINE": "dmsweb.database.postgresql",
            "NAME": address.name,
            "USER": address.user,
            "PASSWORD": address.password,
            "HOST": servers["host"],
            "PORT": servers["port"],
            "CONN_MAX_AGE": 60,
            "CONN_HEALTH_CHECKS": True,
            # options of libpq, such as sslmode=verify-full and sslrootcert=/etc/ssl/db.pem
            "OPTIONS": {
                **address.build_default_options(),
                **build_client_name_option(DMS_HOME),
                **address.options,
            },
        }
    }


def _build_sqlite_settings(name: str) -> dict[str, Any]:
    return {
        "ENGINE": "dmsweb.database.sqlite",
        "NAME": DMS_HOME.path("db", name),
        "TEST": {"NAME": str(DMS_HOME.path("db", f"test-{name}"))},
        "CONN_MAX_AGE": None,
        "OPTIONS": {
            "transaction_mode": "IMMEDIATE",
            "timeout": 30,
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; PRAGMA cache_size=-16000;",
        },
    }


DATABASES = _build_databases()
DATABASE_ROUTERS = ["dmsweb.database.router.NonceRouter"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

REDIS_URL = env_text("REDIS_URL") or build_embedded_broker_url(DMS_HOME)
CHANNEL_LAYERS = {
    "default": {
        "BACKEND": "dmsweb.sockets.layer.ChannelLayer",
        "CONFIG": {"address": REDIS_URL, "prefix": "dms"},
    }
}
CACHES = {
    "default": {
        "BACKEND": "dmsweb.cache.SiteCache",
        "LOCATION": REDIS_URL,
        "KEY_PREFIX": "dms-cache",
        "OPTIONS": {
            "serializer": "dmsweb.cache.JsonSerializer",
            "pool_class": "dmsweb.cache.ProcessPool",
            "socket_connect_timeout": NUMBERS.cache_timeout_s,
            "socket_timeout": NUMBERS.cache_timeout_s,
        },
    }
}
CELERY_BROKER_URL = REDIS_URL.replace("unix://", "redis+socket://", 1)
# Celery checks certificates only on request. Options in the address (?ssl_ca_certs=FILE) override this.
CELERY_BROKER_USE_SSL = {"ssl_cert_reqs": "required"} if REDIS_URL.startswith("rediss://") else None
# Celery closes each thread's connection before and after every task. With a file it may stay open, which saves much of
# the work of a short task; PostgreSQL accepts only a hundred connections.
CELERY_DB_REUSE_MAX = None if "postgresql" in DATABASES["default"]["ENGINE"] else sys.maxsize

# Whether images for guests are also pulled with the operator's registry logins (`docker login`).
REGISTRY_LOGIN_FOR_PEERS = env_bool("DMS_REGISTRY_LOGIN_FOR_PEERS", False)
# Registries without a public address from which the engine pulls for guests, as image names write them.
GUEST_REGISTRIES = env_list("DMS_GUEST_REGISTRIES")
# Off: the nodes of this process load no rules, and their owner accepts that guests reach what the machine reaches.
FIREWALL = env_bool("DMS_FIREWALL", True)

LANGUAGE_CODE = "en"
USE_I18N = False
USE_TZ = True
TIME_ZONE = "UTC"

STATIC_URL = "/static/"
# If the checkout is read-only, the launcher stores generated files in the home.
BUILT = get_generated_files_root(BASE_DIR)
# An installed package has only the collected files.
STATICFILES_DIRS = (
    [] if INSTALLED else [BASE_DIR / "static", *([BUILT / "static"] if BUILT != BASE_DIR else [])]
)
STATIC_ROOT = BUILT / "staticfiles"
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "whitenoise.storage.CompressedManifestStaticFilesStorage"},
}
WHITENOISE_KEEP_ONLY_HASHED_FILES = True

REST_FRAMEWORK = {
    "DEFAULT_AUTHENTICATION_CLASSES": [
        "dmsweb.api.auth.BearerToken",
        "rest_framework.authentication.SessionAuthentication",
    ],
    "DEFAULT_PERMISSION_CLASSES": ["dmsweb.api.permissions.Holds"],
    "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer", "dmsweb.api.browsable.Pages"],
    "DEFAULT_CONTENT_NEGOTIATION_CLASS": "dmsweb.api.browsable.Negotiation",
    "DEFAULT_METADATA_CLASS": "dmsweb.api.browsable.Metadata",
    "DEFAULT_PARSER_CLASSES": ["dmsweb.api.parsing.BoundedJSON"],
    "DEFAULT_PAGINATION_CLASS": "dmsweb.api.lists.Page",
    "DEFAULT_FILTER_BACKENDS": [
        "dmsweb.api.lists.CheckedFilters",
        "dmsweb.api.lists.CheckedOrder",
        "dmsweb.api.lists.BoundedSearch",
    ],
    "DEFAULT_SCHEMA_CLASS": "dmsweb.api.schema.Operations",
    "EXCEPTION_HANDLER": "dmsweb.api.problems.handle",
    "PAGE_SIZE": 50,
}
SPECTACULAR_SETTINGS = {
    "TITLE": "dmsweb",
    "DESCRIPTION": "Device Management Service: the resources of a site, and the behaviors that change them.",
    "VERSION": get_release_version(),
    "OAS_VERSION": "3.1.0",
    "SERVE_INCLUDE_SCHEMA": False,
    "SWAGGER_UI_DIST": "SIDECAR",
    "SWAGGER_UI_FAVICON_HREF": "SIDECAR",
    # JavaScript, because it names the plug-in of static/dms/api-reference.js.
    "SWAGGER_UI_SETTINGS": """{
        deepLinking: true, docExpansion: "none", defaultModelsExpandDepth: -1, plugins: [resolveOnlyParts],
    }""",
    "POSTPROCESSING_HOOKS": [
        "dmsweb.api.schema.add_behaviors",
        "dmsweb.api.schema.add_examples",
        "dmsweb.api.answers.shapes.add_results",
        "dmsweb.api.answers.shapes.add_shapes",
        "dmsweb.api.schema.make_titles_unique",
    ],
    "SCHEMA_PATH_PREFIX": "/api/v1",
}
KNOX_TOKEN_MODEL = "accounts.ApiToken"  # noqa: S105 - a model, no password
REST_KNOX = {"TOKEN_TTL": None, "AUTH_HEADER_PREFIX": "Bearer"}

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {
        "json": {"()": "node.logger.rules.lines.JsonLines"},
        "text": {"()": "node.logger.rules.lines.TextLines"},
    },
    "handlers": {
        "stderr": {
            "class": "logging.StreamHandler",
            # Processes of the supervisor write JSON to their log files; a terminal gets text.
            "formatter": "json" if env_text("DMS_LOG_FORMAT", "text") == "json" else "text",
        }
    },
    "root": {"handlers": ["stderr"], "level": env_text("DMS_LOG_LEVEL", "INFO").upper()},
    "loggers": {
        "httpx": {"level": "WARNING"},
        "docker": {"level": "WARNING"},
        # Sweeps run every few seconds, and a line for each task would hide all others.
        "celery.worker.strategy": {"level": "WARNING"},
        "celery.app.trace": {"level": "WARNING"},
        "celery.worker.request": {"level": "WARNING"},
        "celery.beat": {"level": "WARNING"},
    },
}
