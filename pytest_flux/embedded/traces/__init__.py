"""Replay of job traces: file formats, the simulator, site rules, results and their HTML page."""
