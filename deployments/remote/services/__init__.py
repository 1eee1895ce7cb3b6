"""Use cases that write parts and jobs, and the messages between their sites."""
