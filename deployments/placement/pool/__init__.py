"""The pool as people see it: the machines of this site, and those that other sites lend to it."""
