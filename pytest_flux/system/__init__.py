"""Services of the operating system, with their fallbacks: processes, directories, sockets and locks.

``unpatched.py`` has the standard library as it was before any test patched it, and ``unsupported/`` replaces the
package on Windows.
"""
