"""The event loop of launcher and broker, and its users: pipes, sockets, child processes.

We do not use asyncio for two reasons. Every `flux-start` needs the loop, and importing asyncio takes several times as
long as starting the interpreter. And brokers are forked from a process whose loop is running, which asyncio
does not support.
"""
