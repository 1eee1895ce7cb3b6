"""The program that installs a job's packages inside its container, and then becomes the job's command.

The image's own Python runs it, so it uses only the standard library of Python 3.8. It may import only the modules that
`workers.scripts.runtime` copies into the container.
"""
