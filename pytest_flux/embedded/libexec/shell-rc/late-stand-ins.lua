-- For flux-core's job shell: the rule of environment/stand_ins/shell_list.py, which describes the list of stand-ins.
-- shell.getenv() reads the environment of the job, and os.getenv() that of the shell, which comes from the broker.
local function read(path)
    local file = io.open(path)
    if not file then
        return ""
    end
    local text = file:read("*a")
    file:close()
    return text or ""
end

local function name_of(directory)
    return read(directory .. "/.name"):match("^(.+)\n$")
end

local function contains(words, word)
    return ("," .. words .. ","):find("," .. word .. ",", 1, true)
end

local function prepend(variable, directory)
    local value = shell.getenv(variable)
    if value then
        shell.setenv(variable, value == "" and directory or directory .. ":" .. value)
    end
end

-- The links for programs outside jobs would also give the stand-in to a job that is older.
local path, count = (shell.getenv("PATH") or ""):gsub("[^:]*/pytest%-flux%-late%-[^:/]*:", "")
if count > 0 then
    shell.setenv("PATH", path)
end

local enclosing = os.getenv("PYTEST_FLUX_STAND_INS")
local named = shell.getenv("PYTEST_FLUX_STAND_INS")
local lists = {named or enclosing}
local rundir = (os.getenv("FLUX_URI") or ""):match("^local://(.+)/local%-%d+$")
if rundir then
    table.insert(lists, rundir .. "/pytest-flux-stand-ins")
    table.insert(lists, rundir .. "/.pytest-flux-scratch/pytest-flux-stand-ins")
end

-- shell.info.jobid is a floating-point number, which cannot hold every id.
local jobid = (os.getenv("FLUX_KVS_NAMESPACE") or ""):match("%d+$") or "unknown"
local owner = shell.getenv("PYTEST_FLUX_STAND_INS_OF") or os.getenv("PYTEST_FLUX_STAND_INS_OF") or ""
local late = {}
for _, list in ipairs(lists) do
    for earlier_jobs, owners, directory in read(list):gmatch("([%d,]*) (%S*) ([^\n]+)\n") do
        local is_earlier = list ~= enclosing and contains(earlier_jobs, jobid)
        if not is_earlier and (owners == "" or contains(owners, owner)) then
            table.insert(late, directory)
        end
    end
end
if #late == 0 then
    return
end

local is_present = {}
for directory in (shell.getenv("FLUX_SHELL_RC_PATH") or ""):gmatch("[^:]+") do
    is_present[name_of(directory) or ""] = true
end
for _, directory in ipairs(late) do
    local name = name_of(directory)
    if name and not is_present[name] then
        is_present[name] = true
        prepend("FLUX_SHELL_RC_PATH", directory)
        prepend("PYTEST_FLUX_PATH", directory)
        if named then
            prepend("PATH", directory)
        end
        -- The shell has already read FLUX_SHELL_RC_PATH.
        source_if_exists(directory .. "/" .. name .. ".lua")
        local inherited = io.open(directory .. "/.inherited")
        if inherited then
            inherited:close()
            shell.unsetenv("BASH_FUNC_" .. name .. "%%")
        end
    end
end
