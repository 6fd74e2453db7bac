"""The operating system: optional features and their fallbacks, processes, directories, sockets and text files."""
