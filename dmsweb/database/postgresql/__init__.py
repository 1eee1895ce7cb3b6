"""Django's backend for PostgreSQL, for a database with several servers and a site with several hosts."""
