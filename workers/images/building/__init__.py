"""Does for a build what the classic builder of an engine lacks: mounts, caches, and copies as BuildKit makes them.

BuildKit itself is not used. Podman has none, and that of Docker 28.5 is unsuitable for a shared machine:

* It does not limit memory, CPU or processes, and ignores `--memory` and `--cpu-quota`. Only a parent control group
  could limit it, which a site without root cannot create.
* Its commands have all of Docker's default kernel capabilities and can gain privileges, which guests must not.
* Its cache ids are global, so a build can read what any other Dockerfile left at the same target.

`test_builds_as_buildkit` compares the results of both.
"""
