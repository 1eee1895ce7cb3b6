"""The kinds of notices, the addresses of channels, and the form of a webhook."""
