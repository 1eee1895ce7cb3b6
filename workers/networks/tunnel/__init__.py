"""Connections to containers through the engine, for engines whose bridges this machine cannot reach."""
