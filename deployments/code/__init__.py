"""The code that a job has run: how long it stays, how it differs from that of another, and how to run it again."""
