"""Real JupyterLab sleeps and wakes in a browser, and a real llama.cpp server grows and shrinks under `openai`."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from openai import OpenAI
from playwright.sync_api import expect

from tests.e2e.browser import open_window, wait_for_deployment_page
from tests.support.apps.editors import CODE_SERVER, JUPYTERLAB
from tests.support.apps.installed import GGUF_FILE
from tests.support.apps.models import LLAMA_CPP
from tests.support.apps.uses import Editor, mark_unless_in_rotation
from tests.support.live.notebook import open_notebook, sign_up
from tests.support.live.operations import (
    call,
    deploy,
    get_deployment_info,
    kill_process,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_status,
)
from tests.support.live.sleep import (
    QUICK_SLEEP_TIMERS,
    format_timeline,
    is_asleep,
    request_whole_core,
    run_quick_sleep_sites,
    wait_until_asleep,
)
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(1_200)
# It takes more than twice the idle time.
TRAINING = (
    "import time; print(6 * 7, flush=True); end = time.time() + 55; "
    "any(time.time() > end for _ in iter(int, 1)); open('trained.txt', 'w').close()"
)
# Alone, an answer takes about so long. Without `drain_period`, an instance has 10 s for it.
ANSWER_S = 15


def test_a_notebook_stays_awake_for_its_cell_and_wakes_at_its_link(browser):
    with running_site(QUICK_SLEEP_TIMERS) as site, open_window(browser, site) as ada:
        onboard_when_free(site)
        sign_up(ada, "ada", "deployer")
        page = ada.open("/deployments/new/?template=jupyterlab")
        page.get_by_text("More options").click()
        page.get_by_label("Image").fill(JUPYTERLAB.build())
        page.locator("#sleep-row summary").click()
        expect(page.locator("#sleep-row")).to_contain_text("memory is lost")
        page.get_by_label("Sleep after").fill("25s")
        page.get_by_role("button", name="Deploy", exact=True).click()
        expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=120_000)
        lab = open_notebook(ada, key := wait_for_deployment_page(page))
        lab.locator(".jp-LauncherCard[data-category='Notebook']").first.click(timeout=120_000)
        expect(lab.get_by_text("Python 3 (ipykernel) | Idle")).to_be_visible(timeout=120_000)
        lab.locator(".jp-Notebook .cm-content").first.click()
        lab.keyboard.insert_text(TRAINING)
        lab.keyboard.press("Shift+Enter")
        expect(lab.locator(".jp-OutputArea-output").first).to_have_text("42")
        with lab.expect_response(lambda answer: answer.request.method == "PUT" and ".ipynb" in answer.url):
            lab.keyboard.press("Control+s")
            lab.locator(".jp-Dialog .jp-mod-accept").click()  # the first save asks for a name
        link = f"{lab.url.split('/lab')[0]}/lab/tree/Untitled.ipynb"
        lab.close()
        wait_until_asleep(site, key)
        expect(page.locator("#deployment-head .page-title")).to_contain_text("Sleeping")

        wait_for_status(site, job := deploy(site, request_whole_core()), "Running")
        lab = ada.context.new_page()
        lab.goto(link)
        expect(lab.get_by_role("status")).to_contain_text("place 1 of 1 in the queue")
        shut_down(site, job)
        expect(lab.locator(".jp-Notebook")).to_contain_text("trained.txt", timeout=180_000)
        expect(lab.locator(".jp-DirListing")).to_contain_text("trained.txt")

        # The open tab neither keeps it awake nor wakes it.
        wait_until_asleep(site, key)
        lab.wait_for_event("response", lambda answer: answer.status == 503, timeout=120_000)
        assert is_asleep(site, key) and format_timeline(site, key).count("woke it") == 1


@mark_unless_in_rotation(Editor, pytest.mark.soak)
def test_open_code_server_tab_neither_prevents_sleep_nor_wakes_the_deployment(browser):
    editor = make_ensemble(
        ["--auth", "none", "--bind-addr", "0.0.0.0:8080", "/tmp"], image=CODE_SERVER.build(), disk="1GiB"
    )
    editor["allocations"]["one"]["resources"] |= {"cpu": {"cores": 1}, "ram": {"size": "2GiB"}}
    with running_site(QUICK_SLEEP_TIMERS) as site, open_window(browser, site) as guest:
        onboard_when_free(site)
        wait_for_status(site, key := deploy(site, editor | {"sleep_after": "65s"}, Name="editor"), "Running")
        call(site, "publish", EnsembleID=key, Port=8080, Access="everybody")
        tab = guest.context.new_page()
        tab.goto(site.url.replace("127.0.0.1", "editor.localhost"))
        expect(tab.locator(".monaco-workbench")).to_be_visible(timeout=180_000)
        tab.get_by_text("reconnect").first.wait_for(timeout=400_000)
        wait_until_asleep(site, key)
        tab.wait_for_event("websocket", timeout=120_000).wait_for_event("socketerror")
        assert is_asleep(site, key) and "woke it" not in format_timeline(site, key)


def model(image, alias):
    """Two copies, of which each site has room for one, and for its successor."""
    tree = make_ensemble(
        ["-m", GGUF_FILE, "-c", "2048", "--cache-ram", "0", "--alias", alias],
        image=image,
        autoscale={"min": 0, "max": 2, "requests": 1, "shrink_after": "15s"},
        spread=True,
        healthcheck={"type": "http", "endpoint": "/health", "port": 8080, "start_period": "5m"},
    )
    server = tree["allocations"]["one"]
    server["execution"] |= {"expose": [8080], "drain_period": "10m"}
    server["resources"] |= {"cpu": {"cores": 0.3}, "ram": {"size": "512MiB"}}
    return tree


def streamed(client, tokens):
    """Return the name of the model that has given a whole answer."""
    *_, last = client.completions.create(
        model="any",
        prompt="Once",
        stream=True,
        max_tokens=tokens,
        temperature=0,
        extra_body={"ignore_eos": True},
    )
    assert (last.choices[0].finish_reason, last.usage.completion_tokens) == ("length", tokens)
    return last.model


def test_model_scales_from_zero_to_two_sites_and_back_without_cutting_a_response():
    image = LLAMA_CPP.build()
    with run_quick_sleep_sites() as (site, lender), ThreadPoolExecutor(3) as pool:
        lender.cli("machines", "allow", "images", image)
        onboard_when_free(site)
        key = deploy(site, model(image, "v1"), Name="llm")
        wait_until_asleep(site, key)
        token = site.cli("service-token", "new", "llm", "8080").stdout.strip()
        client, over, answers = OpenAI(base_url=f"{site.url}/v1", api_key=token), threading.Event(), []
        streamed(client, 1)
        began = time.monotonic()
        streamed(client, 10)
        tokens = min(400, 10 + round(10 * ANSWER_S / (time.monotonic() - began)))

        def ask(until):
            while not (until.is_set() or over.is_set()):
                answers.append(streamed(client.with_options(max_retries=0), tokens))

        def serving(version):
            assert not any(user.result() for user in users if user.done())
            copies = site.read("/allocations/", deployment=key, status="running")["items"]
            return {
                copy["site_name"]
                for copy in copies
                if (copy["health"], copy["version"]) == ("healthy", version)
            }

        calmer = threading.Event()
        users = [pool.submit(ask, until) for until in (calmer, calmer, over)]
        try:
            wait_for(lambda: len(serving(1)) == 2, timeout_s=240, what="a copy on each site", every_s=2)
            heard = len(answers)
            wait_for(
                lambda: serving(1) and len(answers) >= heard + 3, timeout_s=300, what="answers", every_s=2
            )
            call(site, "update", EnsembleID=key, Ensemble=json.dumps(model(image, "v2")))
            wait_for(
                lambda: len(serving(2)) == 2 and "v2" in answers, timeout_s=400, what="the update", every_s=2
            )
            calmer.set()
            wait_for(lambda: len(serving(2)) == 1, timeout_s=300, what="one copy for one user", every_s=2)
        finally:
            over.set()
            print(format_timeline(site, key), answers)
        assert [user.result() for user in users] == [None] * 3
        wait_until_asleep(site, key)
        assert "one shrinks from 2 to 1" in format_timeline(site, key)

        # The client repeats the request that the killed site has held.
        asking = pool.submit(streamed, client.with_options(max_retries=12), 5)
        wait_for(lambda: not is_asleep(site, key), what="its wake")
        wait_for_status(site, key, "Provisioning")
        kill_process(site, "supervisor")  # the kernel ends its children
        wait_for(lambda: not site.json("status")["running"], what="the end of the site")
        site.up()
        assert asking.result() == "v2"
        assert [copy["status"] for copy in get_deployment_info(site, key)["Allocations"]] == ["running"]
        shut_down(site, key)
