"""Content databases as flux-core wrote them: recorded, or converted to an older format."""

from __future__ import annotations

import json
import sqlite3
from pathlib import Path

RECORDED = Path(__file__).parents[2] / "conformance" / "data" / "flux-0.88.0"


def age(path: Path, *, value: str | None = None) -> None:
    """Make a database what flux-core 0.50 wrote: one checkpoint, by name, and no epochs."""
    database = sqlite3.connect(path)
    newest = database.execute("SELECT value FROM checkpt_v2 ORDER BY id DESC LIMIT 1").fetchone()[0]
    checkpoint = {name: content for name, content in json.loads(newest).items() if name != "sequence"}
    database.executescript(
        """
        CREATE TABLE old (hash BLOB PRIMARY KEY, size INT, object BLOB);
        INSERT INTO old SELECT hash, size, object FROM objects;
        DROP TABLE objects; ALTER TABLE old RENAME TO objects;
        DROP TABLE checkpt_v2;
        CREATE TABLE checkpt (key TEXT UNIQUE, value TEXT);
        """
    )
    database.execute("INSERT INTO checkpt VALUES ('kvs-primary', ?)", (value or json.dumps(checkpoint),))
    database.commit()
    database.close()
