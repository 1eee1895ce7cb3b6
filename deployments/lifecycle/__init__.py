"""What happens to work over time: its versions, moves, schedules, allocations and notices."""
