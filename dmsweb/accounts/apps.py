"""The accounts app."""

from importlib import import_module

from django.apps import AppConfig


class AccountsConfig(AppConfig):
    """People and their logins."""

    name = "dmsweb.accounts"
    label = "accounts"
    verbose_name = "People"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the behaviors about people, the sender of mail, and the receivers of django-allauth's signals."""
        from dmsweb.accounts.mail import load_current_mail_sender
        from node.actors.registry import load_behaviors
        from node.outside import OUTSIDE

        OUTSIDE.mail_sender = load_current_mail_sender
        load_behaviors("dmsweb.accounts")
        import_module("dmsweb.accounts.login.audit")
        import_module("dmsweb.accounts.openid.logins")
