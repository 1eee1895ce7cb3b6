"""The manual as a site: Help shows the Markdown of `docs/` in the dashboard, with a search."""
