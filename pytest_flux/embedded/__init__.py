"""A replacement for flux-core: a broker, the `flux` command, and the layer below `import flux`.

The reader of dumps (``postmortem``) and the replay of traces (``traces``) are here too, because they run parts of the
broker. docs/architecture/layers.rst gives the order of the subpackages.
"""
