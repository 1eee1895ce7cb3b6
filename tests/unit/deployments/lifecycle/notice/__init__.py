"""Tests of the causes of notices."""
