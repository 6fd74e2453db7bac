"""What all parts of the plugin need to know about the pytest session, and their access to pytest itself."""
