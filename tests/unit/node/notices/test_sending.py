"""Notices reach real receivers at least once, and only those who may have them."""

import logging
import ssl
import time
from datetime import timedelta

import pytest
from django.core import serializers
from django.utils import timezone
from standardwebhooks.webhooks import WebhookVerificationError

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import set_user_active
from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate
from node.models import Channel, Delivery, Notice
from node.notices.channels import deliver_next_notice, route_new_notices
from node.notices.rules import Kind
from node.notices.services import notify_operators, notify_person
from node.workers.stopping import Interrupted
from tests.support.node.notices import ask, raise_notice, run_worker
from tests.support.receivers import HOST, WebhookReceiver
from workers.notices.senders import send_to_channel
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = pytest.mark.ci

HOUR_S = 3600


def log(people, name="bob") -> list[tuple[str, int, str]]:
    return [
        (one["State"], one["Tries"], one["Answer"])
        for one in ask(people, name, "delivery/list")["Deliveries"]
    ]


def test_standard_webhooks_library_verifies_the_signature(people, hooks, secret):
    raise_notice(people)
    raise_notice(people, "charlie")
    run_worker()
    run_worker(HOUR_S)
    (got,) = hooks.got
    document = got.verified(secret)
    assert (document["type"], document["data"]["title"], document["data"]["text"]) == (
        "failed",
        "web has failed",
        "Größe: 2",
    )
    assert got.id == document["data"]["id"] and got.path == "/hook;v=1?key=hidden-token"
    assert log(people) == [("delivered", 1, "status 204")]


def test_a_receiver_that_was_down_gets_everything_later_with_the_same_id(people, hooks, secret):
    hooks.status = 503
    raise_notice(people)
    run_worker()
    run_worker(1)
    assert log(people) == [("waiting", 1, "status 503")]
    hooks.down()
    run_worker(5)
    assert log(people)[0][:2] == ("waiting", 2) and "Connection refused" in log(people)[0][2]
    hooks.status = 200
    hooks.up()
    raise_notice(people, key="db")
    run_worker()  # the new one shows that the receiver is back, so the old one does not wait for its pause
    first, other, again = hooks.got
    assert first.id == again.id != other.id and first.body == again.body and again.verified(secret)
    assert [state for state, *_ in log(people)] == ["delivered", "delivered"]


def test_a_worker_that_dies_after_sending_causes_a_repeat_with_the_same_id(people, hooks, secret):
    def dying(*given):
        send_to_channel(*given)
        raise Interrupted

    raise_notice(people)
    route_new_notices()
    with pytest.raises(Interrupted):
        deliver_next_notice(Channel.objects.get().pk, dying)
    run_worker()
    assert len(hooks.got) == 1
    run_worker(NUMBERS.notice_timeout_s + NUMBERS.notice_retry_s)
    assert [one.id for one in hooks.got] == [str(Notice.objects.get().uid)] * 2


def test_delivery_fails_after_three_days_and_can_be_retried_manually(people, hooks, secret):
    hooks.status = 500
    raise_notice(people)
    run_worker()
    run_worker(NUMBERS.notice_patience_s)
    run_worker(HOUR_S)
    assert log(people) == [("failed", 2, "status 500")]
    hooks.status = 200
    with pytest.raises(Refusal, match="you have no delivery"):
        ask(people, "alice", "delivery/again", ID=Delivery.objects.get().pk)
    ask(people, "bob", "delivery/again", ID=Delivery.objects.get().pk)
    run_worker()
    assert log(people) == [("delivered", 3, "status 200")] and len({one.id for one in hooks.got}) == 1


def test_receiver_can_request_a_retry_delay_or_disable_the_channel(people, hooks, secret):
    hooks.status, hooks.headers = 429, {"Retry-After": "600"}
    raise_notice(people)
    run_worker()
    run_worker(590)
    assert len(hooks.got) == 1
    hooks.status = 410
    run_worker(10)
    raise_notice(people, key="db")
    run_worker(HOUR_S)
    assert len(hooks.got) == 2 and not Channel.objects.get().on


def test_a_redirection_is_not_followed(people, hooks, secret):
    hooks.status, hooks.headers = 307, {"Location": f"{hooks.url}/other"}
    raise_notice(people)
    run_worker()
    assert len(hooks.got) == 1 and "follows no redirection" in log(people)[0][2]


def test_delivery_to_a_private_address_is_refused_unless_the_operator_allows_it(
    people, hooks, secret, monkeypatch
):
    monkeypatch.delenv(ALLOWED_VARIABLE)
    ask(people, "bob", "channel/test", Name="ci")
    run_worker()
    ((state, _, answer),) = log(people)
    assert hooks.got == [] and state == "failed" and "not public" in answer and ALLOWED_VARIABLE in answer


def test_endless_response_times_out(people, hooks, secret, monkeypatch):
    monkeypatch.setitem(vars(NUMBERS), "notice_timeout_s", 0.4)
    hooks.slow = True
    raise_notice(people)
    begun = time.monotonic()
    run_worker()
    assert time.monotonic() - begun < 10 and log(people) == [("waiting", 1, "no valid answer within 0.4 s")]


def test_https_needs_a_trusted_certificate_and_has_the_same_time_limit(people, tmp_path, monkeypatch):
    ensure_certificate(Home(tmp_path))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "tls/certificate.pem", tmp_path / "tls/key.pem")
    monkeypatch.setenv(ALLOWED_VARIABLE, HOST)
    with WebhookReceiver(tls) as hooks:
        ask(people, "bob", "channel/add", Name="ci", SecretURL=hooks.url)
        raise_notice(people)
        run_worker()
        assert hooks.got == [] and "certificate verify failed" in log(people)[0][2]
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "tls/certificate.pem"))
        run_worker(HOUR_S)
        assert log(people) == [("delivered", 2, "status 204")]
        monkeypatch.setitem(vars(NUMBERS), "notice_timeout_s", 1.0)
        hooks.slow = True
        raise_notice(people, key="db")
        run_worker()
        assert log(people)[0] == ("waiting", 1, "no valid answer within 1 s")


def test_credentials_in_the_url_become_a_basic_auth_header(people, hooks):
    added = ask(people, "bob", "channel/add", Name="ci", SecretURL=hooks.url.replace("//", "//me:p%40ss@"))
    raise_notice(people)
    run_worker()
    assert hooks.got[0].headers["authorization"] == "Basic bWU6cEBzcw=="
    assert added["Shown"] == f"http://127.0.0.1:{hooks.port}"


def test_previous_secret_still_signs_for_a_day_after_rotation(people, hooks, secret):
    new = ask(people, "bob", "channel/renew", Name="ci")["Secret"]
    raise_notice(people)
    run_worker()
    Channel.objects.update(renewed_at=timezone.now() - timedelta(days=1))
    raise_notice(people, key="db")
    run_worker()
    during, after = hooks.got
    assert during.verified(secret) and during.verified(new) and after.verified(new)
    with pytest.raises(WebhookVerificationError):
        after.verified(secret)


def test_channel_address_and_secret_appear_in_no_row_response_page_or_log(people, hooks, secret, caplog):
    caplog.set_level(logging.DEBUG)
    with pytest.raises(Refusal) as refused:
        ask(people, "bob", "channel/add", Name="chat", SecretURL="slack://hidden-token")
    raise_notice(people)
    run_worker()
    rows = [*Channel.objects.all(), *Delivery.objects.all(), *AuditEntry.objects.all()]
    admin = people.client("alice").get(f"/admin/node/channel/{rows[0].pk}/change/")
    seen = [
        serializers.serialize("json", rows),
        bytes(rows[0].sealed),
        refused.value.detail_with_hint,
        refused.value.reasons,
    ]
    seen += [
        ask(people, "bob", "channel/list"),
        people.client("bob").get("/notices/channels/").text,
        admin.text,
    ]
    text = repr([*seen, caplog.text])
    assert admin.status_code == 200 and "hidden-token" not in text and secret not in text


def test_deactivated_account_gets_no_deliveries(people, hooks, secret):
    raise_notice(people)
    route_new_notices()
    set_user_active(people.bob, False)
    raise_notice(people, key="db")
    run_worker()
    assert hooks.got == [] and [one.state for one in Delivery.objects.all()] == ["failed"]


def test_owner_of_waiting_work_is_notified_about_its_machine_without_being_operator(people, hooks, secret):
    notify_person(people.bob.identity, Kind.NODE_LOST, key="n", title="offline", path="/deployments/")
    run_worker()
    assert len(hooks.got) == ask(people, "bob", "list")["Total"] == 1


def test_former_operator_neither_receives_nor_sees_site_notices(people, hooks, secret):
    assign_role(people.bob, "operator")
    notify_operators(Kind.NODE_LOST, key="n", title="lost")
    route_new_notices()
    assert ask(people, "bob", "list")["Unread"] == 1
    assign_role(people.bob, "deployer")
    run_worker()
    assert hooks.got == [] and log(people) == [] and ask(people, "bob", "list")["Total"] == 0


def test_channel_gets_only_its_kinds_and_nothing_while_disabled(people, hooks, secret):
    ask(people, "bob", "channel/set", Name="ci", Kinds=["ended"])
    raise_notice(people, key="a")
    raise_notice(people, key="b", kind=Kind.ENDED)
    run_worker()
    ask(people, "bob", "channel/set", Name="ci", On=False)
    raise_notice(people, key="c", kind=Kind.ENDED)
    run_worker()
    assert [one.document["data"]["title"] for one in hooks.got] == ["b has failed"]


def test_mail_is_retried_with_the_same_id_and_links_to_the_page(people, mails):
    mails.reply = "451 later"
    raise_notice(people)
    raise_notice(people, key="quiet", kind=Kind.SHARED)
    raise_notice(people, "charlie")  # has no address
    run_worker()
    assert "answered 451" in log(people)[0][2]
    mails.down()
    run_worker(HOUR_S)
    mails.reply = "250 OK"
    mails.up()
    run_worker(HOUR_S)
    first, again = mails.got
    assert first["Message-ID"] == again["Message-ID"] == f"<{Delivery.objects.get().uid}@lab.example>"
    assert again["To"] == "bob@example.org" and again["Subject"].endswith("] web has failed")
    assert again.get_content().split()[:3] == ["Größe:", "2", "https://lab.example/queue/"]


def test_permanently_rejected_mail_is_not_retried(people, mails):
    mails.reply = "554 not wanted"
    raise_notice(people)
    run_worker()
    run_worker(HOUR_S)
    assert (len(mails.got), Delivery.objects.get().state) == (1, "failed")


def test_test_mail_reports_a_missing_address_or_mail_server(people, mails):
    with pytest.raises(Refusal, match="your account has no e-mail address"):
        ask(people, "charlie", "channel/test", Name="mail")
    ask(people, "alice", "/dms/site/settings/set", mail_host="")
    with pytest.raises(Refusal, match="this site has no mail server"):
        ask(people, "bob", "channel/test", Name="mail")


def test_a_member_uses_apprise_only_while_its_scheme_is_allowed(people, hooks):
    address = hooks.url.replace("http", "json")
    with pytest.raises(Refusal, match="does not allow json://"):
        ask(people, "bob", "channel/add", Name="chat", SecretURL=address)
    ask(people, "alice", "/dms/site/settings/set", apprise_schemes="JSON:// ntfy")
    ask(people, "bob", "channel/add", Name="chat", SecretURL=address)
    raise_notice(people)
    run_worker()
    ask(people, "alice", "/dms/site/settings/set", apprise_schemes="")
    raise_notice(people, key="db")
    run_worker()
    (got,) = hooks.got
    assert got.document["title"].endswith("web has failed") and got.document["type"] == "failure"
    assert [state for state, *_ in log(people)] == ["failed", "delivered"]


def test_test_delivery_reports_an_address_that_apprise_cannot_parse(people):
    ask(people, "alice", "channel/add", Name="chat", SecretURL="nosuchservice://x")
    ask(people, "alice", "channel/test", Name="chat")
    run_worker()
    assert "does not understand the address" in log(people, "alice")[0][2]


def test_manual_test_deliveries_and_channel_count_are_limited(people, hooks, secret):
    with pytest.raises(Refusal, match="many by hand"):
        for _ in range(NUMBERS.notice_tests_burst + 5):
            ask(people, "bob", "channel/test", Name="ci")
    with pytest.raises(Refusal, match="may add 10 channels"):
        for number in range(NUMBERS.notice_channels_max):
            ask(people, "bob", "channel/add", Name=f"c{number}", SecretURL=hooks.url)
