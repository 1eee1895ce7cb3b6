"""A database that is busy or away is reported as such, and not as an internal error."""

import sqlite3

import psycopg
import pytest
from django.db import connection

from capabilities.rules.database_faults import find_database_refusal
from dmsweb.client.retry import is_transient

pytestmark = [pytest.mark.ci, pytest.mark.postgresql]


@pytest.mark.parametrize(
    ("error", "problem"),
    [
        (sqlite3.OperationalError("database is locked: /home/alice/gate"), "is busy"),
        (psycopg.errors.LockNotAvailable(), "is busy"),
        (psycopg.errors.QueryCanceled(), "is busy"),
        (psycopg.errors.DeadlockDetected(), "is busy"),
        (psycopg.errors.ConnectionTimeout("10.0.0.5"), "cannot be reached"),
        (psycopg.errors.AdminShutdown(), "cannot be reached"),
    ],
)
def test_clients_repeat_a_request_after_a_transient_error(error, problem):
    refusal = find_database_refusal(error)
    assert refusal.detail == f"the site's database {problem}"
    assert is_transient(refusal)


@pytest.mark.parametrize(
    "error", [sqlite3.OperationalError("no such table: x"), psycopg.errors.UndefinedTable(), TimeoutError()]
)
def test_other_database_errors_remain_internal_errors(error):
    assert find_database_refusal(error) is None


@pytest.mark.parametrize(
    ("method", "path", "table"),
    [
        ("get", "/deployments/", "deployments_deployment"),
        ("get", "/deployments/", "django_session"),
        ("get", "/api/v1/deployments/", "deployments_deployment"),
        ("post", "/api/v1/dms/node/deployment/list", "deployments_deployment"),
    ],
)
def test_database_timeout_is_answered_with_503(people, method, path, table):
    def time_out(execute, sql, *arguments):
        if table in sql:
            with connection.wrap_database_errors:
                raise sqlite3.OperationalError("database is locked")
        return execute(sql, *arguments)

    client = people.client("alice")
    client.raise_request_exception = False
    with connection.execute_wrapper(time_out):
        response = getattr(client, method)(path, {}, content_type="application/json")
    assert (response.status_code, response["Retry-After"]) == (503, "5")
    assert "database is busy" in response.text
