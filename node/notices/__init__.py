"""Notifications: their channels and deliveries, and the alarms for operators."""
