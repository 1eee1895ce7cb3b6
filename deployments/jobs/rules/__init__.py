"""A job's periods, progress and use, without the database."""
