"""The names of the files that Compose finds by itself. Verbs look for them before they load the parser."""

# The files that compose takes without -f, in this folder or the nearest one above.
NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
DOTENV = ".env"
# The files that compose merges over the one that it has found.
OVERRIDES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
