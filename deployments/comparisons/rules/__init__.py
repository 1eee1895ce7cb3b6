"""The rules of a comparison, without the database."""
