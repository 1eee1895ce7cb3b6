"""The button that adds the templates of a Git repository."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from deployments.app_templates.rules import summarize_template_names
from node.pages.requests import flash_refusals, invoke_as_user

ADD = "/dms/node/template/add"


@require_POST
@login_required
def template_add(request: HttpRequest) -> HttpResponse:
    """Add the templates of a Git repository to the site."""
    with flash_refusals(request):
        added = invoke_as_user(request, ADD, {"Address": request.POST.get("address", "")})
        messages.success(
            request, f"The site has the templates {summarize_template_names(added['Templates'])}."
        )
        for text in added["Wrong"]:
            messages.warning(request, f"Left out: {text}.")
    return redirect("template-gallery")
