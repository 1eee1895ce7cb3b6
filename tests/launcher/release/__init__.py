"""`.ci/release`: all tests in one queue, with results that outlast an interruption."""
