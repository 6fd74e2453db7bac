"""The table of endings: however an instance ends, it saves its state and leaves nothing."""
