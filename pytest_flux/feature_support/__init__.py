"""The pieces of features that several layers or processes share, such as the client side of the clock's socket."""
