"""The versions of the results of jobs: their records, and how they are read and downloaded."""
