"""The files in the results of a job, wherever they are at the moment, and the copy of them on this site."""
