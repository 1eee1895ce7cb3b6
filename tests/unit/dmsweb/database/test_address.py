"""DATABASE_URL, with libpq as the judge."""

from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict

from dmsweb.database.address import DatabaseAddress, DatabaseServer

WORDS = st.text(st.characters(exclude_categories=["Cs", "Cc", "Zs", "Zl", "Zp"]), min_size=1, max_size=8)
SERVERS = st.tuples(
    st.sampled_from(["a", "db.example.org", "10.0.0.5", "[2001:db8::1]"]), st.integers(1, 65535)
)


@given(WORDS, WORDS, WORDS, st.lists(SERVERS, min_size=1, max_size=4))
def test_database_url_is_parsed_as_libpq_parses_it(user, password, name, servers):
    login = f"{quote(user, safe='')}:{quote(password, safe='')}"
    listed = ",".join(f"{host}:{port}" for host, port in servers)
    url = f"postgresql://{login}@{listed}/{quote(name, safe='')}?sslmode=require"
    assert DatabaseAddress.parse(url).build_libpq_parameters().items() >= conninfo_to_dict(url).items()


@given(st.text(max_size=30))
def test_any_url_is_parsed_or_refused_without_leaking_its_password(text):
    try:
        assert DatabaseAddress.parse(f"postgresql://dms:S3cr3t{text}").servers
    except ValueError as error:
        assert "S3cr3t" not in str(error)


@pytest.mark.parametrize("url", ["postgres://a,b:6432/dms", "postgresql:///dms?host=a,b&port=6432"])
def test_single_port_applies_to_all_servers(url):
    assert DatabaseAddress.parse(url).servers == (DatabaseServer("a", "6432"), DatabaseServer("b", "6432"))


def test_several_servers_ask_for_the_primary_unless_the_address_says_otherwise():
    assert "target_session_attrs" not in DatabaseAddress.parse("postgresql://a/dms").build_libpq_parameters()
    assert (
        DatabaseAddress.parse("postgresql://a,b/dms").build_libpq_parameters()["target_session_attrs"]
        == "read-write"
    )
    assert (
        DatabaseAddress.parse("postgresql://a,b/dms?connect_timeout=9").build_libpq_parameters()[
            "connect_timeout"
        ]
        == "9"
    )
