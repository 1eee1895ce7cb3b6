"""Services whose copies follow their load."""
