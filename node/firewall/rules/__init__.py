"""Reach, openings and proofs, without Django."""
