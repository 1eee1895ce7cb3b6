"""The form for a new channel."""

from django import forms

from node.pages.forms import BehaviorForm

PLAIN = {"autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}


class ChannelForm(BehaviorForm):
    """A name and an address. The fields have the names of the request's members."""

    Name = forms.CharField(
        label="Name", max_length=32, widget=forms.TextInput(PLAIN | {"placeholder": "chat"})
    )
    SecretURL = forms.CharField(
        label="Address",
        help_text="The site encrypts it, and never shows it again.",
        widget=forms.TextInput(PLAIN | {"placeholder": "https://example.org/hook"}),
    )
