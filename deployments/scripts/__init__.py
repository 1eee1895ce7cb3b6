"""Python projects: their dependency files, their version of Python, and the versions that a job keeps."""
