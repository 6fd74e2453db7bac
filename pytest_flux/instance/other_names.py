"""Names that users try on an instance, each with the member that its AttributeError suggests instead."""

RESTART_NAMES = {
    "to stop() an instance that has statedir=DIR, and start another with the same statedir": "restart reboot",
}

OTHER_NAMES = {
    "'jobs'": "job_list list_jobs queue ps",
    "wait_all()": "wait wait_for_jobs gather",
    "wait_job()": "wait_for_job wait_submitted next_job",
    "submit(), once for each": "map starmap submit_many",
    "run('flux batch -n1 SCRIPT')": "batch sbatch submit_batch submit_script batch_script run_script",
    "allocation(), or run('flux alloc -n1 COMMAND')": "alloc salloc allocate submit_alloc",
    "log()": "logs stdout stderr",
    "run()": "check_output check_call call popen execute exec exec_run shell",
    "'brokers', or 'size'": "nodes nodelist workers ranks broker nnodes",
    "kvs.put() and kvs.get()": "put get set",
    "getattr()": "attrs attr get_attr attributes",
    "run('flux setattr NAME VALUE')": "setattr set_attr",
    "getattr('version')": "version",
    "getattr('hostlist')": "hosts host hostname hostnames hostlist",
    "'is_running'": "is_alive alive running state ready",
    "stop()": "close shutdown terminate down",
    "'brokers': brokers[0].pid, .wait(), .start()": "pid poll returncode",
    **RESTART_NAMES,
    "'env', or environ()": "environment environment_variables",
    "'settings'": "conf config",
    "wait_status()": "wait_until wait_for status health",
}
"""Names that other libraries use for the attributes of an instance."""
