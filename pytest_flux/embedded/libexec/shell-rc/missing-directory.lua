-- For flux-core's job shell: the rule of embedded/broker/exec/task_setup.py:_enter_directory.
-- If the shell cannot enter the job's directory, it has gone to /tmp by now, among the user's files. Leave /tmp at
-- once, because the shell opens the job's output files before it calls any handler of ours.
local cwd = (shell.info.jobspec.attributes.system or {}).cwd
local has_posix, posix = pcall(require, "posix")
if not cwd or not has_posix then
    return
end

local function is_same(first, second)
    local one, other = posix.stat(first .. "/."), posix.stat(second .. "/.")
    return one and other and one.dev == other.dev and one.ino == other.ino
end

-- The shell has tried a relative path from the directory of its broker.
local wanted = cwd:sub(1, 1) == "/" and cwd or ("/proc/%d/cwd/%s"):format(posix.getpid("ppid"), cwd)
if not is_same(".", "/tmp") or (cwd ~= "" and is_same(wanted, "/tmp")) then
    return
end
local _, problem = io.open(wanted .. "/.")
local reason = problem and problem:match(".*: (.*)$") or "No such file or directory"

-- Use the same parent as the shell will for FLUX_JOB_TMPDIR, so that the directory can be moved there.
local rundir = (os.getenv("FLUX_URI") or ""):match("^local://(.+)/[^/]+$")
local private = rundir and posix.mkdtemp(rundir .. "/cwd-XXXXXX")
    or posix.mkdtemp((shell.getenv("TMPDIR") or "/tmp") .. "/cwd-XXXXXX")
    or posix.mkdtemp("/tmp/cwd-XXXXXX")
if not private or not posix.chdir(private) then
    shell.die("cannot enter " .. cwd .. ", and cannot create a private directory instead")
end

local function quoted(text)
    return '"' .. text:gsub('[%c"\\]', function(char) return ("\\u%04x"):format(char:byte()) end) .. '"'
end

-- Write the finding of sandbox/reports.py:report_lost_directory to the file of findings/log.py.
local function report()
    local spools = shell.getenv("PYTEST_FLUX_SPOOL")
    local path = spools and spools:match("^(.*)/") .. "/pytest-flux-findings"
    local file = path and posix.stat(path) and io.open(path, "a")
    if not file then
        return
    end
    -- The name has the job's id (protocol/job_directory.py). Old shells set FLUX_JOB_ID only later, for each task.
    local job = shell.getenv("FLUX_JOB_TMPDIR"):match("%-%d+%-([^-/]+)[^/]*$"):gsub("^f", "ƒ")
    local fact = ("job %s could not enter %s (%s), so a cluster would run it in /tmp"):format(job, cwd, reason)
    local remedy = ""
    if cwd == "" then
        remedy = "the name of the directory is empty; look for an unset variable in --cwd"
    elseif wanted ~= cwd then
        remedy = "give an absolute path: Flux does not resolve a relative one from the directory of the submission"
    elseif reason == "No such file or directory" then
        remedy = "create that directory before the job starts; if it is one of the site's, name it in sandbox="
    end
    -- shell.info.jobid is a floating-point number, which cannot hold every id.
    local jobid = (os.getenv("FLUX_KVS_NAMESPACE") or ""):match("%d+$") or "null"
    file:write(('\n["ran-in-tmp", %s, %s, %s]\n'):format(quoted(fact), quoted(remedy), jobid))
    file:close()
end

local function move_into_tmpdir()
    -- The shell removes FLUX_JOB_TMPDIR when the job ends.
    local target = shell.getenv("FLUX_JOB_TMPDIR") .. "/cwd"
    local place = os.rename(private, target) and target or private
    shell.log("pytest-flux replaces /tmp with the empty directory " .. place)
    if shell.info.rank == 0 then
        report()
    end
end

plugin.register({name = "pytest-flux", handlers = {{topic = "shell.init", fn = move_into_tmpdir}}})
