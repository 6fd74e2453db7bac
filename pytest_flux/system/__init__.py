"""The operating system: optional features and their fallbacks, processes, directories and sockets."""
