"""The commands that use the virtual clock. The scripts in ``embedded/libexec/clock/`` run these modules.

Whatever they do not understand, such as ``--help`` or an invalid operand, is left to the system's command.
"""
