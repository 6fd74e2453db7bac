"""A broker under load, with failing callbacks, on a full disk, and with numbers that are far too large."""
