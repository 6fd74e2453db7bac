"""Run jobs: on rank 0 the work of flux-core's job-exec, on each rank the work of its job shell.

The shells of a job run inside the brokers. But some operations could end or block a broker. These are done by a
separate process of the job: it starts the tasks and writes their files. On rank 0, a job calls its shell directly. It
communicates with the other shells by messages of the service ``job-shell``. The modules:

* ``job_exec``: all running jobs, on rank 0; ``execution``: one of them; ``messages``: between a job and its shells;
* ``shells``: the shells of one broker; ``shell``: one of them; ``shell_process``: its process; ``task``: one task;
  ``task_setup``: environment, files, limits and processors of tasks; ``output``, ``terminal``, ``pmi``: their
  connections; ``forked_tasks``: tasks that need no new interpreter; ``task_command``: stand-ins for paths;
* ``placement``: which tasks run where; ``options``, ``mustache``: check the options of a jobspec, and fill in its
  templates;
* ``fake_nodes``, ``condensing``, ``shell_pool``, ``limit_report``: large jobs on one machine;
* ``job_path``: our commands on PATH;
* ``guest``: a job's logs in the KVS; ``ending``: how jobs are killed.
"""
