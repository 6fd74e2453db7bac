-- For flux-core's job shell: the rule of embedded/broker/exec/task_setup.py:_reset_tmpdir.
-- The shell's own plugin replaces a TMPDIR that it cannot use with /tmp, where the job could delete the user's files.
local wanted = shell.getenv("TMPDIR")
local has_stat, sys_stat = pcall(require, "posix.sys.stat")
if not wanted or wanted == "/tmp" or not has_stat then
    return
end

local function replace_tmp()
    if shell.getenv("TMPDIR") ~= "/tmp" then
        return
    end
    -- The shell removes FLUX_JOB_TMPDIR when the job ends.
    local private = shell.getenv("FLUX_JOB_TMPDIR") .. "/tmp"
    local is_made, problem = sys_stat.mkdir(private, sys_stat.S_IRWXU)
    if not is_made then
        shell.die("cannot create " .. problem)
    end
    shell.setenv("TMPDIR", private)
    shell.log("pytest-flux replaces /tmp with the empty directory " .. private)
end

plugin.register({name = "pytest-flux-private-tmpdir", handlers = {{topic = "shell.init", fn = replace_tmp}}})
