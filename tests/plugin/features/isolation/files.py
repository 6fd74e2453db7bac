"""Create the files of a suite."""

import textwrap


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(textwrap.dedent(text).encode())
