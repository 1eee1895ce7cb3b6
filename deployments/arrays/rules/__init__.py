"""The rules of arrays: their indices, and what follows the end of a try."""
