"""Banks and other users, on the site that the recordings in this folder were made on."""
