"""The text of logs, the queries for it, and the forms in which it travels."""
