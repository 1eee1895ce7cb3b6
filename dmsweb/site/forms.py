"""The forms of the settings. The behavior checks the values, and a form puts each fault at its field."""

from typing import ClassVar

from django import forms
from django.http import QueryDict

from dmsweb.site import diagnostics
from dmsweb.site.behaviors import SiteSettingsResponse
from dmsweb.site.diagnostics import SettingsFinding
from dmsweb.site.values import SETTINGS, EffectiveSettings, SettingValue
from node.pages.forms import BehaviorForm
from node.peers.rules import consent


def _build_text_field(label: str, hint: str = "", example: str = "") -> forms.CharField:
    plain = {"placeholder": example, "autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}
    return forms.CharField(label=label, help_text=hint, required=False, widget=forms.TextInput(plain))


def _build_secret_field(label: str, hint: str) -> forms.CharField:
    widget = forms.PasswordInput({"autocomplete": "new-password"})
    return forms.CharField(label=label, help_text=hint, required=False, strip=False, widget=widget)


class SettingsSectionForm(BehaviorForm):
    """Settings that are saved and tested together. `folded` names the fields that few sites need."""

    key: ClassVar[str]
    title: ClassVar[str]
    icon: ClassVar[str]
    about: ClassVar[str]
    folded: ClassVar[tuple[str, ...]] = ()

    def __init__(self, present: SiteSettingsResponse, data: QueryDict | None = None) -> None:
        own_settings = {
            name: setting for name, setting in present.settings.items() if name in self.base_fields
        }
        initial: dict[str, object] = {
            name: setting.value for name, setting in own_settings.items() if not SETTINGS[name].secret
        }
        super().__init__(data, initial=initial | {"name": present.name}, auto_id="setting-%s")
        self.fixed = {
            name: setting.variable for name, setting in own_settings.items() if setting.from_environment
        }
        for name, setting in own_settings.items():
            field = self.fields[name]
            field.disabled = setting.from_environment
            if SETTINGS[name].secret and setting.value:
                field.widget.attrs["placeholder"] = "Set, and never shown"
            elif SETTINGS[name].secret or setting.from_environment:
                field.help_text = ""
                field.widget.attrs.pop("placeholder", None)

    @property
    def changeable(self) -> list[str]:
        """The settings of this form that the environment leaves open."""
        return [name for name in self.fields if name in (*SETTINGS, "name") and name not in self.fixed]

    def rows(self) -> list[tuple[forms.BoundField, str]]:
        """Return the fields that are always shown, each with the variable that decides it, if one does."""
        return [(field, self.fixed.get(field.name, "")) for field in self if field.name not in self.folded]

    def folded_rows(self) -> list[tuple[forms.BoundField, str]]:
        """Return the other fields in the same way."""
        return [(self[name], self.fixed.get(name, "")) for name in self.folded]

    def build_changes(self) -> dict[str, SettingValue]:
        """Return the members of the request. An empty password keeps the stored one."""
        submitted = {name: self.cleaned_data[name] for name in self.changeable}
        return {
            name: value
            for name, value in submitted.items()
            if value or name == "name" or not SETTINGS[name].secret
        }

    def test(self) -> SettingsFinding:
        """Try the settings that count now."""
        raise NotImplementedError


class NameForm(SettingsSectionForm):
    """The site's name."""

    key, title, icon = "name", "Name", "hexagons"
    about = "People see it on every page, and other sites know this one by it."
    name = _build_text_field(
        "Name of the site", "Letters, digits, dots and hyphens. The first machine has the same name."
    )

    def test(self) -> SettingsFinding:
        """Look for a namesake."""
        return diagnostics.check_site_name()


class AddressForm(SettingsSectionForm):
    """The site's address."""

    key, title, icon = "address", "Address", "link"
    about = "Invitations lead there, and other sites send their messages there."
    address = _build_text_field(
        "Address under which others reach it",
        "A wrong address locks nobody out: the one that you use now stays open.",
        "https://dms.example.org",
    )

    def test(self) -> SettingsFinding:
        """Ask at the address."""
        return diagnostics.check_site_address(EffectiveSettings())


class FirstRunForm(AddressForm, NameForm):
    """The two settings that every site needs."""

    key, title = "first", "Name and address"


class DomainForm(SettingsSectionForm):
    """The domain of services."""

    key, title, icon = "domain", "Domain of services", "external-link"
    about = "Each service opens under a name of its own below this domain, such as notebook.apps.example.org."
    apps_domain = _build_text_field(
        "Domain", "All names below it have to lead to this site.", "apps.example.org"
    )

    def test(self) -> SettingsFinding:
        """Look up a name below the domain."""
        return diagnostics.check_apps_domain(EffectiveSettings())


class ConnectionForm(SettingsSectionForm):
    """The consent to connections through home routers, and own relays."""

    key, title, icon = "connection", "Connection between sites", "arrows-exchange"
    about = "Pooled sites can reach this one behind a home router, directly or through a relay."
    connection_mode = forms.ChoiceField(
        label=consent.QUESTION, help_text=consent.ROUTER_NOTE, required=False, widget=forms.RadioSelect
    )
    relay_urls = _build_text_field(
        "Own relays",
        "URLs of iroh relays, separated by commas. With them, the site uses no public service.",
        "https://relay.example.org",
    )

    def __init__(self, present: SiteSettingsResponse, data: QueryDict | None = None) -> None:
        super().__init__(present, data)
        relay_urls = str(present.settings["relay_urls"].value).replace(",", " ").split()
        choices = consent.list_consent_choices(relay_urls)
        mode_field = self.fields["connection_mode"]
        assert isinstance(mode_field, forms.ChoiceField)
        mode_field.choices = [(choice.mode, f"{choice.title}. {choice.description}") for choice in choices]

    def build_changes(self) -> dict[str, SettingValue]:
        """Leave out the mode if none is chosen: saving relays is no consent."""
        changes = super().build_changes()
        if not changes["connection_mode"]:
            del changes["connection_mode"]
        return changes

    def test(self) -> SettingsFinding:
        """Wait for the endpoint."""
        return diagnostics.check_endpoint()


class MailForm(SettingsSectionForm):
    """The mail server."""

    key, title, icon = "mail", "Mail", "mail"
    about = "With a mail server, people get notices, and can reset a forgotten password."
    mail_host = _build_text_field("SMTP server", example="smtp.example.org")
    mail_port = forms.IntegerField(label="Port", min_value=1, max_value=65_535)
    mail_tls = forms.BooleanField(label="Encrypt the connection", required=False)
    mail_user = _build_text_field("User")
    mail_password = _build_secret_field(
        "Password", "An empty field keeps the stored one, unless the server changes."
    )
    mail_from = _build_text_field("Sender", example="dms@example.org")
    to = forms.EmailField(
        label="Send a test mail to", required=False, help_text="The site does not store this."
    )

    def test(self) -> SettingsFinding:
        """Log in at the server, and send the test mail."""
        return diagnostics.check_mail_server(EffectiveSettings(), self.cleaned_data["to"])


class NoticesForm(SettingsSectionForm):
    """The services of Apprise that members may use."""

    key, title, icon = "notices", "Notices", "bell"
    about = "Everybody can get notices by mail and as webhooks. Apprise adds chat services."
    apprise_schemes = _build_text_field(
        "Schemes of Apprise that members may use",
        "A scheme whose address names a server, such as ntfy or json, lets members reach the site's own network.",
        "slack, discord, tgram",
    )

    def test(self) -> SettingsFinding:
        """Say what members may use."""
        if schemes := EffectiveSettings().text("apprise_schemes"):
            return SettingsFinding(
                "success", f"Members may use {schemes}.", "Each of them can test their own address."
            )
        return SettingsFinding(
            "success", "Members may use no service of Apprise.", "Administrators may use all."
        )


class LoginForm(SettingsSectionForm):
    """The login provider."""

    key, title, icon = "login", "Login provider", "login"
    about = "People can log in through an OpenID Connect provider. Passwords and passkeys keep working."
    folded = ("login_scope", "login_groups", "login_groups_claim")
    login_issuer = _build_text_field(
        "Address of the provider", example="https://login.example.org/realms/lab"
    )
    login_client_id = _build_text_field("Client id")
    login_client_secret = _build_secret_field(
        "Client secret", "An empty field keeps the stored one, unless the provider changes."
    )
    login_name = _build_text_field("Label on the login page")
    login_scope = _build_text_field("Scope")
    login_groups = _build_text_field(
        "Roles by group",
        "Each login through the provider sets the person's role.",
        "admins=admin; *=deployer",
    )
    login_groups_claim = _build_text_field("Claim with the groups")

    def test(self) -> SettingsFinding:
        """Read the provider's description."""
        return diagnostics.check_login_provider(EffectiveSettings())


SECTIONS: tuple[type[SettingsSectionForm], ...] = (
    NameForm,
    AddressForm,
    DomainForm,
    ConnectionForm,
    MailForm,
    NoticesForm,
    LoginForm,
)
