"""The settings of the site: their values, their tests, the page that changes them, and the first run."""
