-- The first script of flux-core's job shells in a test's instance (instance/shell_initrc.py).
local directory = debug.getinfo(1, "S").source:match("^@(.*)/")
dofile(directory .. "/shell-rc/missing-directory.lua")
dofile(directory .. "/shell-rc/private-tmpdir.lua")
dofile(directory .. "/shell-rc/safe-tmpdir.lua")

-- Go on as if the shell had started with the installed script. Its library has remembered our directory instead.
local installed = os.getenv("PYTEST_FLUX_SHELL_INITRC")
shell.rcpath = installed:match("^(.*)/")
package.loaded["flux.shell"] = nil
pcall(require, "flux.shell")
-- source() takes a pattern.
source((installed:gsub("[%[%]*?\\]", "\\%0")))
