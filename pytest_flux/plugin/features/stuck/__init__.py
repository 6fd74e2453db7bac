"""Notice a test whose jobs make no progress, explain it, and fail it after its ``stall_timeout``."""
