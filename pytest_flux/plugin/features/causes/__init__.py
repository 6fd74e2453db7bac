"""Look for the causes of a stall or failure. Each module examines one kind of evidence; ``search`` combines them."""
