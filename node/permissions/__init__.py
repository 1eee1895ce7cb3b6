"""Behaviors that manage capabilities. The package `capabilities` holds the tokens themselves."""
