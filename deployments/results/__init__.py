"""The results of jobs: their versions, and how they are kept, read and downloaded."""
