"""The table of settings, from which the options, ini keys, keywords and their documentation are derived.

* ``table``: one row for each setting.
* ``row``: the columns of that table.
* ``kinds`` and ``path_kinds``: the kinds of values, each with its type, its parser and its check.
* ``conflicts``: the rules about combinations of settings.
* ``generated``: the same keywords for type checkers. ``python docs/reference.py`` writes it.

Every pytest run imports the table, on any platform, so the kinds import other layers only when they check a value.
"""
