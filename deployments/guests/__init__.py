"""The end of a guest: stops the work of an account whose agreement has ended, and removes what a guest has left."""
