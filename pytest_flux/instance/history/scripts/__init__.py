"""The evidence about the shell scripts of a job: their text, their failed commands, and their language."""
