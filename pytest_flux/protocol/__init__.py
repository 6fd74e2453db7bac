"""Decode and encode the formats of Flux's RFCs, without any use of sockets, clocks or processes."""
