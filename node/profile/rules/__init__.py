"""Benchmark figures, locations and preferences, without Django."""
