-- For flux-core's job shell: the rule of embedded/broker/exec/job_path.py:prefer_stand_ins.
-- Each stand-in NAME has a link NAME.lua to this file in its directory, which is on FLUX_SHELL_RC_PATH.
local directory, name = debug.getinfo(1, "S").source:match("^@(.*)/(.*)%.lua$")
local path = shell.getenv("PATH") or "/bin:/usr/bin"

local function exists(file)
    local opened = io.open(file)
    return opened and opened:close()
end

local is_bypassed = shell.info.jobspec.tasks[1].command[1] == name
for place in path:gmatch("[^:]+") do
    if exists(place .. "/" .. name) then
        is_bypassed = not exists(place .. "/" .. name .. ".ranks")
        break
    end
end
if is_bypassed then
    shell.setenv("PATH", directory .. ":" .. path)
end
