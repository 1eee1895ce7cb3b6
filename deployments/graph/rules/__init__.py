"""The labels and the drawing of a graph."""
