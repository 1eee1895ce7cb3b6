"""Says why the subject of an open page is no longer found: it was deleted, or the reader may no longer see it.

Both give 404, so that strangers learn nothing. The page's signed address proves that its reader has seen the subject.
"""

from typing import Final

from django.apps import apps
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core import signing
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import reverse
from django.views.decorators.http import require_safe

from deployments.models import Array, Deployment, Schedule

SALT: Final = "dmsweb.pages.vanished"


def build_vanished_url(subject: Deployment | Array | Schedule, list_route: str) -> str:
    """Return the address to which the page of `subject` goes when it no longer finds it."""
    fields = [subject._meta.label, subject.pk, subject.name, list_route]
    return reverse("vanished", query={"subject": signing.Signer(salt=SALT).sign_object(fields)})


@require_safe
@login_required
def explain_vanished(request: HttpRequest) -> HttpResponse:
    """Go to the subject's list, which then says what has happened."""
    try:
        label, key, name, list_route = signing.Signer(salt=SALT).unsign_object(request.GET.get("subject", ""))
    except signing.BadSignature:
        return redirect("overview")
    row = apps.get_model(label).objects.filter(pk=key).first()
    if row is None or getattr(row, "delete_wanted", False):
        messages.info(request, f"{name} has been deleted.")
    else:
        messages.info(
            request, f"You may no longer see {name}, because your rights or its shares have changed."
        )
    return redirect(list_route)
