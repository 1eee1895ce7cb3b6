"""The tabs of one deployment: their addresses, their shared head, and what each shows."""
