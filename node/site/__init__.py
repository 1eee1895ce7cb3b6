"""The settings that the site stores about itself."""
