"""HTML pages about runs and replays. The page of a run shows what happened in each instance.

The module `collect` gets the data from an instance before it ends, and `page` writes the file. A page is a single
file that needs no network: it contains the style, the script and the data. The plugin writes a page for a run of
tests, and `flux-start --report` for a run of any program. `Replay.write_html()` writes the page of a replay, with
``embedded/traces/page.py``.
"""
