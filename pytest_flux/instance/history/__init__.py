"""The jobs of a test: which ones they are, what they asked for, and where they are found once Flux forgets them."""
