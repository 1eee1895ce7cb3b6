"""The choice of people and teams whether their work may run on the machines of other owners."""
