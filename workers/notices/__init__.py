"""Sends notices by mail, as webhooks, and through Apprise."""
