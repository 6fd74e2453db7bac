-- For flux-core's job shell: the rule of remove_flagged() in environment/mpi_variables.py.
for flag, value in pairs(shell.getenv() or {}) do
    local name = flag:match("^PYTEST_FLUX_OF_LAUNCHER_(.+)$")
    if name then
        if shell.getenv(name) == value then
            shell.unsetenv(name)
        end
        shell.unsetenv(flag)
    end
end
