-- For flux-core's job shell: the exceptions of embedded/broker/exec/unsafe_tmpdir.py.
-- The shell replaces a TMPDIR that it distrusts. If only our namespace or this machine is to blame, hide TMPDIR until
-- the shell's own plugin has run.
local tmpdir = shell.getenv("TMPDIR")
local has_posix, posix = pcall(require, "posix")
if not tmpdir or not has_posix then
    return
end
local user = posix.getpid("euid")
-- The guest of a real cluster must keep that protection.
if (shell.info.instance_owner or user) ~= user then
    return
end
local has_stat, sys_stat = pcall(require, "posix.sys.stat")
if not has_stat then
    return
end

local function has_bit(mode, bit)
    return math.floor(mode / bit) % 2 == 1
end

local function is_private_group(gid)
    local account, group = posix.getpwuid(user), posix.getgrgid(gid)
    if gid ~= posix.getpid("egid") or not account or not group or group.gr_name ~= account.pw_name then
        return false
    end
    for _, member in ipairs(group.gr_mem) do
        if member ~= account.pw_name then
            return false
        end
    end
    return true
end

local function is_shared(status)
    local mode = status.st_mode
    if sys_stat.S_ISDIR(mode) == 0 or has_bit(mode, tonumber("1000", 8)) then
        return false
    end
    return has_bit(mode, sys_stat.S_IWOTH) or (has_bit(mode, sys_stat.S_IWGRP) and not is_private_group(status.st_gid))
end

-- `root` is the id with which root's files appear. `exempt` is a list of directories, separated by colons.
local function is_safe(directory, root, exempt)
    local real = posix.realpath(directory .. "/.")
    if not real then
        return false
    end
    exempt = (":" .. exempt .. ":"):gsub(":", "/:")
    for _, path in ipairs({directory, real}) do
        local part = ""
        for name in path:gmatch("[^/]+") do
            part = name == "." and part or part .. "/" .. name
            if not exempt:find(":" .. part .. "/", 1, true) then
                local status = sys_stat.lstat(part)
                local owner = status and status.st_uid
                if (owner ~= 0 and owner ~= root and owner ~= user) or is_shared(status) then
                    return false
                end
            end
        end
    end
    return true
end

local path = tmpdir:sub(1, 1) == "/" and tmpdir or posix.getcwd() .. "/" .. tmpdir
local is_missing = not sys_stat.lstat(path)
local existing = is_missing and posix.dirname(path) or path
local root = sys_stat.stat("/dev/null").st_uid
local exempt = shell.getenv("PYTEST_FLUX_TMPDIRS") or os.getenv("PYTEST_FLUX_TMPDIRS") or ""
if is_safe(existing, 0, "") or not is_safe(existing, root, exempt) then
    return
end
if is_missing then
    -- The shell of another rank may be faster.
    sys_stat.mkdir(path, sys_stat.S_IRWXU)
    if not is_safe(path, root, exempt) then
        return
    end
end

local function restore()
    -- A later script may have chosen another directory.
    if not shell.getenv("TMPDIR") then
        shell.setenv("TMPDIR", tmpdir)
    end
end

shell.unsetenv("TMPDIR")
plugin.register({name = "pytest-flux-tmpdir", handlers = {{topic = "shell.init", fn = restore}}})
