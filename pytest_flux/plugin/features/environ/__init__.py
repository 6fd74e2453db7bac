"""Put the instance of a test, or of the whole session, into ``os.environ``, and take it out again."""
