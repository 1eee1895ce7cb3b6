"""Pages about costs."""

from django.urls import path

from deployments.costs.views import contracts, months

urlpatterns = [
    path("", months.costs, name="costs"),
    path("budgets/", months.budgets, name="budgets"),
    path("statements/<slug:statement>/", months.statement, name="statement"),
    path("contracts/", contracts.contract_list, name="contracts"),
    path("contracts/new/", contracts.contract_new, name="contract-new"),
    path("contracts/<slug:contract>/", contracts.contract, name="contract"),
]
