"""People deploy templates with the form, and use the real programs in a browser."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.browser import Visitor, run_chromium, wait_for_deployment_page
from tests.support.apps.editors import CODE_SERVER
from tests.support.apps.models import OLLAMA, OPEN_WEBUI
from tests.support.apps.science import PYTORCH
from tests.support.apps.uses import QUESTION, Chat, Editor, mark_unless_in_rotation
from tests.support.live.operations import onboard_when_free, shut_down, wait_for_status
from tests.support.site import Site

pytestmark = pytest.mark.timeout(1800)

PATIENCE_MS = 180_000
SMALL = {"Cores": "1", "Memory in GiB": "3.5", "Disk in GiB": "1", "GPUs": "0"}
TRAINING = """import os, torch
torch.manual_seed(0)
x = torch.linspace(-1, 1, 64).unsqueeze(1)
model = torch.nn.Linear(1, 1)
resumed = os.path.exists("/state/model.pt")
if resumed:
    model.load_state_dict(torch.load("/state/model.pt"))
optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
for step in range(1 if resumed else 200):
    optimizer.zero_grad()
    loss = torch.nn.functional.mse_loss(model(x), 3 * x + 1)
    loss.backward()
    optimizer.step()
torch.save(model.state_dict(), "/state/model.pt")
with open("/results/fit.txt", "w") as file:
    print(f"{model.weight.item():.2f} {model.bias.item():.2f}", resumed, file=file)
"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """A browser that finds only this machine. The pages of the programs name their makers' servers."""
    with run_chromium(
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE *localhost, EXCLUDE 127.0.0.1"
    ) as running:
        yield running


def deployed(window: Visitor, template: str, fields: dict[str, str], folder: Path | None = None) -> str:
    """Deploy with a template's form, and perhaps a folder; return the deployment's id."""
    page = window.open("/deployments/new/")
    if not page.get_by_role("link", name=template).is_visible():
        page.locator("#more-templates > summary").click()
    page.get_by_role("link", name=template).click()
    page.get_by_role("radio", name="Custom size").check()
    page.get_by_text("More options").click()
    for label, value in fields.items():
        page.get_by_label(label, exact=True).fill(value)
    if folder:
        page.locator("#folder-input").set_input_files(folder)
        expect(page.locator("#field-folder")).to_have_value(re.compile("[0-9a-f]{64}"))
    page.get_by_role("button", name="Deploy", exact=True).click()
    return wait_for_deployment_page(page)


def opened(window: Visitor, deployment: str, allocation: str, landmark: str) -> Page:
    """Open a service with the button of the deployment's page, and wait for a part of its page."""
    page = window.open(f"/deployments/{deployment}/")
    expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=PATIENCE_MS)
    button = page.locator("#deployment-head").get_by_role("link", name=f"Open {allocation}")
    button.wait_for(timeout=2 * PATIENCE_MS)  # it appears when the program has loaded
    with window.context.expect_page(timeout=PATIENCE_MS) as found:
        button.click()
    tab: Page = found.value
    tab.locator(landmark).wait_for(timeout=PATIENCE_MS)
    return tab


@mark_unless_in_rotation(Editor, pytest.mark.soak)
def test_the_editor_keeps_files_over_a_restart(site: Site, window: Visitor) -> None:
    made = deployed(window, "VS Code", {"Image": CODE_SERVER.build()})
    wait_for_status(site, made, "Running")
    tab = opened(window, made, "main", ".monaco-workbench")
    tab.get_by_role("button", name="Yes, I trust the authors").click()
    tab.keyboard.press("Control+Backquote")
    terminal = tab.locator(".terminal-wrapper.active .xterm")
    expect(terminal).to_be_visible(timeout=PATIENCE_MS)
    terminal.click()
    tab.keyboard.type("echo from the terminal > notes.txt\n")
    notes = tab.get_by_role("treeitem", name="notes.txt")
    expect(notes).to_be_visible(timeout=PATIENCE_MS)
    shut_down(site, made)
    site.cli("start", made)
    wait_for_status(site, made, "Running")
    tab = opened(window, made, "main", ".monaco-workbench")
    notes = tab.get_by_role("treeitem", name="notes.txt")
    notes.dblclick(timeout=PATIENCE_MS)
    expect(tab.locator(".editor-instance .view-lines")).to_have_text("from the terminal", timeout=PATIENCE_MS)
    tab.close()
    shut_down(site, made)


def test_training_resumes_from_its_checkpoint(site: Site, window: Visitor, tmp_path: Path) -> None:
    code = tmp_path / "code"
    code.mkdir()
    (code / "train.py").write_text(TRAINING)
    made = deployed(
        window, "PyTorch training", SMALL | {"Image": PYTORCH.build(), "Volumes": "state:/state"}, code
    )
    wait_for_status(site, made, "Completed")
    site.cli("cp", f"{made}:/results/fit.txt", str(tmp_path))
    assert (tmp_path / "fit.txt").read_text() == "3.00 1.00 False\n"
    site.cli("start", made)
    wait_for_status(site, made, "Completed")
    site.cli("cp", f"{made}:/results/fit.txt", str(tmp_path))
    assert (tmp_path / "fit.txt").read_text() == "3.00 1.00 True\n"


@mark_unless_in_rotation(Chat, pytest.mark.soak)
def test_the_chat_page_talks_to_ollama(site: Site, window: Visitor) -> None:
    onboard_when_free(site, "--cpu", "1.5")
    fields = {"Name": Chat.template, "Cores": "0.5", "Memory in GiB": "1", "Disk in GiB": "1"}
    images = {"Image of Ollama": OLLAMA.build(), "Image of the chat page": OPEN_WEBUI.build()}
    made = deployed(window, "Ollama with a chat page", fields | images)
    tab = opened(window, made, "chat", "#chat-input")
    Chat(site).add_model()
    tab.reload()
    expect(tab.get_by_text("smollm2").first).to_be_visible(timeout=PATIENCE_MS)
    # The page tells new people first what is new.
    tab.get_by_role("button", name="Okay, Let's Go!").click()
    tab.locator("#chat-input").click()
    tab.keyboard.type(QUESTION)
    tab.keyboard.press("Enter")
    expect(tab.get_by_text("Paris").first).to_be_visible(timeout=PATIENCE_MS)
    tab.close()
    shut_down(site, made)
