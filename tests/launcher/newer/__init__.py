"""Container engines that are newer than Debian 12's, for the tests: their programs, and a running one."""
