"""The engine, which decides what each deployment does next. See docs/development/engine.md."""
