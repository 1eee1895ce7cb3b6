"""Hints, reasons and timeline lines as a page shows them."""
