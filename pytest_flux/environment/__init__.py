"""The variables and search paths that the programs and jobs of an instance inherit.

``ownership/`` tells from them whose process a program is, and ``stand_ins/`` has the programs that tests put on PATH.
"""
