"""The facts about a job: when and where it ran, its progress, its use, and its earlier runs."""
