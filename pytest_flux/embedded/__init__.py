"""A replacement for flux-core: a broker, the `flux` command, and the layer below `import flux`.

The three subpackages are separate layers (docs/architecture/layers.rst): the commands use the launcher, which starts
the broker.
"""
