"""Work over time: its versions, moves, schedules, allocations and notices."""
