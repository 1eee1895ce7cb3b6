"""The admin pages of limits, the meter, contracts and statements."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Budget, Charge, Contract, PriceLimit, Statement


@admin.register(PriceLimit)
class PriceLimitAdmin(ReadOnlyAdmin):
    """The amounts above which people want to be asked; each sets their own on the page of quotas."""

    list_display = ["identity", "amount", "currency"]
    list_select_related = ["identity"]


@admin.register(Budget)
class BudgetAdmin(ReadOnlyAdmin):
    """The budgets of people and teams; operators set them on the page "Budgets"."""

    list_display = ["__str__", "amount", "currency"]
    list_select_related = ["identity", "team__organisation"]


@admin.register(Charge)
class ChargeAdmin(ReadOnlyAdmin):
    """The spans of the meter; the page "Costs" adds them up."""

    list_display = ["__str__", "given", "person_name", "machine_name", "price", "currency", "per_s"]
    list_filter = ["given", "kind"]
    search_fields = ["name", "person_name", "subject"]


@admin.register(Contract)
class ContractAdmin(ReadOnlyAdmin):
    """The contracts with other sites."""

    list_display = ["__str__", "given", "signed", "ends_at", "settled_at"]
    search_fields = ["did", "site"]


@admin.register(Statement)
class StatementAdmin(ReadOnlyAdmin):
    """The statements with other sites."""

    list_display = ["__str__", "site_name", "given", "standing", "differences", "created_at"]
    list_filter = ["given", "standing"]
