"""The register of our environment variables. ``docs/reference.rst`` shows those for users.

Features spell out the names that they use, because shell scripts and modules that import nothing need them too.
``tests/environment/test_child_environment.py`` fails for a name that is missing here, or that is no longer used.
"""

FOR_USERS = {
    "PYTEST_FLUX_BESIDE_SYSTEM_INSTANCE": (
        "Set it to ``1`` to start a `guest's instance <cluster.rst#testing-as-a-guest>`_ on a machine that has a "
        "real system instance. **Do so only if your code passes its environment on to all programs**, because one "
        "that starts without it reaches your real jobs."
    ),
    "PYTEST_FLUX_BINDINGS": (
        "Set it to ``installed`` or ``replacement`` to choose the `Python bindings <python.rst>`_ where Flux's C "
        "module can be loaded."
    ),
    "PYTEST_FLUX_ISOLATE_BY": (
        "Set it to ``variables`` on a login node where pytest cannot use a `user namespace "
        "<real-jobs.rst#login-nodes>`_. It overrides ``flux_isolate_by`` in the ini file."
    ),
}
"""The variables that users set."""

INTERNAL = {
    "Instances": {
        "PYTEST_FLUX_PYTHON": "The Python that runs embedded brokers and our commands.",
        "PYTEST_FLUX_LIBRARIES": "Where a Python that lacks ``flux`` and its dependencies finds ours.",
        "PYTEST_FLUX_ASKED": "A command that the embedded ``flux`` lacks, and the programs it was passed on to.",
        "PYTEST_FLUX_BIN": (
            "The directory of the ``flux`` command that the instances of a pytest run share, or a link to an "
            "instance's own directory, if that has a colon in its path."
        ),
        "PYTEST_FLUX_PEDANTIC": "Turns on pedantic mode in brokers, commands and nested instances.",
        "PYTEST_FLUX_SCHEDULER": "The scheduler, for rc scripts and nested instances.",
        "PYTEST_FLUX_CORES": 'The number of cores per rank, read at startup with ``personality="job"``.',
        "PYTEST_FLUX_NAMED_NODES": "The resources that have the names of ``hosts=``, read at startup.",
        "PYTEST_FLUX_DATABASE": "The database that an rc script of a real broker makes private.",
        "PYTEST_FLUX_SHELL_INITRC": "The installed script that real job shells run after ours.",
        "PYTEST_FLUX_RENDEZVOUS": "Tells the workers of ``--flux-workers`` how to reach the controller.",
        "PYTEST_FLUX_INHERITED_URI": "Tells pytest-xdist's workers the address that ``flux_isolate`` has hidden.",
        "PYTEST_FLUX_COVERED": "Tells pytest-xdist's workers the directories that ``flux_isolate`` has covered.",
        "PYTEST_FLUX_SCANNED": "Tells pytest-xdist's workers that the suite does not use pytest-flux.",
        "PYTEST_FLUX_COVER_SELF": "Lets coverage measure our commands and brokers, for the package's own tests.",
        "PYTEST_FLUX_WATCH": "A file in which brokers record slow callbacks, for the package's own tests.",
    },
    "Jobs and programs of a test": {
        "PYTEST_FLUX_SUBMITTER": "Marks the jobs of this test in an instance that others use too.",
        "PYTEST_FLUX_IMPLICIT": "Set if a program has the instance only because its test runs inside it.",
        "PYTEST_FLUX_URI_AUTHOR": "Outside pytest, whether ``start()`` or the script itself has set ``FLUX_URI``.",
        "PYTEST_FLUX_STARTED_BY": "The test or fixture that started a process, so that its teardown can end it.",
        "PYTEST_FLUX_RUN_*": "Marks the descendants of one call of ``run()``, so that its timeout can kill them.",
        "PYTEST_FLUX_OF_LAUNCHER_*": "A value of the MPI launcher that has started pytest, which job shells remove.",
        "PYTEST_FLUX_STAND_INS": "A file that lists the stand-ins, for jobs whose environment is older than those.",
        "PYTEST_FLUX_STAND_INS_OF": "In a shared instance, the test or fixture whose stand-ins a job gets.",
        "PYTEST_FLUX_TMPDIRS": "The temporary directories of the run, which job shells trust whatever their modes.",
        "PYTEST_FLUX_SPOOL": "The directory in which nested instances record their jobs.",
        "PYTEST_FLUX_ARCHIVER": "The Python that records the jobs of a nested flux-core instance.",
    },
    "Virtual time": {
        "PYTEST_FLUX_CLOCK": "The socket of the virtual clock.",
        "PYTEST_FLUX_BORROWED_CLOCK": "Set if ``follow(processes=True)`` has added the clock to a saved environment.",
        "PYTEST_FLUX_UNDER_RUN": "Lets ``find`` and ``touch`` convert the dates of jobs in a program of ``run()``.",
        "PYTEST_FLUX_FOLLOW": "The directory through which new Python processes connect to the virtual clock.",
        "PYTEST_FLUX_JOB_PATH": "In a job on a virtual clock, the ids of the job and of the enclosing jobs.",
        "PYTEST_FLUX_ENVIRON": (
            "A copy of the environment in which the clock's ``timeout``, or a stand-in on a ``noexec`` file system, "
            "was called. Both start through a shell, which changes the environment."
        ),
    },
    "Sites and fake nodes": {
        "PYTEST_FLUX_SITE_ASCII": "Set if the site's Flux writes job ids in ASCII.",
        "PYTEST_FLUX_SITE_VERSION": "The version of flux-core that the site declares.",
        "PYTEST_FLUX_HOSTS_FILE": "A file with the names of all fake nodes, which Python then resolves.",
        "PYTEST_FLUX_MODELLED_HOSTS": "The host names that ``ssh``, ``scp`` and ``sftp`` refuse.",
        "PYTEST_FLUX_FAKE_HOST": "The host name of this fake node.",
        "PYTEST_FLUX_FAKE_RANK": "The rank of this fake node.",
        "PYTEST_FLUX_FAKE_GPUS": "The vendor of this fake node's GPUs, unless that is NVIDIA.",
        "PYTEST_FLUX_FAKE_HOSTS": "The nodes of a nested instance that runs as a single broker.",
    },
    "Guests": {
        "PYTEST_FLUX_SYSTEM_URI": "The instance to which commands and bindings connect without ``FLUX_URI``.",
        "PYTEST_FLUX_LOGIN_NODE": "The host name of the login node.",
        "PYTEST_FLUX_REAL_LOGIN_NODE": (
            "Set if the existing instance that the tests use is this machine's real system instance."
        ),
    },
    "Bash": {
        "PYTEST_FLUX_PATH": "The directories that a login shell puts back on ``PATH``.",
        "PYTEST_FLUX_BASH_ENV": "Your own value of ``BASH_ENV``.",
        "PYTEST_FLUX_LOGIN": "Our value of ``BASH_ENV``, which is restored after Lmod's profile has replaced it.",
        "PYTEST_FLUX_UNWATCHED": "Set by ``watch_scripts=False``, so that the scripts of jobs get no ERR trap.",
    },
}
"""The variables that we set, by topic."""
