"""Rules that hold for every public call and class."""
