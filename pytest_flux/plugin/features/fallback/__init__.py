"""Run a test again on the embedded broker, if it turns out that the installed Flux cannot serve it."""
