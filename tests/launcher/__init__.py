"""What `./dms test` and the scripts in `.ci` run: it prepares the machine and starts pytest."""
