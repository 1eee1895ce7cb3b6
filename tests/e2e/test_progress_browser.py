"""Progress bars on the pages of a job: one line in its log, and the card with its figures."""

import pytest
from playwright.sync_api import Browser, expect

from tests.e2e.browser import log_in, open_window
from tests.support.live.operations import deploy, make_ensemble, wait_for_status
from tests.support.recorded_output import read_recorded_output
from tests.support.require import ROOT
from tests.support.site import Site

SCRIPT = (
    "echo loading data; i=0; while [ $i -lt 20000 ]; do i=$((i+1)); "
    "printf '\\rEpoch 62:  41%%|####   | %s/48000 [02:13<03:10,  3.10it/s, loss=<b>]' $i; done; sleep 600"
)
# Each output is written whole, and one character at a time.
RENDER = """async ([source, output]) => {
  const { LogScreen } = await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
  return [[output], [...output]].map((writes) => {
    const screen = new LogScreen({ lines: 50, characters: Infinity, columns: 400 });
    for (const text of writes) screen.write(text);
    return screen.listLines().map((line) => line.text.trimEnd());
  });
}"""


def render_lines(browser: Browser, output: str) -> list[str]:
    with browser.new_page() as page:
        whole, in_pieces = page.evaluate(RENDER, [(ROOT / "static/dms/log_screen.js").read_text(), output])
    assert whole == in_pieces
    return list(whole)


@pytest.mark.parametrize(
    ("output", "lines"),
    [
        ("one\r\ntwo\r\n\r\n", ["one", "two", ""]),
        ("step 100\r\x1b[2Kdone\nlong text\rshort\x1b[K", ["done", "short"]),
        ("\x1b[1m1/9\x1b[0m 5s\b\b\b\b\b\b\r\x1b[1m2/9\x1b[0m 4s", ["2/9 4s"]),
        ("1/9\b\b\b2/9", ["2/9"]),
        ("\x1b[99A\x1b]0;title\x07top\x1b[2J", ["top"]),
    ],
)
def test_control_characters_work_as_in_a_terminal(browser: Browser, output: str, lines: list[str]) -> None:
    assert render_lines(browser, output) == lines


def test_recorded_nested_bars_leave_the_printed_lines_and_the_last_state(browser: Browser) -> None:
    *printed, bar = render_lines(browser, read_recorded_output("tqdm_nested").decode())
    assert printed == ["loading data", "saved epoch 0", "saved epoch 1"]
    assert bar.startswith("epochs: 100%|██████████| 2/2")
    first, bar, last = render_lines(browser, read_recorded_output("lightning").decode())
    assert (first, last) == ("training starts", "training done")
    assert bar.startswith("Epoch 1: 100%|██████████| 3/3")


def test_long_bar_is_one_line_on_the_pages_and_complete_in_the_log(site: Site, browser: Browser) -> None:
    key = deploy(site, make_ensemble(SCRIPT, kind="task", executor="process"))
    wait_for_status(site, key, "Running")
    with open_window(browser, site) as window:
        log_in(window)
        page = window.open(f"/deployments/{key}/")
        card = page.locator("#progress")
        expect(card).to_contain_text("20,000 of 48,000 · 3.1 it/s · 3 min left", timeout=30_000)
        expect(card).to_contain_text("loss=<b>")
        assert window.violations() == []
        for path in ("", "logs/"):
            log = window.open(f"/deployments/{key}/{path}").locator("#log-text")
            expect(log).to_contain_text("20000/48000")
            expect(log).to_contain_text("loading data")
            assert log.inner_text().count("Epoch") == 1
        expect(window.open("/deployments/").locator(f"#row-{key}")).to_contain_text("Epoch 62: 41 %")
    assert site.cli("logs", key).stdout.count("Epoch") == 20_000
    assert "progress: Epoch 62 · 20,000 of 48,000" in site.cli("show", key).stdout
    assert "Epoch 62: 41 %" in site.cli("ps").stdout
    site.cli("delete", key, "--stop")
