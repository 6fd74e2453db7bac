"""Show the evidence about a test once its outcome is decided: in the terminal, in dumps, JUnit files and HTML."""
