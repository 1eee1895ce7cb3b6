"""Names of hardware contexts, and the file of their aliases."""

import json
import stat
import threading
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules import wallet_accounts
from capabilities.key.rules.wallet_accounts import (
    is_ledger_context,
    ledger_context,
    read_wallet_aliases,
    remove_wallet_alias,
    resolve_wallet_account,
    set_wallet_alias,
    validate_wallet_alias,
)
from capabilities.rules.refusal import Refusal


def fault(call: object, *arguments: object) -> Refusal:
    with pytest.raises(Refusal) as caught:
        call(*arguments)  # type: ignore[operator]
    return caught.value


@given(st.text())
@example("s")
@example("-work")
@example("0")
def test_ledger_context_is_recognized_by_exact_name_or_colon_prefix(rest: str) -> None:
    assert is_ledger_context(f"ledger{rest}") is (rest == "" or rest.startswith(":"))
    assert not is_ledger_context(f"x{rest}")


@given(st.integers(0, wallet_accounts.INDEX_MAX), st.sampled_from(["", "+", "0", "00"]))
def test_numeric_account_index_is_normalized_in_the_context_name(index: int, before: str) -> None:
    assert ledger_context(f"ledger:{before}{index}", {}) == f"ledger:{index}"


def test_bare_ledger_name_means_account_zero() -> None:
    assert resolve_wallet_account("ledger", {}) == 0
    assert ledger_context("ledger", {}) == "ledger:0"


@given(st.text(min_size=1, max_size=70), st.integers(0, 99))
@example("١٢", 1)
@example("-1", 1)
@example("a:b", 1)
def test_alias_is_either_rejected_when_set_or_resolves_to_its_index(alias: str, index: int) -> None:
    try:
        validate_wallet_alias(alias)
    except Refusal as refusal:
        assert refusal.code == "ledger_alias"
        assert refusal.hint
        return
    assert resolve_wallet_account(f"ledger:{alias}", {alias: index}) == index
    missing = fault(resolve_wallet_account, f"ledger:{alias}", {})
    assert missing.detail.startswith("ledger alias not found")


@pytest.mark.parametrize("alias", ["", "a:b", "7", "007", "-7", "+7", "٧", "²", " a", "a\n", "x" * 65])
def test_invalid_alias_is_refused_and_creates_no_file(alias: str, tmp_path: Path) -> None:
    assert fault(set_wallet_alias, tmp_path / "a.json", alias, 0).code == "ledger_alias"
    assert not (tmp_path / "a.json").exists()


def test_invalid_account_name_is_refused_with_an_explanation() -> None:
    assert "ledger index cannot be negative" in fault(resolve_wallet_account, "ledger:-1", {}).detail
    assert "too large" in fault(resolve_wallet_account, f"ledger:{wallet_accounts.INDEX_MAX + 1}", {}).detail
    assert "not found" in fault(resolve_wallet_account, "ledger:", {}).detail
    assert "not found" in fault(resolve_wallet_account, "ledger:" + "9" * 5000, {}).detail
    assert fault(resolve_wallet_account, "ledgers", {}).code == "ledger_context"
    assert "work" in fault(resolve_wallet_account, "ledger:wrok", {"work": 1}).hint


def test_alias_file_is_private_and_backed_up_on_change(tmp_path: Path) -> None:
    path = tmp_path / "new" / wallet_accounts.ALIASES_FILE
    assert read_wallet_aliases(path) == {}
    assert set_wallet_alias(path, "work", 3) is None
    assert json.loads(path.read_text()) == {"work": 3}
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert set_wallet_alias(path, "work", 4) == 3
    (backup,) = path.parent.glob(f"{path.name}.*")
    assert int(backup.suffix[1:]) > 1_600_000_000
    assert json.loads(backup.read_text()) == {"work": 3}
    assert "negative" in fault(set_wallet_alias, path, "work", -1).detail
    assert remove_wallet_alias(path, "work") == 4
    assert read_wallet_aliases(path) == {}
    assert fault(remove_wallet_alias, path, "work").status == 404


def test_number_of_alias_file_backups_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / wallet_accounts.ALIASES_FILE
    (tmp_path / f"{wallet_accounts.ALIASES_FILE}.mine").write_text("not a backup")
    for moment in range(20):
        monkeypatch.setattr(
            "capabilities.key.rules.wallet_accounts.time.time", lambda moment=moment: 95 + moment
        )
        set_wallet_alias(path, "work", moment)
    assert len(wallet_accounts._list_backups(path)) == NUMBERS.saved_contexts_kept
    assert (tmp_path / f"{wallet_accounts.ALIASES_FILE}.114").exists()
    assert (tmp_path / f"{wallet_accounts.ALIASES_FILE}.mine").exists()


def test_concurrent_writers_lose_no_alias(tmp_path: Path) -> None:
    path = tmp_path / wallet_accounts.ALIASES_FILE
    names = [f"a{number}" for number in range(16)]
    threads = [threading.Thread(target=set_wallet_alias, args=(path, name, 1)) for name in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(read_wallet_aliases(path)) == sorted(names)


@pytest.mark.parametrize(
    "text",
    [
        *("", "[]", "{", '{"a":"1"}', '{"a":true}', '{"a":-1}', '{"a":1.0}', '{"7":1}', '{"a:b":1}'),
        *('{"a":1,"a":2}', '{"a":99999999999999999999}', '{"a":1}' + " " * NUMBERS.ledger_aliases_max_bytes),
    ],
)
def test_damaged_alias_file_is_refused_and_left_unchanged(text: str, tmp_path: Path) -> None:
    path = tmp_path / wallet_accounts.ALIASES_FILE
    path.write_text(text)
    for call, *arguments in (
        (read_wallet_aliases, path),
        (set_wallet_alias, path, "b", 1),
        (remove_wallet_alias, path, "a"),
    ):
        refusal = fault(call, *arguments)
        assert refusal.code == "ledger_aliases"
        assert path.name in refusal.hint
    assert path.read_text() == text
