"""Operations that build on the engine: updates, moves, scaling, schedules, arrays and hooks."""
