"""Django's own commands, extended so that they set up and run a whole site."""
