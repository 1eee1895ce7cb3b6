"""How metrics files are parsed, thinned and combined."""
